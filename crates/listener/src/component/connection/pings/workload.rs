//! Estimates how long a healthy instance may stay silent, from what it has been sent. It has no I/O
//! and no clock.
//!
//! slixmpp and Twisted write nothing until they have handled a whole read, so a reply can wait for
//! stanzas that came after its ping.

use std::time::Duration;

use tokio::time::Instant;

use crate::ping::Position;

/// A healthy instance handles at least this many stanzas per timeout.
const STANZAS_PER_TIMEOUT: u32 = 10;
/// An instance may take this many times longer than its recent pace suggests.
const MARGIN: u32 = 3;
/// Bytes per second that an instance is assumed to read at least.
const MIN_RATE: f64 = 64.0 * 1024.0;
/// The period over which rates are measured. What arrives this soon after an instance has fallen
/// silent may be part of its read.
const PERIOD: Duration = Duration::from_secs(1);
/// The traffic of this many periods earns no extra time, if the instance has kept up with it.
const ROUTINE_PERIODS: u64 = 4;
/// A rate is routine once it has lasted this many periods. With fewer than [`ROUTINE_PERIODS`], a short
/// surge would discount more stanzas than it had.
const MEASURED_PERIODS: usize = 5;
/// More stanzas than this at once, beyond the routine traffic, are a burst.
const BURST: u64 = 8;
/// For how many periods of replies an asynchronous handler may wait before it blocks. A copy that
/// freezes meanwhile is replaced late.
const AWAIT_PERIODS: usize = 3;

/// The stanzas that one instance may be working on, and how fast it has been.
#[derive(Debug)]
pub(super) struct Workload {
    /// The recent time per stanza.
    pace: Duration,
    /// The unconfirmed stanzas that may be part of its current read.
    batch: u64,
    /// The [excess](Self::excess) of earlier connections, until it replies to a ping of this one.
    pub(super) inherited: u32,
    /// The stanzas that its latest replies have confirmed, less those that it has written.
    /// Asynchronous handlers run only after those replies.
    deferred: u64,
    /// The stanzas that it has written since its last reply, other than those for `deferred`.
    written: u64,
    burst: Burst,
    /// The start of the current period, and its traffic.
    period: (Instant, Traffic),
    /// The traffic of the last periods.
    history: [Traffic; MEASURED_PERIODS],
}

#[derive(Debug, Clone, Copy)]
struct Traffic {
    /// The stanzas that were confirmed.
    rate: u32,
    /// The most that were sent at once.
    peak: u32,
}

const NO_TRAFFIC: Traffic = Traffic { rate: 0, peak: 0 };

/// What is left of the recent bursts. Routine traffic is never deducted from that.
#[derive(Debug)]
struct Burst {
    /// Their stanzas that no reply has confirmed.
    unconfirmed: u64,
    /// Those for which the instance has written nothing. A reply does not reduce them, because an
    /// asynchronous handler can wait for something else before it blocks.
    owed: u64,
    /// The stanzas that were sent after the last burst.
    later: u64,
    /// What the instance has written since the last sample.
    written: u64,
    /// The periods in which the instance has replied since the last burst.
    age: usize,
}

impl Burst {
    const NONE: Self = Self {
        unconfirmed: 0,
        owed: 0,
        later: 0,
        written: 0,
        age: 0,
    };

    /// Takes a sample, in which `new` stanzas were sent.
    fn update(&mut self, new: u64, is_burst: bool, unconfirmed: u64) {
        let added = new * u64::from(is_burst);
        (self.later, self.age) = match is_burst {
            true => (0, 0),
            false => (self.later + new, self.age),
        };
        self.unconfirmed = (self.unconfirmed + added).min(unconfirmed.saturating_sub(self.later));
        let owed = (self.owed + new).saturating_sub(std::mem::take(&mut self.written));
        // Some stanzas never get a response.
        self.owed = owed.min(self.owed + added) * u64::from(self.age < AWAIT_PERIODS);
    }

    /// The instance blocks either on what it has confirmed, or on the rest.
    fn stanzas(&self) -> u64 {
        (self.owed.saturating_sub(self.unconfirmed)).max(self.unconfirmed)
    }
}

