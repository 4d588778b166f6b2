//! The ping policy for components: when to ping an instance, and when to end it. It has no I/O and
//! no clock.

use std::time::Duration;

use tokio::time::Instant;

use super::workload::Workload;
use crate::meter::PingStanding;
use crate::ping::{PingScheduler, Position, RARE_INTERVAL};
use crate::timers::{FIRST_REPLY_WAIT, MAX_IDLE_PING_INTERVAL, PING_GRACE, PING_INTERVAL};

/// A short timeout shortens [`MAX_GAP`], so that it leaves this time for each stanza.
const STANZA_TIME: Duration = Duration::from_millis(500);
/// The maximum number of stanzas and bytes between two pings.
const MAX_GAP: Position = Position {
    stanzas: 16,
    bytes: 32 * 1024,
};
const TRAFFIC_BURST: u32 = 3;
/// For how many timeouts the stanzas that an instance writes stand in for a reply.
const WRITING_TIMEOUTS: u32 = 6;
/// The most timeouts that an instance gets for one read.
const BATCH_TIMEOUTS: u32 = 30;
/// An idle instance that has never replied gets this many pings, at doubling intervals.
pub(super) const IDLE_TRIES: u64 = 8;
/// An instance that has ignored so many pings, and replied to none, gets them only rarely.
pub(super) const TRIES: usize = 1024;
const MAX_PENDING: usize = 64 * 1024;

/// What could take the place of an instance.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Surroundings {
    /// The operator has not written the timeout, so it ends only an instance that can be replaced.
    pub(super) needs_replacement: bool,
    /// Its connector can restart it.
    pub(super) runs_command: bool,
    /// That command has not connected yet.
    pub(super) is_starting: bool,
    pub(super) has_sibling: bool,
    /// It runs, and takes traffic. Only known while [`PingPolicy::is_untested`].
    pub(super) is_serving: bool,
}

impl Surroundings {
    /// Whether a missing reply could end the instance.
    const fn can_end(self) -> bool {
        !self.needs_replacement || self.runs_command || self.has_sibling
    }
}

#[derive(Debug)]
pub(in crate::component) struct PingPolicy {
    pub(super) scheduler: PingScheduler<TRIES, MAX_PENDING>,
    pub(super) timeout: Duration,
    pub(super) surroundings: Surroundings,
    /// Until its command connects: how long the previous run took for its first reply.
    pub(super) earlier_first_reply: Option<Duration>,
    /// The next ping is due at once.
    pub(super) is_urgent: bool,
    /// Until the first ping is due: since when the instance could have been ended.
    ///
    /// A script that closes its socket over an unread ping resets the connection, and its kernel
    /// discards its last stanzas.
    deferred_since: Option<Instant>,
    /// Stanzas wait for the first reply until then.
    held_until: Option<Instant>,
    /// They do so even if the instance has written before.
    must_hold: bool,
    /// The earliest time for a ping after a short gap.
    dense_at: Option<Instant>,
    /// When the instance was last sent a stanza.
    fed_at: Instant,
    /// The stanzas that it had been sent at the last [`Self::add_silence`].
    sampled: u64,
    /// The part of the scheduler's silence since it last wrote a stanza.
    quiet: Duration,
    /// Its [stall](Self::stall) on earlier connections, until it writes again.
    earlier_stall: Duration,
    /// The stanzas that it has written since its last reply or its first ping.
    written: u64,
    /// The scheduler's silence when another instance was first able to take over.
    replaceable_at: Option<Duration>,
    workload: Workload,
}

// === when to ping ===

impl PingPolicy {
    pub(in crate::component) fn new(timeout: Duration, now: Instant) -> Self {
        Self {
            scheduler: PingScheduler::default(),
            timeout,
            surroundings: Surroundings::default(),
            earlier_first_reply: None,
            is_urgent: false,
            deferred_since: Some(now),
            held_until: None,
            must_hold: false,
            dense_at: None,
            fed_at: now,
            sampled: 0,
            quiet: Duration::ZERO,
            earlier_stall: Duration::ZERO,
            written: 0,
            replaceable_at: None,
            workload: Workload::new(now),
        }
    }

