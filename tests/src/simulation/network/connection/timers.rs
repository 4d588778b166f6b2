//! Retransmission, window probes, keepalive and timeouts, with the defaults of Linux.

use std::time::Duration;

use rustix::io::Errno;

use super::{Connection, State};

const MIN_PAUSE: Duration = Duration::from_millis(200);
const MAX_PAUSE: Duration = Duration::from_secs(120);
const SYN_PAUSE: Duration = Duration::from_secs(1);
/// `tcp_fin_timeout`, and the length of `TIME_WAIT`.
const LINGER: Duration = Duration::from_secs(60);
const SYN_RETRIES: u32 = 6;
const SYN_ACK_RETRIES: u32 = 5;
/// `tcp_retries2`.
const RETRIES: u32 = 15;
const ORPHAN_RETRIES: u32 = 8;
const KEEPALIVE_PROBES: u32 = 9;

#[derive(Debug, Default)]
pub(super) struct Timers {
    pub(super) round_trip: Duration,
    pub(super) max_pause: Duration,
    pub(super) keepalive: Option<Duration>,
    pub(super) user_timeout: Option<Duration>,
    pub(super) last_sent: Duration,
    pub(super) last_ack: Duration,
    /// The time of the latest step of closing.
    pub(super) closed: Duration,
    /// Window or keepalive probes since `last_ack`.
    pub(super) probes: u32,
    last_keepalive: Duration,
    /// When the next retransmission or window probe is due.
    retry: Option<Duration>,
    first_retry: Option<Duration>,
    retries: u32,
}

impl Timers {
    pub(super) fn new(now: Duration) -> Self {
        Self {
            max_pause: MAX_PAUSE,
            last_sent: now,
            last_ack: now,
            ..Self::default()
        }
    }

    pub(super) const fn stop_retrying(&mut self) {
        (self.retry, self.first_retry, self.retries) = (None, None, 0);
    }

    pub(super) const fn is_backing_off(&self) -> bool {
        self.retries > 0
    }

    fn pause(&self, first: Duration, retries: u32) -> Duration {
        (first * (1 << retries.min(16))).min(self.max_pause)
    }
}

impl Connection {
    /// When [`Self::expire`] is due.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        let timers = &self.timers;
        match self.state {
            State::Closed => None,
            _ if self.is_lingering() => Some(timers.closed + LINGER),
            _ if timers.retry.is_some() => timers.retry,
            _ => Some(timers.keepalive? + timers.last_ack.max(timers.last_keepalive)),
        }
    }

    pub(crate) fn expire(&mut self, now: Duration) {
        if self.is_lingering() {
            self.state = State::Closed;
        } else if self.timers.retry.take().is_some() {
            self.retry(now);
        } else {
            self.keep_alive(now);
        }
    }

    /// Does nothing if the timer is running.
    pub(super) fn start_retry_timer(&mut self, now: Duration) {
        let timers = &mut self.timers;
        if timers.retry.is_some() {
            return;
        }
        let first = match self.state {
            State::Open => MIN_PAUSE + timers.round_trip,
            _ => SYN_PAUSE,
        };
        let due = now + timers.pause(first, timers.retries);
        timers.retry = Some(match (timers.first_retry, timers.user_timeout) {
            (Some(start), Some(timeout)) => due.min(start.saturating_add(timeout)),
            _ => due,
        });
    }

    const fn is_lingering(&self) -> bool {
        matches!(self.state, State::TimeWait) || self.is_orphan && self.output.is_finished()
    }

    fn retry(&mut self, now: Duration) {
        let elapsed = now - *self.timers.first_retry.get_or_insert(now);
        let is_probing = self.state == State::Open && !self.output.has_in_flight();
        if self.has_timed_out(elapsed, is_probing) {
            return self.fail(Errno::TIMEDOUT);
        }
        match is_probing {
            true => self.probe(),
            false => self.retransmit(now),
        }
        self.timers.retries += 1;
        self.start_retry_timer(now);
    }

    fn has_timed_out(&self, elapsed: Duration, is_probing: bool) -> bool {
        let timers = &self.timers;
        let limit = if self.is_orphan {
            ORPHAN_RETRIES
        } else {
            RETRIES
        };
        let pause = |retries| timers.pause(MIN_PAUSE, retries);
        match (self.state, timers.user_timeout) {
            // The user timeout also ends a closed window whose probes are acknowledged.
            (_, Some(timeout)) if elapsed >= timeout => true,
            (State::SynSent, _) => timers.retries >= SYN_RETRIES,
            (State::SynReceived, _) => timers.retries >= SYN_ACK_RETRIES,
            _ if is_probing => {
                timers.probes >= limit
                    || self.is_orphan && pause(timers.retries) == timers.max_pause
            }
            (_, Some(_)) => false,
            (_, None) => elapsed >= (0..=limit).map(pause).sum::<Duration>(),
        }
    }

    fn keep_alive(&mut self, now: Duration) {
        let timers = &mut self.timers;
        timers.last_keepalive = now;
        let is_dead = match timers.user_timeout {
            Some(timeout) => timers.probes > 0 && now - timers.last_ack >= timeout,
            None => timers.probes >= KEEPALIVE_PROBES,
        };
        match is_dead {
            true => self.reset(Errno::TIMEDOUT),
            false => self.probe(),
        }
    }
}
