//! Counts recently undelivered stanzas by destination domain.

use std::time::Duration;

use switchyard_listener::system::HashMap;
use switchyard_listener::{Domain, Meter};
use tokio::time::Instant;

use super::trend::RateWindow;

/// Maximum number of tracked domains (contract G3).
const MAX_DOMAINS: usize = 1024;
/// A domain is removed after this long without a bounce.
const RETENTION: Duration = Duration::from_secs(600);

/// Stanzas that this node did not deliver, by destination domain. The domain's connection may be on
/// another node, or may not exist.
#[derive(Debug, Default)]
pub(super) struct Bounces(HashMap<Domain, Entry>);

#[derive(Debug)]
struct Entry {
    meter: Meter,
    window: RateWindow,
    active: Instant,
}

/// The bounce counts of one domain.
#[derive(Debug)]
pub(crate) struct DomainBounces {
    pub(crate) domain: Domain,
    pub(crate) reasons: Vec<(&'static str, u64)>,
    /// Stanzas per second.
    pub(crate) rate: f64,
}

impl Bounces {
    pub(super) fn add(&mut self, domain: Domain, reason: &'static str, stanzas: u64) {
        if self.0.len() >= MAX_DOMAINS && !self.0.contains_key(&domain) {
            self.evict_smaller_half();
        }
        let entry = self.0.entry(domain).or_insert_with(|| {
            let active = Instant::now();
            Entry {
                meter: Meter::default(),
                window: RateWindow::new(active),
                active,
            }
        });
        entry.meter.count_refused(reason, stanzas);
    }

    /// Evicts the domains with the fewest bounces, so that a sender that writes to many domains
    /// does not displace a busy one.
    fn evict_smaller_half(&mut self) {
        let mut counts: Vec<_> = self
            .0
            .values()
            .map(|it| it.meter.counts().refused)
            .collect();
        let median = *counts.select_nth_unstable(MAX_DOMAINS / 2).1;
        self.0.retain(|_, it| it.meter.counts().refused > median);
    }

    pub(super) fn sample(&mut self, now: Instant) {
        self.0.retain(|_, entry| {
            entry.window.push(now, entry.meter.counts());
            if !entry.window.is_idle() {
                entry.active = now;
            }
            now - entry.active < RETENTION
        });
    }

    pub(super) fn list(&self) -> Vec<DomainBounces> {
        let bounced = self.0.iter().map(|(domain, entry)| DomainBounces {
            domain: domain.clone(),
            reasons: entry.meter.refused(),
            rate: entry.window.rates().refused,
        });
        bounced.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_g3_many_domains_use_bounded_memory_and_evict_no_busy_one() {
        let (mut bounces, busy) = (Bounces::default(), Domain::prepare("busy.example").unwrap());
        bounces.add(busy.clone(), "overloaded", 2);
        for n in 0..5 * MAX_DOMAINS {
            bounces.add(
                Domain::prepare(&format!("d{n}.example")).unwrap(),
                "unknown_domain",
                1,
            );
        }
        assert!(bounces.0.len() <= MAX_DOMAINS && bounces.0.contains_key(&busy));
        for minutes in [0, 1, 2, 3, 14] {
            bounces.sample(Instant::now() + Duration::from_mins(minutes));
            assert_eq!(bounces.list().is_empty(), minutes == 14);
        }
    }
}