    /// The instance is sent stanzas. The first ping goes with them, because it has something to read
    /// anyway.
    pub(super) const fn note_fed(&mut self, now: Instant) {
        (self.deferred_since, self.fed_at) = (None, now);
    }

    /// Whether stanzas must wait a moment for the first reply. Otherwise an instance that gets stuck
    /// on its first stanza would look like one that ignores pings.
    ///
    /// A script that has sent a request may read only once, so nothing waits for it.
    pub(super) fn holds_stanzas(&mut self, has_any: impl FnOnce() -> bool, now: Instant) -> bool {
        if self.deferred_since.is_some() && self.may_hold() && has_any() {
            self.is_urgent |= self.must_hold;
            (self.deferred_since, self.held_until) = (None, Some(now + FIRST_REPLY_WAIT));
        }
        self.held_until.take_if(|until| *until <= now);
        self.held_until.is_some()
    }

    /// The first ping goes out before there are stanzas. Those that come next wait as well.
    pub(super) fn hold_after_ping(&mut self, now: Instant) {
        if self.may_hold() {
            self.held_until = Some(now + FIRST_REPLY_WAIT);
        }
    }

    const fn may_hold(&self) -> bool {
        (self.must_hold || self.written == 0) && !self.has_replied()
    }

    /// The next ping may end the component, so no stanza must share its write.
    pub(super) const fn isolate_next_ping(&mut self, now: Instant) {
        (self.deferred_since, self.held_until, self.must_hold) = (Some(now), None, true);
    }

    pub(super) const fn held_until(&self) -> Option<Instant> {
        self.held_until
    }

    /// The instance has sent nothing for a moment.
    pub(in crate::component) fn note_pause(&mut self, now: Instant) {
        let around = self.surroundings;
        let delay = match around {
            // A command with a standby is no script, and that standby may never have run.
            _ if around.runs_command && around.has_sibling => Duration::ZERO,
            _ if !around.needs_replacement => self.idle_interval(),
            _ if around.can_end() && !around.is_starting => self.script_time(),
            _ => {
                self.deferred_since = self.deferred_since.and(Some(now));
                return;
            }
        };
        self.deferred_since.take_if(|since| *since + delay <= now);
    }

    /// Whether a ping is due in front of the stanza at `position`.
    pub(super) fn is_due_before(&self, position: Position, now: Instant) -> bool {
        self.schedule(position, now, |last, gap| match gap.stanzas {
            0 => None,
            _ if self.is_long(gap) => Some(now),
            // This also measures the pace at the start of a burst.
            _ if self.surroundings.can_end() => self.dense_at.or(Some(now)),
            _ if self.has_replied() => None,
            _ => Some(last + PING_INTERVAL),
        })
        .is_some_and(|at| at <= now)
    }

    /// When a ping is due at `position`, which no stanza follows yet. `None`: not before more
    /// stanzas or a reply.
    pub(in crate::component) fn due_at(&self, position: Position, now: Instant) -> Option<Instant> {
        let (interval, sent) = (self.idle_interval(), self.scheduler.sent());
        let is_silent = self.scheduler.silence >= self.timeout;
        self.schedule(position, now, |last, gap| match gap.stanzas {
            _ if !self.surroundings.can_end() => self.status_ping_at(last, gap),
            0 if is_silent && self.has_replied() => Some(last + self.timeout.min(RARE_INTERVAL)),
            0 if self.has_replied() => Some(last + interval),
            0 => (sent < IDLE_TRIES).then(|| last + interval * (1 << sent)),
            _ if self.is_long(gap) => Some(now),
            _ => self.dense_at.or(Some(now)),
        })
    }

