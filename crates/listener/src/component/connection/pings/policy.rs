//! The ping policy for components: when to ping an instance, and when it counts as hung. It has no
//! I/O and no clock.

use std::time::Duration;

use tokio::time::Instant;

use crate::ping::{PingScheduler, Position};

/// The time per stanza that an instance may take without having shown that it is slow.
const STANZA_TIME: Duration = Duration::from_millis(500);
/// The maximum number of stanzas and bytes between two pings.
const MAX_GAP: Position = Position {
    stanzas: 16,
    bytes: 32 * 1024,
};
/// Shorter gaps are limited to one per `DENSE_INTERVAL`, after a burst of `DENSE_BURST`.
const DENSE_INTERVAL: Duration = Duration::from_millis(50);
const DENSE_BURST: u32 = 8;
const MAX_IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// An instance may take this many times longer for a gap than its recent pace suggests.
const MARGIN: u32 = 3;
/// Bytes per second that an instance is assumed to read at least.
const MIN_RATE: f64 = 64.0 * 1024.0;
/// A ping is overdue after this time.
const GRACE: Duration = Duration::from_secs(1);
/// An idle instance that has never replied gets this many pings, at doubling intervals.
const IDLE_TRIES: u64 = 8;
/// An instance that has ignored so many pings, and replied to none, gets them only rarely.
const TRIES: usize = 1024;
const MAX_PENDING: usize = 64 * 1024;

#[derive(Debug)]
pub(in crate::component) struct PingPolicy {
    pub(super) scheduler: PingScheduler<TRIES, MAX_PENDING>,
    pub(super) timeout: Duration,
    /// The next ping is due at once.
    pub(super) is_urgent: bool,
    /// Until the first ping is due: the time from which a pause in the instance's output makes it
    /// due.
    ///
    /// A script that closes its socket over an unread ping resets the connection, and its kernel
    /// discards its last stanzas.
    deferred_until: Option<Instant>,
    /// The earliest time for a ping after a short gap.
    dense_at: Option<Instant>,
    /// The recent time per stanza.
    pace: Duration,
}

impl PingPolicy {
    pub(in crate::component) fn new(timeout: Duration, now: Instant) -> Self {
        Self {
            scheduler: PingScheduler::default(),
            timeout,
            is_urgent: false,
            deferred_until: Some(now + idle_interval(timeout)),
            dense_at: None,
            pace: Duration::ZERO,
        }
    }

    /// Makes the first ping due, because the instance has something to read anyway.
    pub(super) const fn start(&mut self) {
        self.deferred_until = None;
    }

    /// The instance has sent nothing for a moment.
    pub(in crate::component) fn note_pause(&mut self, now: Instant) {
        self.deferred_until.take_if(|until| *until <= now);
    }

    /// When a ping is due at `position`. `None`: not before more stanzas or a reply.
    pub(in crate::component) fn due_at(&self, position: Position, now: Instant) -> Option<Instant> {
        let scheduler = &self.scheduler;
        if scheduler.pending.len() >= MAX_PENDING || self.deferred_until.is_some() {
            return None;
        }
        if self.is_urgent {
            return Some(now);
        }
        scheduler.due_at(now, |last| {
            let gap = position.since(last.position);
            let (interval, sent) = (idle_interval(self.timeout), scheduler.sent());
            match gap.stanzas {
                0 if scheduler.replied_at.is_some() => Some(last.at + interval),
                0 => (sent < IDLE_TRIES).then(|| last.at + interval * (1 << sent)),
                _ if self.is_long(gap) => Some(now),
                _ => self.dense_at.or(Some(now)),
            }
        })
    }

    fn is_long(&self, gap: Position) -> bool {
        let within_timeout = self.timeout.as_millis() / STANZA_TIME.as_millis();
        u128::from(gap.stanzas) >= within_timeout.clamp(1, MAX_GAP.stanzas.into())
            || gap.bytes >= MAX_GAP.bytes
    }

