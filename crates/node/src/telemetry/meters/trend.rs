//! Decides whether a connection is slow or flooding. No I/O.
//!
//! Derives rates from the last few samples of a meter.

use std::collections::VecDeque;
use std::time::Duration;

use switchyard_listener::Counts;
use tokio::time::Instant;

/// This many bytes count as one stanza towards the flood rate.
const BYTES_PER_STANZA: f64 = 10.0 * 1024.0;

/// The slow and flooding state of one connection, derived from one sample per second.
#[derive(Debug)]
pub(super) struct Trend {
    pub(super) window: RateWindow,
    /// Queued bytes at the last sample.
    waiting: u64,
    /// Total bytes written when the connection first appeared slow.
    written_before: u64,
    pub(super) slow: Hysteresis<2>,
    /// Needs more samples than the window has, so that a single burst is not a flood.
    pub(super) floods: Hysteresis<{ INTERVALS + 1 }>,
}

/// One sample of a connection.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct MeterSample {
    pub(super) counts: Counts,
    /// Bytes queued for it.
    pub(super) waiting: u64,
    /// Whether its shaper was the last reason that it was blocked.
    pub(super) is_shaped: bool,
    /// The stanzas per second that count as a flood.
    pub(super) flood_rate: Option<u64>,
}

/// A flag that changes only after `SAMPLES` consecutive samples disagree with it.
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
        // Behind means that the previous sample's backlog was not written within a second. Using
        // the backlog's age would also flag a component that has just reconnected, and a link that
        // carries stanzas which were queued elsewhere.
        let is_behind = sample.waiting > 0 && written < self.waiting;
        self.waiting = sample.waiting;
        self.window.push(now, sample.counts);
        let rates = self.window.rates();
        self.slow.observe(now, is_behind || rates.full >= 0.5);
        if self.slow.first_observed == Some(now) {
            self.written_before = sample.counts.bytes_out;
        }
        // A sender stays marked as flooding while backpressure blocks it.
        let is_blocked = rates.held > 0.0 && self.floods.holds;
        let sent = rates.stanzas_in.max(rates.bytes_in / BYTES_PER_STANZA);
        let is_too_fast = sample.flood_rate.is_some_and(|limit| sent >= limit as f64);
        self.floods.observe(
            now,
            is_too_fast || is_blocked || (sample.is_shaped && rates.is_held()),
        );
    }

    /// Bytes written per second since the connection became slow. Averaged over that whole time,
    /// because the kernel accepts data in steps that can be seconds apart.
    pub(super) fn slow_rate(&self) -> Option<u64> {
        let seconds = self.slow.since()?.elapsed().as_secs().max(1);
        Some((self.window.last().bytes_out - self.written_before) / seconds)
    }
}

impl<const SAMPLES: usize> Hysteresis<SAMPLES> {
    /// If the flag is set, the time of the first sample that led to it.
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

/// The number of sampling intervals that rates are averaged over.
pub(super) const INTERVALS: usize = 3;

/// A sliding window of samples. An idle meter keeps only one.
#[derive(Debug)]
pub(super) struct RateWindow {
    earlier: VecDeque<(Instant, Counts)>,
    last: (Instant, Counts),
}

/// [`Counts`] per second. Durations become a fraction of the time, from 0 to 1.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(crate) struct Rates {
    pub(crate) stanzas_in: f64,
    pub(crate) bytes_in: f64,
    pub(crate) stanzas_out: f64,
    pub(crate) bytes_out: f64,
    pub(crate) refused: f64,
    pub(crate) held: f64,
    pub(crate) full: f64,
}

impl RateWindow {
    /// Creates the window of a meter that starts counting at `now`.
    pub(super) fn new(now: Instant) -> Self {
        Self {
            earlier: VecDeque::new(),
            last: (now, Counts::default()),
        }
    }

    pub(super) fn push(&mut self, now: Instant, counts: Counts) {
        let before = std::mem::replace(&mut self.last, (now, counts));
        if self.earlier.len() == INTERVALS {
            self.earlier.pop_front();
        }
        match self.earlier.front().unwrap_or(&before).1 == counts {
            true => self.earlier = VecDeque::new(),
            false => self.earlier.push_back(before),
        }
    }

    pub(super) const fn last(&self) -> Counts {
        self.last.1
    }

    pub(super) fn is_idle(&self) -> bool {
        self.earlier.is_empty()
    }

    pub(super) fn rates(&self) -> Rates {
        let (until, last) = &self.last;
        let Some((from, first)) = self.earlier.front() else {
            return Rates::default();
        };
        // At least a second, so that one stanza in a connection's first millisecond does not count
        // as 1000 per second.
        let seconds = (*until - *from).as_secs_f64().max(1.0);
        let rate = |of: fn(&Counts) -> u64| of(last).saturating_sub(of(first)) as f64 / seconds;
        let share = |of: fn(&Counts) -> Duration| {
            (of(last).saturating_sub(of(first)).as_secs_f64() / seconds).min(1.0)
        };
        Rates {
            stanzas_in: rate(|it| it.stanzas_in),
            bytes_in: rate(|it| it.bytes_in),
            stanzas_out: rate(|it| it.stanzas_out),
            bytes_out: rate(|it| it.bytes_out),
            refused: rate(|it| it.refused),
            held: share(|it| it.held),
            full: share(|it| it.full),
        }
    }
}

impl Rates {
    /// Whether reading was blocked at least half of the time.
    pub(crate) fn is_held(&self) -> bool {
        self.held >= 0.5
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Runs twelve samples, each updated by `second`. Returns one letter per sample: `S` for slow,
    /// `F` for flooding.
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