    /// [`Self::due_at`] for pings that serve only `status`. They must not be a script's only unread
    /// input, so they share a write with its stanzas, and leave it alone while one is open.
    fn status_ping_at(&self, last: Instant, gap: Position) -> Option<Instant> {
        // An asynchronous library replies before its handler runs.
        let follow_up = self.fed_at + self.script_time();
        match gap.stanzas {
            _ if !self.has_replied() => None,
            1.. if self.dense_at <= Some(self.fed_at) => Some(self.fed_at),
            _ if !self.scheduler.pending.is_empty() => None,
            _ => (last < follow_up).then_some(follow_up),
        }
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
        if std::mem::take(&mut self.must_hold) || self.scheduler.sent() == 0 {
            self.written = 0;
        }
        self.is_urgent = false;
        self.scheduler.send(position, now)
    }

    fn idle_interval(&self) -> Duration {
        (self.timeout / 4).min(MAX_IDLE_PING_INTERVAL)
    }

    /// How long a script can work, by default, before a ping awaits it.
    fn script_time(&self) -> Duration {
        2 * self.idle_interval()
    }
}

// === what the instance does ===

impl PingPolicy {
    /// Records a reply. `number` is `None` for a ping of an earlier connection.
    pub(in crate::component) fn receive(&mut self, number: Option<u64>, now: Instant) {
        if self.surroundings.can_end() {
            self.deferred_since = None;
        }
        (self.held_until, self.replaceable_at) = (None, None);
        (self.quiet, self.written) = (Duration::ZERO, 0);
        self.earlier_stall = Duration::ZERO;
        // The first reply also waited for the component to start, so it does not count.
        let waited = self.waited(now).filter(|_| self.has_replied());
        let asked_at = self.scheduler.pending.front().map(|ping| ping.at);
        let is_new_read = asked_at > self.scheduler.replied_at;
        let Some(handled) = self.scheduler.receive(number, now, drop) else {
            return;
        };
        (self.workload).note_confirmed(handled.stanzas, is_new_read, now);
        if let Some(waited) = waited.filter(|_| handled.stanzas > 0) {
            let pace = waited.div_f64(handled.stanzas as f64);
            self.workload.note_pace(pace.min(self.timeout));
        }
    }

    /// The instance may be busy with `stanzas` of an earlier connection.
    pub(super) const fn inherit(&mut self, stanzas: u32) {
        self.workload.inherited = stanzas;
    }

    /// The instance had stalled for `time` when it resumed. It still gets a whole timeout, because
    /// its connector may not have been reading. A ping lets it show that it works.
    pub(super) const fn inherit_stall(&mut self, time: Duration) {
        self.earlier_stall = time;
        self.is_urgent |= !time.is_zero();
    }

