use switchyard_listener::Counts;
use tokio::time::Instant;

use super::window::{INTERVALS, RateWindow};

/// So many bytes flood as much as a stanza does.
const BYTES_PER_STANZA: f64 = 10.0 * 1024.0;

/// Decides from one sample in each second whether a connection is slow, and whether it floods.
#[derive(Debug)]
pub(super) struct Trend {
    pub(super) window: RateWindow,
    /// Bytes that waited at the last sample.
    waiting: u64,
    /// Bytes that had been written at the first sign that it is slow.
    written_before: u64,
    pub(super) slow: Hysteresis<2>,
    /// A burst raises the rate for as long as it is in the window, and is no flood.
    pub(super) floods: Hysteresis<{ INTERVALS + 1 }>,
}

/// One look at a connection.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct MeterSample {
    pub(super) counts: Counts,
    /// Bytes that wait to be written to it.
    pub(super) waiting: u64,
    /// What has held it up last was its shaper.
    pub(super) is_shaped: bool,
    /// Stanzas per second that are a flood.
    pub(super) flood_rate: Option<u64>,
}

/// Begins with so many samples in a row that speak for it, and ends with as many that speak against it.
#[derive(Debug, Default)]
pub(super) struct Hysteresis<const SAMPLES: usize> {
    holds: bool,
    streak: u8,
    first_observed: Option<Instant>,
}

impl Trend {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            window: RateWindow::new(now),
            waiting: 0,
            written_before: 0,
            slow: Hysteresis::default(),
            floods: Hysteresis::default(),
        }
    }

    pub(super) fn push(&mut self, now: Instant, sample: MeterSample) {
        let written = sample
            .counts
            .bytes_out
            .saturating_sub(self.window.last().bytes_out);
        // It has not taken in a second what was waiting then. The age of what waits would also blame a component that has
        // just come back, and a link that carries what has waited for somebody else.
        let is_behind = sample.waiting > 0 && written < self.waiting;
        self.waiting = sample.waiting;
        self.window.push(now, sample.counts);
        let rates = self.window.rates();
        self.slow.observe(now, is_behind || rates.full >= 0.5);
        if self.slow.first_observed == Some(now) {
            self.written_before = sample.counts.bytes_out;
        }
        // Who has flooded until there was no room left has not ceased to.
        let is_blocked = rates.held > 0.0 && self.floods.holds;
        let sent = rates.stanzas_in.max(rates.bytes_in / BYTES_PER_STANZA);
        let is_too_fast = sample.flood_rate.is_some_and(|limit| sent >= limit as f64);
        self.floods.observe(
            now,
            is_too_fast || is_blocked || (sample.is_shaped && rates.is_held()),
        );
    }

    /// Bytes per second since it is slow. The system takes them in steps, between which seconds may pass.
    pub(super) fn slow_rate(&self) -> Option<u64> {
        let seconds = self.slow.since()?.elapsed().as_secs().max(1);
        Some((self.window.last().bytes_out - self.written_before) / seconds)
    }
}

impl<const SAMPLES: usize> Hysteresis<SAMPLES> {
    /// Since when it has held.
    pub(super) fn since(&self) -> Option<Instant> {
        self.first_observed.filter(|_| self.holds)
    }

    fn observe(&mut self, now: Instant, observed: bool) {
        if observed && !self.holds && self.streak == 0 {
            self.first_observed = Some(now);
        }
        self.streak = if observed == self.holds {
            0
        } else {
            self.streak + 1
        };
        if usize::from(self.streak) == SAMPLES {
            (self.holds, self.streak) = (observed, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// A letter for each of twelve seconds, in which `second` changes the sample.
    fn verdicts(second: impl Fn(u32, &mut MeterSample)) -> String {
        let start = Instant::now();
        let mut trend = Trend::new(start);
        let mut sample = MeterSample {
            flood_rate: Some(1000),
            ..MeterSample::default()
        };
        let verdict = |n| {
            second(n, &mut sample);
            trend.push(start + SECOND * (n + 1), sample);
            match (trend.slow.since(), trend.floods.since()) {
                (Some(_), _) => 'S',
                (_, Some(_)) => 'F',
                _ => '.',
            }
        };
        (0..12).map(verdict).collect()
    }

    #[test]
    fn contract_a5_a_connection_is_slow_if_its_backlog_takes_over_a_second() {
        let takes = |bytes, until| {
            verdicts(|n, it| {
                it.waiting = if n < until { 50_000 } else { 0 };
                it.counts.bytes_out += bytes;
            })
        };
        assert_eq!(takes(60_000, 12), "............");
        assert_eq!(takes(0, 2), "............");
        assert_eq!(takes(40_000, 6), "..SSSSS.....");
        assert_eq!(verdicts(|_, it| it.counts.full += SECOND), ".SSSSSSSSSSS");
    }

    #[test]
    fn contract_a5_bursts_and_blocked_senders_are_not_floods() {
        let sends = |rate, until| {
            verdicts(|n, it| it.counts.stanzas_in += if n < until { rate } else { 0 })
        };
        assert_eq!(sends(999, 12), "............");
        assert_eq!(sends(100_000, 1), "............");
        assert_eq!(sends(1000, 6), "...FFFFFF...");
        assert_eq!(
            verdicts(|_, it| it.counts.bytes_in += 20_000_000),
            "...FFFFFFFFF"
        );
        let held = |is_shaped| {
            verdicts(|_, it| (it.counts.held, it.is_shaped) = (it.counts.held + SECOND, is_shaped))
        };
        assert_eq!(held(true), "...FFFFFFFFF");
        let fills_up = verdicts(|n, it| match n {
            ..5 => it.counts.stanzas_in += 1000,
            _ => it.counts.held += SECOND,
        });
        assert_eq!(fills_up, "...FFFFFFFFF");
        assert_eq!(held(false), "............");
    }
}
