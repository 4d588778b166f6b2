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
    /// The start of the current period, and the stanzas that were confirmed in it.
    period: (Instant, u64),
    /// The stanzas that were confirmed in each of the last periods.
    rates: [u32; MEASURED_PERIODS],
}

impl Workload {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            pace: Duration::ZERO,
            batch: 0,
            inherited: 0,
            deferred: 0,
            written: 0,
            period: (now, 0),
            rates: [0; MEASURED_PERIODS],
        }
    }

    /// The instance has written `stanzas`.
    pub(super) const fn note_written(&mut self, stanzas: u64) {
        self.written += stanzas.saturating_sub(self.deferred);
        self.deferred = self.deferred.saturating_sub(stanzas);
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
            self.rates.rotate_right(1);
            self.rates[0] = (self.period.1 as f64 / elapsed.div_duration_f64(PERIOD)) as u32;
            self.period = (now, 0);
        }
        self.period.1 += stanzas;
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
        if quiet <= PERIOD {
            self.batch = unconfirmed;
        } else if new > BURST + self.routine() {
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
        stanzas.saturating_sub(ROUTINE_PERIODS * self.routine()) + u64::from(self.inherited)
    }

    /// The stanzas per period that the instance has kept up with.
    fn routine(&self) -> u64 {
        self.rates.into_iter().min().map_or(0, u64::from)
    }
}

fn times(each: Duration, count: u64) -> Duration {
    each.saturating_mul(u32::try_from(count).unwrap_or(u32::MAX))
}