    /// Records a ping at `position`, and returns its number.
    pub(in crate::component) fn send(&mut self, position: Position, now: Instant) -> u64 {
        let gap = position.since(self.scheduler.last.map_or(position, |it| it.position));
        if gap.stanzas > 0 && !self.is_long(gap) {
            let earliest = now.checked_sub(DENSE_INTERVAL * (DENSE_BURST - 1));
            self.dense_at = Some(self.dense_at.max(earliest).unwrap_or(now) + DENSE_INTERVAL);
        }
        self.is_urgent = false;
        self.scheduler.send(position, now)
    }

    /// Records a reply. `number` is `None` for a ping of an earlier connection.
    pub(in crate::component) fn receive(&mut self, number: Option<u64>, now: Instant) {
        self.start();
        // The first reply also waited for the component to start, so it does not count.
        let waited = self.waited(now);
        let handled = self.scheduler.receive(number, now, drop);
        if let Some((waited, handled)) = waited.zip(handled.filter(|it| it.stanzas > 0)) {
            let pace = waited.div_f64(handled.stanzas as f64).min(self.timeout);
            self.pace = (self.pace * 3 + pace) / 4;
        }
    }

    /// For how long the next reply has been expected.
    fn waited(&self, now: Instant) -> Option<Duration> {
        Some(now - self.scheduler.replied_at?.max(self.scheduler.awaited()?.at))
    }

    /// The node has listened for `time` without a reply. Counting these calls leaves out the time
    /// for which it did not read, or was suspended.
    pub(in crate::component) fn add_silence(&mut self, time: Duration, now: Instant) {
        self.scheduler.silence += time.min(self.waited(now).unwrap_or_default());
    }

    /// Whether the instance replies to pings, or may be about to reply to its first.
    pub(super) fn expects_reply(&self, now: Instant) -> bool {
        let first = self.scheduler.pending.front();
        self.scheduler.replied_at.is_some() || first.is_none_or(|it| now - it.at < GRACE)
    }

    /// Whether the instance must be disconnected.
    pub(in crate::component) fn is_hung(&self) -> bool {
        self.is_silent_for(self.timeout)
    }

    /// Whether the instance seems to have stopped, although it may not be hung yet.
    pub(super) fn is_stalled(&self) -> bool {
        self.is_silent_for(self.timeout.min(GRACE))
    }

    /// Whether an instance that replies has a backlog, or has stopped.
    pub(super) fn is_behind(&self, now: Instant) -> bool {
        self.scheduler.is_overdue(GRACE, now) || self.is_stalled()
    }

    /// A slow instance must first handle the stanzas in front of the oldest ping.
    fn is_silent_for(&self, limit: Duration) -> bool {
        let Some(work) = self.scheduler.backlog() else {
            return false;
        };
        let stanzas = u32::try_from(work.stanzas).unwrap_or(u32::MAX);
        let handling = self.pace.saturating_mul(stanzas).saturating_mul(MARGIN);
        let reading = Duration::from_secs_f64(work.bytes as f64 / MIN_RATE);
        self.scheduler.silence >= limit.max(handling).max(reading)
    }
}

