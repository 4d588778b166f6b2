//! Exponential backoff for connections that keep replacing each other.

use std::time::Duration;

use switchyard_listener::system::HashMap;
use switchyard_registry::DomainKey;
use tokio::time::Instant;

/// Kicks at most this far apart belong to one loop.
const LOOP_WINDOW: Duration = Duration::from_secs(30);
/// The delay of a loop's second kick. It doubles with each further kick.
const FIRST_DELAY: Duration = Duration::from_millis(100);
/// Clients time out if the handshake takes too long: xmpp.js after two seconds.
const MAX_DELAY: Duration = Duration::from_millis(1500);
/// Expired loops are not pruned below this number of entries.
const PRUNE_THRESHOLD: usize = 1024;
/// The minimum interval between log messages, for all names together.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Slows down clients that kick each other endlessly under `kick_old` (contract S8).
///
/// The first kick of a name is immediate, and each that follows closely waits longer. Kicks that
/// other nodes report count too, because the clients may be on different nodes.
#[derive(Debug, Default)]
pub(crate) struct KickDamper {
    /// Keyed by domain, because `p.HOST` and the prefix `p` also displace each other (contract R4).
    loops: HashMap<DomainKey, KickLoop>,
    len_after_prune: usize,
    logged_at: Option<Instant>,
    /// The number of kicks that it has delayed.
    pub(crate) delayed: u64,
}

/// The backoff for one kick.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Damping {
    /// How long the new connection waits.
    pub(crate) delay: Duration,
    /// The number of kicks in the loop, including this one.
    pub(crate) kicks: u32,
    pub(crate) should_log: bool,
}

#[derive(Debug)]
struct KickLoop {
    kicks: u32,
    last: Instant,
}

impl KickDamper {
    /// The backoff for kicking the instance of `domains`. The delay is at most half of `timeout`,
    /// the new connection's remaining time, so that the kick still happens.
    pub(crate) fn next_kick(
        &mut self,
        domains: &[DomainKey],
        now: Instant,
        timeout: Duration,
    ) -> Damping {
        let kicks = domains.iter().map(|domain| self.kicks(domain, now)).max();
        let kicks = kicks.unwrap_or_default().saturating_add(1);
        let delay = delay(kicks).min(timeout / 2);
        self.delayed += u64::from(!delay.is_zero());
        let is_due = |logged_at: Instant| now.duration_since(logged_at) >= LOG_INTERVAL;
        let should_log = !delay.is_zero() && self.logged_at.is_none_or(is_due);
        if should_log {
            self.logged_at = Some(now);
        }
        Damping {
            delay,
            kicks,
            should_log,
        }
    }

    /// Records a kick of the instance of `domains`, by this node or another.
    pub(crate) fn record(&mut self, domains: &[DomainKey], now: Instant) {
        self.prune(now);
        for domain in domains {
            let kicks = self.kicks(domain, now).saturating_add(1);
            let kick_loop = KickLoop { kicks, last: now };
            self.loops.insert(domain.clone(), kick_loop);
        }
    }

    /// The number of kicks so far in the current loop of `domain`.
    fn kicks(&self, domain: &DomainKey, now: Instant) -> u32 {
        let kick_loop = self.loops.get(domain);
        let kick_loop =
            kick_loop.filter(|kick_loop| now.duration_since(kick_loop.last) <= LOOP_WINDOW);
        kick_loop.map_or(0, |kick_loop| kick_loop.kicks)
    }

    /// Removes expired loops. Scans only when the map has doubled, because a node that dies can add
    /// thousands of entries at once.
    fn prune(&mut self, now: Instant) {
        if self.loops.len() >= PRUNE_THRESHOLD.max(2 * self.len_after_prune) {
            self.loops
                .retain(|_, kick_loop| now.duration_since(kick_loop.last) <= LOOP_WINDOW);
            self.len_after_prune = self.loops.len();
        }
    }
}

fn delay(kicks: u32) -> Duration {
    match kicks {
        0 | 1 => Duration::ZERO,
        more => FIRST_DELAY
            .saturating_mul(1 << (more - 2).min(16))
            .min(MAX_DELAY),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(name: &str) -> [DomainKey; 1] {
        [DomainKey::prepared(name)]
    }

    const TIMEOUT: Duration = Duration::from_secs(5);

    fn kick(damper: &mut KickDamper, kicked: &str, now: Instant) -> Damping {
        let damping = damper.next_kick(&name(kicked), now, TIMEOUT);
        damper.record(&name(kicked), now);
        damping
    }

    #[test]
    fn contract_s8_clients_that_kick_each_other_wait_longer_each_time() {
        let mut damper = KickDamper::default();
        let start = Instant::now();
        let mut delay = |name, now| kick(&mut damper, name, now).delay;
        let delays: Vec<_> = (0..8).map(|_| delay("a.example", start)).collect();
        assert_eq!(delays[0], Duration::ZERO);
        let grow = |pair: &[Duration]| pair[0] < pair[1] || pair[1] == MAX_DELAY;
        assert!(delays.windows(2).all(grow), "{delays:?}");
        assert_eq!(delays[7], MAX_DELAY);
        let other = delay("b.example", start);
        assert_eq!(other, Duration::ZERO, "another name is free");
        let later = start + LOOP_WINDOW + Duration::from_secs(1);
        let later = delay("a.example", later);
        assert_eq!(later, Duration::ZERO, "the delay resets after the window");
    }

    #[test]
    fn contract_s8_a_delayed_client_gets_the_name_before_its_deadline() {
        let mut damper = KickDamper::default();
        let now = Instant::now();
        for _ in 0..8 {
            kick(&mut damper, "a.example", now);
        }
        let short = Duration::from_secs(1);
        let first = damper.next_kick(&name("a.example"), now, short);
        assert_eq!(first.delay, short / 2);
        // The first client disconnected while it waited, so no kick was recorded.
        let next = damper.next_kick(&name("a.example"), now, short);
        assert_eq!(next.kicks, first.kicks);
    }

    #[test]
    fn contract_s8_a_kick_loop_across_nodes_is_delayed_and_logged_once_on_each() {
        let (mut here, mut there) = (KickDamper::default(), KickDamper::default());
        let now = Instant::now();
        let mut delays = Vec::new();
        let mut logged = 0;
        for _ in 0..5 {
            let damping = kick(&mut here, "a.example", now);
            there.record(&name("a.example"), now);
            delays.push(damping.delay);
            logged += u32::from(damping.should_log);
            std::mem::swap(&mut here, &mut there);
        }
        assert!(delays.is_sorted_by(|a, b| a < b), "{delays:?}");
        assert_eq!(logged, 2, "once on each node");
        let later = now + LOG_INTERVAL;
        assert!(kick(&mut here, "a.example", later).should_log);
    }
}