    /// The instance has written `stanzas`, other than replies.
    pub(super) const fn note_written(&mut self, stanzas: u64) {
        if stanzas > 0 {
            (self.quiet, self.written) = (Duration::ZERO, self.written + stanzas);
            self.earlier_stall = Duration::ZERO;
            self.workload.note_written(stanzas);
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
        let before = std::mem::replace(&mut self.sampled, position.stanzas);
        // What comes later is no part of the read over which it has fallen silent.
        if self.earlier_stall + self.scheduler.silence < self.timeout {
            let unconfirmed = position.since(self.scheduler.confirmed).stanzas;
            let new = position.stanzas.saturating_sub(before);
            self.workload.note_sent(unconfirmed, new, self.quiet);
        }
        if self.has_replied() || self.is_untested() && self.surroundings.is_serving {
            let time = time.min(self.waited(now).unwrap_or_default());
            self.scheduler.silence += time;
            self.quiet += time;
        } else {
            (self.scheduler.silence, self.quiet) = (Duration::ZERO, Duration::ZERO);
        }
    }

    /// Whether time alone can change anything, once [`Self::add_silence`] has seen `position`.
    pub(super) fn needs_samples(&self, position: Position, now: Instant) -> bool {
        let has_open_ping = !self.scheduler.pending.is_empty();
        if self.deferred_since.is_some() && self.earlier_stall.is_zero() {
            self.surroundings.can_end()
        } else if self.has_replied() {
            has_open_ping || position.since(self.scheduler.confirmed).stanzas > 0
        } else {
            self.expects_reply(now) || self.is_untested() && self.surroundings.has_sibling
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
    pub(super) const fn has_replied(&self) -> bool {
        self.scheduler.replied_at.is_some()
    }

    /// Whether the instance has neither replied nor written since its first ping. It may be stuck,
    /// or ignore pings.
    pub(super) const fn is_untested(&self) -> bool {
        !self.has_replied() && (self.written == 0 || self.scheduler.last.is_none())
    }

    pub(super) fn standing(&self) -> PingStanding {
        match self.has_replied() {
            false if self.can_vouch() => PingStanding::Replying,
            false => PingStanding::Unknown,
            true if self.is_suspect() => PingStanding::Overdue,
            true => PingStanding::Replying,
        }
    }

    /// Whether a command that does not run yet shows that its program replies soon after a start.
    fn can_vouch(&self) -> bool {
        self.earlier_first_reply
            .is_some_and(|delay| delay < self.timeout / 2)
            && !self.is_suspect()
    }

    /// How long an instance that used to reply has been quiet, if it has stanzas to handle.
    pub(super) fn stall(&self) -> Duration {
        let has_work =
            self.sampled > self.scheduler.confirmed.stanzas || !self.earlier_stall.is_zero();
        (self.earlier_stall + self.quiet) * u32::from(self.has_replied() && has_work)
    }

    fn is_suspect(&self) -> bool {
        self.quiet >= self.timeout / 2
            || self.scheduler.silence >= self.timeout.saturating_mul(WRITING_TIMEOUTS) / 2
    }

    /// Whether a reply is worth waiting for. An instance that stays connected without one must
    /// still get its stanzas.
    pub(super) fn expects_reply(&self, now: Instant) -> bool {
        if !self.has_replied() {
            return self.waited(now).is_none_or(|waited| waited < PING_GRACE);
        }
        match self.surroundings.can_end() {
            true => !self.is_stuck(),
            false => self.scheduler.silence < PING_GRACE,
        }
    }

    /// The standing that a sibling needs to replace the instance, while that question matters.
    pub(super) fn wanted_sibling(&self) -> Option<PingStanding> {
        let matters = self.surroundings.has_sibling && self.is_suspect() && self.needs_sibling();
        matters.then(|| match self.has_replied() {
            true => PingStanding::Unknown,
            // Only such a sibling shows that this program replies to pings.
            false => PingStanding::Replying,
        })
    }

    const fn needs_sibling(&self) -> bool {
        let around = self.surroundings;
        !self.has_replied() || around.needs_replacement && !around.runs_command
    }

    /// Whether the instance must be disconnected, given whether it has the
    /// [wanted sibling](Self::wanted_sibling).
    pub(super) fn must_end(&mut self, has_replacement: bool) -> bool {
        // Copies that were stuck on the same thing do not recover at the same instant.
        let (silence, lead) = (self.scheduler.silence, self.idle_interval());
        let is_replaceable =
            has_replacement && *self.replaceable_at.get_or_insert(silence) + lead <= silence;
        self.is_stuck() && (is_replaceable || !self.needs_sibling())
    }

    /// Whether the instance has been silent for longer than its stanzas explain.
    pub(in crate::component) fn is_stuck(&self) -> bool {
        let before_ping = self.scheduler.backlog().unwrap_or_default().stanzas;
        let batch = self.workload.time_for_batch(before_ping, self.timeout);
        let batch = batch.min(self.timeout.saturating_mul(BATCH_TIMEOUTS));
        // A read that began on an earlier connection has had part of its time.
        let batch = batch.saturating_sub(self.earlier_stall);
        let limit = self.timeout.max(self.time_to_ping()).max(batch);
        let while_writing = limit.max(self.timeout.saturating_mul(WRITING_TIMEOUTS));
        self.quiet >= limit || self.scheduler.silence >= while_writing
    }

    /// Whether the instance seems to have stopped replying, although it may only be busy.
    pub(super) fn is_stalled(&self) -> bool {
        self.has_replied()
            && self.scheduler.silence >= self.timeout.min(PING_GRACE).max(self.time_to_ping())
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

    /// A slow instance must first handle the stanzas in front of the oldest ping.
    fn time_to_ping(&self) -> Duration {
        (self.workload).time_for(self.scheduler.backlog().unwrap_or_default())
    }
}
