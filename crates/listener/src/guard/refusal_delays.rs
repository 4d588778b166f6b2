//! Delays the response to repeated authentication failures (contract S5).

use std::time::Duration;

use tokio::time::Instant;

use super::source_network::SourceNetwork;
use crate::system::HashMap;

/// Failures per source that are not delayed, to allow for a mistyped secret.
const FREE_FAILURES: u32 = 3;
/// The delay added by each further failure.
const DELAY_STEP: Duration = Duration::from_millis(100);
/// Well below the default `state_timeout`, which includes the delay.
const MAX_DELAY: Duration = Duration::from_secs(1);
/// One failure per source expires in this time.
const DECAY_INTERVAL: Duration = Duration::from_secs(5);
/// Cap on the count, so that all failures of a source expire within 90 seconds.
const MAX_FAILURES: u32 = 18;
/// Sources tracked individually. Further sources share one count, so an attacker gains nothing from
/// many addresses.
const MAX_SOURCES: usize = 4096;

/// Computes the delay before a failed handshake is refused, per source. Only failures are delayed,
/// so a component with the right secret behind the same address (a load balancer, say) is
/// unaffected.
#[derive(Debug, Default)]
pub(crate) struct RefusalDelays {
    sources: HashMap<SourceNetwork, Failures>,
    overflow: Failures,
    pruned: Option<Instant>,
}

/// The recent failures of one source: a bucket that leaks one per [`DECAY_INTERVAL`].
#[derive(Debug, Clone, Copy, Default)]
struct Failures {
    count: u32,
    /// When `count` was last decayed. Advances in whole intervals.
    since: Option<Instant>,
}

// === impl RefusalDelays ===

impl RefusalDelays {
    /// Records a failure of `source` and returns the delay for its response.
    pub(crate) fn fail(&mut self, source: SourceNetwork, now: Instant) -> Duration {
        self.prune(now);
        let is_known = self.sources.contains_key(&source);
        let failures = match is_known || self.sources.len() < MAX_SOURCES {
            true => self.sources.entry(source).or_default(),
            false => &mut self.overflow,
        };
        failures.add(now);
        DELAY_STEP
            .saturating_mul(failures.count.saturating_sub(FREE_FAILURES))
            .min(MAX_DELAY)
    }

    /// Removes sources whose failures have expired. Runs only when the table is full, and at most
    /// once per [`DECAY_INTERVAL`].
    fn prune(&mut self, now: Instant) {
        let is_due = |pruned| now.duration_since(pruned) >= DECAY_INTERVAL;
        if self.sources.len() >= MAX_SOURCES && self.pruned.is_none_or(is_due) {
            self.pruned = Some(now);
            self.sources.retain(|_, failures| {
                failures.decay(now);
                failures.count > 0
            });
        }
    }
}

// === impl Failures ===

impl Failures {
    fn add(&mut self, now: Instant) {
        self.decay(now);
        self.count = (self.count + 1).min(MAX_FAILURES);
    }

    fn decay(&mut self, now: Instant) {
        let since = *self.since.get_or_insert(now);
        let steps = now.duration_since(since).as_millis() / DECAY_INTERVAL.as_millis();
        let steps = u32::try_from(steps).unwrap_or(u32::MAX);
        self.count = self.count.saturating_sub(steps);
        self.since = match self.count {
            0 => Some(now),
            _ => since.checked_add(DECAY_INTERVAL.saturating_mul(steps)),
        };
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use super::*;

    fn source(number: u32) -> SourceNetwork {
        IpAddr::from(Ipv4Addr::from_bits(number)).into()
    }

    #[test]
    fn contract_s5_the_delay_grows_with_each_failure_of_a_source() {
        let mut delays = RefusalDelays::default();
        let now = Instant::now();
        let waits: Vec<_> = (0..20).map(|_| delays.fail(source(1), now)).collect();
        assert!(
            waits[..FREE_FAILURES as usize]
                .iter()
                .all(Duration::is_zero)
        );
        let growing = &waits[FREE_FAILURES as usize - 1..];
        assert!(
            growing
                .windows(2)
                .all(|pair| pair[0] < pair[1] || pair[1] == MAX_DELAY)
        );
        assert_eq!(waits[19], MAX_DELAY);
        assert_eq!(delays.fail(source(2), now), Duration::ZERO, "another one");
    }

    #[test]
    fn contract_s5_failures_decay() {
        let mut delays = RefusalDelays::default();
        let now = Instant::now();
        for _ in 0..1000 {
            delays.fail(source(1), now);
        }
        let later = now + DECAY_INTERVAL * MAX_FAILURES;
        assert_eq!(delays.fail(source(1), later), Duration::ZERO);
        // A component that occasionally retries with a wrong secret is never delayed.
        for attempt in 1..1000 {
            let then = later + DECAY_INTERVAL * attempt;
            assert_eq!(delays.fail(source(1), then), Duration::ZERO);
        }
    }

    #[test]
    fn contract_s5_many_addresses_are_remembered_in_bounded_memory_and_gain_nothing() {
        let mut delays = RefusalDelays::default();
        let now = Instant::now();
        for number in 0..100_000 {
            delays.fail(source(number), now);
        }
        assert_eq!(delays.sources.len(), MAX_SOURCES);
        assert_eq!(delays.fail(source(200_000), now), MAX_DELAY);
        assert_eq!(delays.fail(source(1), now), Duration::ZERO, "known already");
        let later = now + DECAY_INTERVAL * MAX_FAILURES;
        assert_eq!(delays.fail(source(300_000), later), Duration::ZERO);
        assert_eq!(delays.sources.len(), 1, "those are forgiven");
    }
}
