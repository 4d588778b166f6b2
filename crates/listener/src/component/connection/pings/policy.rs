//! The ping policy for components: when to ping an instance, and when to end it. It has no I/O and
//! no clock.

use std::time::Duration;

use tokio::time::Instant;

use crate::meter::PingStanding;
use crate::ping::{PingScheduler, Position, RARE_INTERVAL};
use crate::timers::{MAX_IDLE_PING_INTERVAL, PING_GRACE, PING_INTERVAL};

/// A short timeout shortens [`MAX_GAP`], so that it leaves this time for each stanza.
const STANZA_TIME: Duration = Duration::from_millis(500);
/// The maximum number of stanzas and bytes between two pings.
const MAX_GAP: Position = Position {
    stanzas: 16,
    bytes: 32 * 1024,
};
const TRAFFIC_BURST: u32 = 3;
/// An idle instance that has never replied gets this many pings, at doubling intervals.
pub(super) const IDLE_TRIES: u64 = 8;
/// An instance that has ignored so many pings, and replied to none, gets them only rarely.
pub(super) const TRIES: usize = 1024;
const MAX_PENDING: usize = 64 * 1024;

/// The reasons to ping an instance.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Surroundings {
    /// The operator has not written the timeout, so it ends only an instance that can be replaced.
    pub(super) needs_replacement: bool,
    /// Its connector can restart it.
    pub(super) runs_command: bool,
    pub(super) has_sibling: bool,
}

impl Surroundings {
    pub(super) const fn calls_for_pings(self) -> bool {
        !self.needs_replacement || self.runs_command || self.has_sibling
    }
}

#[derive(Debug)]
pub(in crate::component) struct PingPolicy {
    pub(super) scheduler: PingScheduler<TRIES, MAX_PENDING>,
    pub(super) timeout: Duration,
    pub(super) surroundings: Surroundings,
    /// Its connector has said that an earlier run of its command replied.
    pub(super) has_history: bool,
    /// The next ping is due at once.
    pub(super) is_urgent: bool,
    /// Until the first ping is due: since when an idle instance could have got it.
    ///
    /// A script that closes its socket over an unread ping resets the connection, and its kernel
    /// discards its last stanzas.
    deferred_since: Option<Instant>,
    /// The earliest time for a ping after a short gap.
    dense_at: Option<Instant>,
    /// The stanzas that it had been sent at the last [`Self::add_silence`].
    sampled: u64,
    /// The part of the scheduler's silence since it last wrote a stanza.
    quiet: Duration,
    /// The stanzas that it has written since its last reply or its first ping.
    written: u64,
}

// === when to ping ===

impl PingPolicy {
    pub(in crate::component) fn new(timeout: Duration, now: Instant) -> Self {
        Self {
            scheduler: PingScheduler::default(),
            timeout,
            surroundings: Surroundings::default(),
            has_history: false,
            is_urgent: false,
            deferred_since: Some(now),
            dense_at: None,
            sampled: 0,
            quiet: Duration::ZERO,
            written: 0,
        }
    }

    /// The instance is sent stanzas. The first ping goes with them, because it has something to read
    /// anyway.
    pub(super) const fn note_fed(&mut self) {
        self.deferred_since = None;
    }

    /// The instance has sent nothing for a moment.
    pub(in crate::component) fn note_pause(&mut self, now: Instant) {
        let delay = match self.surroundings {
            around if !around.needs_replacement => self.idle_interval(),
            around if around.has_sibling => 2 * self.idle_interval(),
            _ => {
                self.deferred_since = self.deferred_since.and(Some(now));
                return;
            }
        };
        self.deferred_since.take_if(|since| *since + delay <= now);
    }

    /// Whether a ping is due in front of the stanza at `position`.
    pub(super) fn is_due_before(&self, position: Position, now: Instant) -> bool {
        self.schedule(position, now, |_, gap| match gap.stanzas {
            0 => None,
            _ if self.is_long(gap) => Some(now),
            _ => self.dense_at.or(Some(now)),
        })
        .is_some_and(|at| at <= now)
    }

