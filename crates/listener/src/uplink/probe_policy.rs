//! The ping policy for uplinks: when to probe a server, and when it counts as dead. It has no I/O
//! and no clock.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::ping::{Ping, PingScheduler};
use crate::timers::{
    IDLE_PROBE_INTERVAL, MAX_PROBE_TIMEOUT, PROBE_GRACE, PROBE_INTERVAL, PROBE_TIMEOUT,
};

/// A server that has ignored so many probes, and returned none, gets them only rarely.
const TRIES: usize = 10;
/// Bytes per second that a server is assumed to handle at least. Strict traffic shapers allow about
/// this much.
const MIN_RATE: f64 = 1000.0;
/// The number of recent probes that a [`ProbeReport`] covers.
const WINDOW: u64 = 64;
const MAX_PENDING: usize = 1024;
/// The range of the padding. Below it, a tag is too short to stall a parser. Above it, Prosody's
/// size limit is near.
const PADDING: (u64, u64) = (2048, 256 * 1024);

/// Statistics of the last 64 probes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProbeReport {
    /// Probes that are overdue although a later one has returned.
    pub missing: u32,
    /// Consecutive returned probes, up to the newest.
    pub streak: u32,
}

impl ProbeReport {
    /// A report with these counts.
    #[must_use]
    pub const fn new(missing: u32, streak: u32) -> Self {
        Self { missing, streak }
    }
}

#[derive(Debug, Default)]
pub(super) struct ProbePolicy {
    pub(super) scheduler: PingScheduler<TRIES, MAX_PENDING>,
    /// The number of the newest returned probe, and the time of its return.
    newest: Option<(u64, Instant)>,
    /// Sent before `newest`, and not returned.
    skipped: VecDeque<Ping>,
    /// Bytes per second that the server handled between the last two returns.
    rate: f64,
    /// The last padded probe and when it was sent, unless it returned promptly.
    padded: Option<(u64, Instant)>,
    /// Probe at `PROBE_INTERVAL` even while idle.
    pub(super) is_verifying: bool,
}

impl ProbePolicy {
    /// When the next probe is due, if `stanzas` have been written.
    pub(super) fn due_at(&self, stanzas: u64, now: Instant) -> Option<Instant> {
        let is_settled =
            self.scheduler.pending.is_empty() && self.skipped.is_empty() && !self.is_verifying;
        self.scheduler.due_at(now, |last| {
            let is_idle = is_settled && stanzas == last.position.stanzas;
            let interval = if is_idle {
                IDLE_PROBE_INTERVAL
            } else {
                PROBE_INTERVAL
            };
            Some(last.at + interval)
        })
    }

    /// How much whitespace the next probe needs. libexpat parses a long tag only after as much
    /// input has followed it.
    pub(super) fn take_padding(&mut self, now: Instant) -> usize {
        let stalled = self.backlog().min(PADDING.1);
        // If padding did not help, the server is slow, and more would make it slower.
        let is_futile = self
            .padded
            .is_some_and(|(_, at)| now - at < MAX_PROBE_TIMEOUT);
        if is_futile || stalled < PADDING.0 || !self.is_overdue(now) {
            return 0;
        }
        self.padded = Some((self.scheduler.sent(), now));
        stalled as usize
    }

    /// Records a returned probe. Returns the number of stanzas that the server has handled, unless
    /// a later probe has returned already.
    pub(super) fn receive(&mut self, number: u64, now: Instant) -> Option<u64> {
        if number >= self.scheduler.sent() {
            return None;
        }
        self.skipped.retain(|it| it.number != number);
        let skip = |probe| self.skipped.push_back(probe);
        let handled = self.scheduler.receive(Some(number), now, skip)?;
        if let Some((_, at)) = self.newest.replace((number, now)) {
            self.rate = handled.bytes as f64 / PROBE_INTERVAL.max(now - at).as_secs_f64();
        }
        self.skipped.retain(|it| it.number + WINDOW > number);
        self.padded
            .take_if(|(padded, at)| *padded <= number && now - *at < PROBE_GRACE);
        Some(self.scheduler.confirmed.stanzas)
    }

    pub(super) fn report(&self, now: Instant) -> ProbeReport {
        let missing = self.skipped.iter().filter(|it| now - it.at >= PROBE_GRACE);
        let returned = self.newest.map_or(0, |(number, _)| number + 1);
        let streak = returned - self.skipped.back().map_or(0, |it| it.number + 1);
        ProbeReport::new(missing.count() as u32, streak.min(WINDOW) as u32)
    }

    pub(super) fn missing_since(&self) -> Option<Instant> {
        self.skipped.front().map(|it| it.at)
    }

    /// Whether the server has never returned a probe, or has stopped to and still sends stanzas.
    pub(super) fn is_ignored(&self, now: Instant) -> bool {
        let scheduler = &self.scheduler;
        scheduler.is_ignored()
            || (scheduler.is_overdue(MAX_PROBE_TIMEOUT, now) && scheduler.silence < PROBE_TIMEOUT)
    }