impl Workload {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            pace: Duration::ZERO,
            batch: 0,
            inherited: 0,
            deferred: 0,
            written: 0,
            burst: Burst::NONE,
            period: (now, NO_TRAFFIC),
            history: [NO_TRAFFIC; MEASURED_PERIODS],
        }
    }

    /// The instance has written `stanzas`.
    pub(super) const fn note_written(&mut self, stanzas: u64) {
        self.written += stanzas.saturating_sub(self.deferred);
        self.deferred = self.deferred.saturating_sub(stanzas);
        self.burst.written += stanzas;
    }

    /// A reply has confirmed `stanzas`. With `is_new_read`, its ping was sent after the previous
    /// reply.
    pub(super) fn note_confirmed(&mut self, stanzas: u64, is_new_read: bool, now: Instant) {
        self.inherited = 0;
        let elapsed = now - self.period.0;
        if is_new_read || elapsed >= PERIOD {
            self.deferred = 0;
        }
        if elapsed >= PERIOD {
            let (_, mut traffic) = std::mem::replace(&mut self.period, (now, NO_TRAFFIC));
            traffic.rate = (f64::from(traffic.rate) / elapsed.div_duration_f64(PERIOD)) as u32;
            self.history.rotate_right(1);
            self.history[0] = traffic;
            self.burst.age = self.burst.age.saturating_add(1);
        }
        self.period.1.rate = self.period.1.rate.saturating_add(narrow(stanzas));
        self.deferred += stanzas.saturating_sub(std::mem::take(&mut self.written));
    }

    pub(super) fn note_pace(&mut self, per_stanza: Duration) {
        self.pace = (self.pace * 3 + per_stanza) / 4;
    }

    /// The instance has written nothing for `quiet`. Of its `unconfirmed` stanzas, `new` were sent
    /// since the last call.
    ///
    /// Steady traffic must not keep a frozen instance connected, so later only bursts count.
    pub(super) fn note_sent(&mut self, unconfirmed: u64, new: u64, quiet: Duration) {
        // Later bursts add up for a whole timeout, so chance must not produce them.
        let steady = match quiet <= PERIOD {
            true => self.routine() / 3,
            false => self.routine(),
        };
        let is_burst = new > BURST + steady.max(2 * self.usual_peak());
        self.period.1.peak = self.period.1.peak.max(narrow(new));
        self.burst.update(new, is_burst, unconfirmed);
        if quiet <= PERIOD {
            self.batch = unconfirmed;
        } else if is_burst {
            self.batch += new;
        }
    }

    /// The time for `work` at the instance's own pace.
    pub(super) fn time_for(&self, work: Position) -> Duration {
        let reading = Duration::from_secs_f64(work.bytes as f64 / MIN_RATE);
        times(self.pace * MARGIN, work.stanzas).max(reading)
    }

    /// The time for its current read. `before_ping` stanzas precede the oldest open ping.
    pub(super) fn time_for_batch(&self, before_ping: u64, timeout: Duration) -> Duration {
        let excess = self.excess(before_ping);
        let assumed = times(timeout / STANZAS_PER_TIMEOUT, excess).saturating_add(timeout / 2);
        assumed.max(times(self.pace * MARGIN, excess))
    }

    /// The stanzas of its current read that earn extra time.
    pub(super) fn excess(&self, before_ping: u64) -> u64 {
        let stanzas = self.batch.max(self.deferred + before_ping);
        let surge = stanzas.saturating_sub(ROUTINE_PERIODS * self.routine());
        surge.max(self.burst.stanzas()) + u64::from(self.inherited)
    }

    /// The stanzas per period that the instance has kept up with.
    fn routine(&self) -> u64 {
        let rates = self.history.iter().map(|it| it.rate);
        rates.min().map_or(0, u64::from)
    }

    /// The median of the most stanzas that came at once in each period.
    fn usual_peak(&self) -> u64 {
        let mut peaks = self.history.map(|it| it.peak);
        peaks.sort_unstable();
        peaks[MEASURED_PERIODS / 2].into()
    }
}

fn narrow(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

fn times(each: Duration, count: u64) -> Duration {
    each.saturating_mul(narrow(count))
}