    /// When a ping is due at `position`, which no stanza follows yet. `None`: not before more
    /// stanzas or a reply.
    pub(in crate::component) fn due_at(&self, position: Position, now: Instant) -> Option<Instant> {
        let (interval, sent) = (self.idle_interval(), self.scheduler.sent());
        let is_silent = self.scheduler.silence >= self.timeout;
        self.schedule(position, now, |last, gap| match gap.stanzas {
            0 if is_silent && self.has_replied() => Some(last + self.timeout.min(RARE_INTERVAL)),
            0 if self.has_replied() => Some(last + interval),
            0 => (sent < IDLE_TRIES).then(|| last + interval * (1 << sent)),
            _ if self.is_long(gap) => Some(now),
            _ => self.dense_at.or(Some(now)),
        })
    }

    /// `rule` takes the time of the last ping, and what was sent since.
    fn schedule(
        &self,
        position: Position,
        now: Instant,
        rule: impl FnOnce(Instant, Position) -> Option<Instant>,
    ) -> Option<Instant> {
        match &self.scheduler {
            scheduler if scheduler.pending.len() >= MAX_PENDING => None,
            _ if self.is_urgent => Some(now),
            _ if self.deferred_since.is_some() => None,
            scheduler => scheduler.due_at(now, |last| rule(last.at, position.since(last.position))),
        }
    }

    fn is_long(&self, gap: Position) -> bool {
        let within_timeout = self.timeout.as_millis() / STANZA_TIME.as_millis();
        u128::from(gap.stanzas) >= within_timeout.clamp(1, MAX_GAP.stanzas.into())
            || gap.bytes >= MAX_GAP.bytes
    }

    /// What was sent between the last ping and `position`.
    pub(super) fn gap(&self, position: Position) -> Position {
        position.since(self.scheduler.last.map_or(position, |ping| ping.position))
    }

    /// Records a ping at `position`, and returns its number.
    pub(in crate::component) fn send(&mut self, position: Position, now: Instant) -> u64 {
        let gap = self.gap(position);
        if gap.stanzas > 0 && !self.is_long(gap) {
            let interval = PING_INTERVAL.min(self.idle_interval());
            let earliest = now.checked_sub(interval * (TRAFFIC_BURST - 1));
            self.dense_at = Some(self.dense_at.max(earliest).unwrap_or(now) + interval);
        }
        if self.scheduler.sent() == 0 {
            self.written = 0;
        }
        self.is_urgent = false;
        self.scheduler.send(position, now)
    }

    fn idle_interval(&self) -> Duration {
        (self.timeout / 4).min(MAX_IDLE_PING_INTERVAL)
    }
}

// === what the instance does ===

impl PingPolicy {
    /// Records a reply. `number` is `None` for a ping of an earlier connection.
    pub(in crate::component) fn receive(&mut self, number: Option<u64>, now: Instant) {
        self.deferred_since = None;
        (self.quiet, self.written) = (Duration::ZERO, 0);
        self.scheduler.receive(number, now, drop);
    }

    /// The instance has written `stanzas`, other than replies.
    pub(super) const fn note_written(&mut self, stanzas: u64) {
        if stanzas > 0 {
            (self.quiet, self.written) = (Duration::ZERO, self.written + stanzas);
        }
    }

    /// More of an incomplete element has arrived. A reply may have been waiting behind it.
    pub(super) fn note_partial_input(&mut self) {
        let quiet = std::mem::take(&mut self.quiet);
        self.scheduler.silence = self.scheduler.silence.saturating_sub(quiet);
    }

    /// More stanzas have reached the instance, `bytes` in all. It owes no reply while they are still
    /// ahead of its oldest ping.
    pub(super) fn note_delivered(&mut self, bytes: u64) {
        let oldest = self.scheduler.pending.front();
        if oldest.is_some_and(|ping| bytes < ping.position.bytes) {
            (self.scheduler.silence, self.quiet) = (Duration::ZERO, Duration::ZERO);
        }
    }