    /// Whether a server that returns probes is behind with them.
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        self.scheduler.is_overdue(PROBE_GRACE, now)
    }

    /// Adds `elapsed` to the silence. True if it has lasted too long. `has_sent`: the server sent a
    /// stanza since the last call, so the probe may be queued behind others.
    pub(super) fn tick(&mut self, has_sent: bool, elapsed: Duration) -> bool {
        if has_sent || self.scheduler.awaited().is_none() {
            self.scheduler.silence = Duration::ZERO;
            return false;
        }
        self.scheduler.silence += elapsed;
        // A slow server must first handle the stanzas in front of the oldest probe.
        let work = Duration::from_secs_f64(self.backlog() as f64 / self.rate.max(MIN_RATE));
        let limit = (PROBE_TIMEOUT / 2 + work).clamp(PROBE_TIMEOUT, MAX_PROBE_TIMEOUT);
        self.scheduler.silence > limit
    }

    /// The bytes between the newest returned probe and the next one.
    fn backlog(&self) -> u64 {
        self.scheduler.backlog().map_or(0, |it| it.bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ping::Position;

    /// A server that handles `rate` bytes per second until `dies_at`, behind unlimited buffers.
    /// Returns the second in which it is declared dead.
    fn run(seed: u64, rate: u64, dies_at: u64, burst: u64) -> Option<u64> {
        let (start, mut random) = (Instant::now(), fastrand::Rng::with_seed(seed));
        let (mut policy, mut written) = (ProbePolicy::default(), Position::default());
        let (mut in_flight, mut handled) = (VecDeque::<(u64, Position)>::new(), 0);
        let mut last_sent = None;
        for tenth in 0..3000 {
            let now = start + Duration::from_millis(tenth * 100);
            if policy
                .due_at(written.stanzas, now)
                .is_some_and(|at| at <= now)
            {
                assert!(
                    last_sent
                        .replace(now)
                        .is_none_or(|at| now - at >= PROBE_INTERVAL)
                );
                in_flight.push_back((policy.scheduler.send(written, now), written));
            }
            if tenth > 0 && random.u8(..50) == 0 {
                written.stanzas += 1;
                written.bytes += random.u64(1..=burst);
            }
            if tenth < dies_at * 10 {
                handled = written.bytes.min(handled + rate / 10);
                while in_flight.front().is_some_and(|(_, it)| it.bytes <= handled) {
                    let (number, position) = in_flight.pop_front().unwrap();
                    assert_eq!(policy.receive(number, now), Some(position.stanzas));
                }
            }
            if tenth % 10 == 0 && policy.tick(false, PROBE_INTERVAL) {
                return Some(tenth / 10);
            }
        }
        None
    }

    #[test]
    fn contract_u7_a_dead_server_is_noticed_within_30_seconds() {
        for seed in 0..200 {
            let dies_at = 1 + seed % 50;
            let noticed = run(seed, 1_000_000, dies_at, 2000).expect("never noticed");
            assert!(
                (dies_at + 20..dies_at + 29).contains(&noticed),
                "seed {seed}: {noticed}"
            );
        }
    }

    #[test]
    fn contract_u7_a_slow_server_or_one_without_probes_is_never_dropped() {
        for seed in 0..200 {
            assert_eq!(run(seed, 1000, u64::MAX / 10, 100_000), None, "seed {seed}");
            assert_eq!(run(seed, 1000, 0, 2000), None, "seed {seed}");
        }
    }

    #[test]
    fn contract_u7_a_server_ignores_probes_until_it_returns_one() {
        let (start, mut policy) = (Instant::now(), ProbePolicy::default());
        for _ in 0..TRIES {
            assert!(!policy.is_ignored(start));
            policy.scheduler.send(Position::default(), start);
        }
        assert!(policy.is_ignored(start));
        policy.receive(0, start);
        assert!(
            !policy.is_ignored(start + PROBE_TIMEOUT),
            "it may have a backlog"
        );
        assert!(policy.is_ignored(start + MAX_PROBE_TIMEOUT));
    }

    #[test]
    fn a_skipped_probe_is_missing_until_it_returns() {
        let (start, mut policy) = (Instant::now(), ProbePolicy::default());
        for _ in 0..5 {
            policy.scheduler.send(Position::default(), start);
        }
        assert_eq!(policy.receive(5, start), None, "never sent");
        for number in [0, 3, 4] {
            policy.receive(number, start);
        }
        assert_eq!(policy.report(start), ProbeReport::new(0, 2));
        assert_eq!(policy.report(start + PROBE_GRACE), ProbeReport::new(2, 2));
        assert_eq!(policy.receive(2, start), None);
        assert_eq!(policy.report(start + PROBE_GRACE), ProbeReport::new(1, 3));
    }

    #[test]
    fn an_overdue_probe_behind_a_long_stanza_is_padded_once() {
        let (start, mut policy) = (Instant::now(), ProbePolicy::default());
        policy.scheduler.send(Position::default(), start);
        policy.receive(0, start);
        policy.scheduler.send(
            Position {
                stanzas: 1,
                bytes: 9000,
            },
            start,
        );
        assert_eq!(policy.take_padding(start + PROBE_INTERVAL), 0);
        assert_eq!(policy.take_padding(start + PROBE_GRACE), 9000);
        assert_eq!(policy.take_padding(start + PROBE_GRACE), 0);
    }
}