fn idle_interval(timeout: Duration) -> Duration {
    (timeout / 4).min(MAX_IDLE_INTERVAL)
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const TICK: Duration = Duration::from_millis(10);
    const TIMEOUT: Duration = Duration::from_secs(2);
    const NEVER: u32 = u32::MAX;

    /// An instance behind unlimited buffers, with its times in ticks.
    struct Model {
        starts_at: u32,
        hangs_at: u32,
        /// The range of the time per stanza.
        pace: (u32, u32),
        burst: u64,
    }

    /// Returns the tick at which the instance is declared hung, and the policy.
    fn run(seed: u64, model: &Model) -> (Option<u32>, PingPolicy) {
        let (start, mut random) = (Instant::now(), fastrand::Rng::with_seed(seed));
        let (mut policy, mut position) = (PingPolicy::new(TIMEOUT, start), Position::default());
        // A ping's number, or `None` for a stanza.
        let mut stream = VecDeque::new();
        let (mut handled, mut busy_until) = (0, model.starts_at);
        for tick in 0..6000 {
            let now = start + TICK * tick;
            let burst = match random.u16(..300) {
                0 => random.u64(..=model.burst),
                _ => 0,
            };
            for is_stanza in (0..=burst).map(|it| it > 0) {
                if is_stanza {
                    policy.start();
                    stream.push_back(None);
                    position.stanzas += 1;
                    position.bytes += 200;
                }
                if policy.due_at(position, now).is_some_and(|at| at <= now) {
                    stream.push_back(Some(policy.send(position, now)));
                }
            }
            while (busy_until..model.hangs_at).contains(&tick) {
                match stream.pop_front() {
                    Some(Some(number)) => {
                        for _ in 0..random.u8(1..=2) {
                            policy.receive(Some(number), now);
                        }
                        assert_eq!(policy.scheduler.confirmed.stanzas, handled, "seed {seed}");
                    }
                    Some(None) => {
                        handled += 1;
                        busy_until = tick + random.u32(model.pace.0..=model.pace.1);
                    }
                    None => break,
                }
            }
            policy.note_pause(now);
            policy.add_silence(TICK, now);
            if policy.is_hung() {
                return (Some(tick), policy);
            }
        }
        (None, policy)
    }

    #[test]
    fn contract_b6_a_hung_instance_is_noticed_after_the_timeout() {
        for seed in 0..100 {
            let hangs_at = 100 + 37 * seed as u32;
            let model = Model {
                starts_at: 0,
                hangs_at,
                pace: (0, 1),
                burst: 200,
            };
            let noticed = run(seed, &model).0.expect("never noticed") - hangs_at;
            assert!((195..=251).contains(&noticed), "seed {seed}: {noticed}");
        }
    }

    #[test]
    fn contract_b6_a_slow_or_late_instance_is_never_hung() {
        for seed in 0..100 {
            for (starts_at, pace) in [(0, (0, 49)), (2000, (0, 49)), (0, (120, 150))] {
                let model = Model {
                    starts_at,
                    hangs_at: NEVER,
                    pace,
                    burst: 300,
                };
                assert_eq!(run(seed, &model).0, None, "seed {seed}, pace {pace:?}");
            }
        }
    }

    #[test]
    fn contract_b6_an_instance_that_never_replies_is_not_judged_and_gets_few_pings() {
        for (burst, max) in [(0, IDLE_TRIES), (5000, TRIES as u64 + 2)] {
            let model = Model {
                starts_at: NEVER,
                hangs_at: NEVER,
                pace: (0, 0),
                burst,
            };
            let (noticed, policy) = run(1, &model);
            assert_eq!(noticed, None);
            let sent = policy.scheduler.sent();
            assert!((2..=max).contains(&sent), "{sent}");
        }
    }

    #[test]
    fn contract_b6_the_first_ping_waits_for_a_stanza_a_reply_or_a_late_pause() {
        let now = Instant::now();
        let causes: [&dyn Fn(&mut PingPolicy); 3] =
            [&PingPolicy::start, &|it| it.receive(None, now), &|it| {
                it.note_pause(now + TIMEOUT / 4)
            }];
        for cause in causes {
            let mut policy = PingPolicy::new(TIMEOUT, now);
            policy.note_pause(now + TIMEOUT / 5);
            assert_eq!(policy.due_at(Position::default(), now + TIMEOUT), None);
            cause(&mut policy);
            assert_eq!(policy.due_at(Position::default(), now), Some(now));
        }
    }

    #[test]
    fn a_reply_with_an_unknown_number_confirms_nothing() {
        let now = Instant::now();
        let mut policy = PingPolicy::new(TIMEOUT, now);
        let (stanzas, bytes) = (3, 30);
        policy.send(Position { stanzas, bytes }, now);
        for number in [None, Some(1), Some(u64::MAX)] {
            policy.receive(number, now);
        }
        assert_eq!(policy.scheduler.confirmed, Position::default());
        assert!(!policy.is_behind(now) && policy.is_behind(now + GRACE));
    }
}