    /// The node has listened for `time` without a reply, and has sent up to `position`. Counting
    /// these calls leaves out the time for which it did not read, or was suspended.
    pub(in crate::component) fn add_silence(
        &mut self,
        time: Duration,
        position: Position,
        now: Instant,
    ) {
        self.sampled = position.stanzas;
        let time = time.min(self.waited(now).unwrap_or_default());
        self.scheduler.silence += time;
        self.quiet += time;
    }

    /// Whether time alone can change anything, once [`Self::add_silence`] has seen `position`.
    pub(super) fn needs_samples(
        &self,
        position: Position,
        has_name_replied: bool,
        now: Instant,
    ) -> bool {
        let (around, has_open_ping) = (self.surroundings, !self.scheduler.pending.is_empty());
        if self.deferred_since.is_some() {
            !around.needs_replacement || around.has_sibling
        } else if self.has_replied() {
            has_open_ping || position.since(self.scheduler.confirmed).stanzas > 0
        } else {
            self.expects_reply(now) || has_name_replied || around.has_sibling
        }
    }

    /// For how long the next reply has been expected.
    fn waited(&self, now: Instant) -> Option<Duration> {
        let asked_at = self.scheduler.pending.front()?.at;
        Some(now - self.scheduler.replied_at.unwrap_or(asked_at).max(asked_at))
    }
}

// === verdicts ===

impl PingPolicy {
    pub(in crate::component) const fn has_replied(&self) -> bool {
        self.scheduler.replied_at.is_some()
    }

    /// Whether the instance has neither replied nor written since its first ping. It may be stuck,
    /// or ignore pings.
    pub(super) const fn is_untested(&self) -> bool {
        !self.has_replied() && (self.written == 0 || self.scheduler.last.is_none())
    }

    pub(super) fn standing(&self) -> PingStanding {
        match self.is_suspect() {
            true if self.has_replied() => PingStanding::Overdue,
            false if self.has_replied() || self.has_history => PingStanding::Replying,
            _ => PingStanding::Unknown,
        }
    }

    /// How long an instance that used to reply has been quiet, if it has stanzas to handle.
    pub(super) fn stall(&self) -> Duration {
        let has_work = self.sampled > self.scheduler.confirmed.stanzas;
        self.quiet * u32::from(self.has_replied() && has_work)
    }

    pub(super) fn is_suspect(&self) -> bool {
        self.quiet >= self.timeout / 2
    }

    /// Whether a reply is worth waiting for. An instance that stays connected without one must
    /// still get its stanzas.
    pub(super) fn expects_reply(&self, now: Instant) -> bool {
        if !self.has_replied() {
            return self.waited(now).is_none_or(|waited| waited < PING_GRACE);
        }
        // It has kept writing for this long without a reply.
        self.scheduler.silence.saturating_sub(self.quiet) < self.timeout
    }

    /// Whether a ping has been open for the timeout, and the instance has sent no stanza for as long.
    pub(in crate::component) fn is_stuck(&self) -> bool {
        self.quiet >= self.timeout
    }

    /// Whether the instance seems to have stopped replying, although it may only be busy.
    pub(super) fn is_stalled(&self) -> bool {
        self.has_replied() && self.scheduler.silence >= self.timeout.min(PING_GRACE)
    }

    /// Whether an instance that replies has a backlog, or has stopped.
    pub(super) fn is_behind(&self, now: Instant) -> bool {
        self.scheduler.is_overdue(PING_GRACE, now) || self.is_stalled()
    }

    /// The stanzas that an instance has handled if it leaves now. One that has just responded to all
    /// before the next ping did not need to read on.
    pub(super) fn handled_at_exit(&self) -> u64 {
        let next = self.scheduler.backlog().unwrap_or_default().stanzas;
        let has_responded = self.quiet < PING_GRACE && self.written >= next;
        self.scheduler.confirmed.stanzas + if has_responded { next } else { 0 }
    }

    /// The same, if it replies to pings and has one open.
    pub(super) fn handled_before_open_ping(&self) -> Option<u64> {
        self.scheduler.awaited().map(|_| self.handled_at_exit())
    }
}
