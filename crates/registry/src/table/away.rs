//! Domains that are known but have no connected component.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use crate::DomainKey;

/// Domains that lost their last holder recently. Their components are expected back, so senders are
/// told to wait (contract P1).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AwayDomains {
    /// Number of hour ticks so far. A replicated table has no clock.
    hour: u64,
    names: BTreeMap<DomainKey, Absence>,
    /// The domain evicted last. The next eviction continues after it.
    displaced: Option<DomainKey>,
}

/// The record of one away domain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Absence {
    /// The [`crate::Registration::hold_ms`] of its last holder.
    pub(crate) hold_ms: u32,
    /// The hour in which its last holder left.
    pub(crate) hour: u64,
}

/// At this size, each new domain evicts another. Eviction goes round-robin in name order, so a
/// client that briefly registers many names rarely evicts a restarting component (contract G3).
const MAX_DOMAINS: usize = 128 * 1024;
/// Hour ticks after which a domain is dropped. The first tick may come immediately.
const RETENTION_HOURS: u64 = 2;

impl AwayDomains {
    pub(crate) fn restore(
        hour: u64,
        names: BTreeMap<DomainKey, Absence>,
        displaced: Option<DomainKey>,
    ) -> Self {
        Self {
            hour,
            names,
            displaced,
        }
    }

    pub(crate) fn hour(&self) -> u64 {
        self.hour
    }

    pub(crate) fn displaced(&self) -> Option<&DomainKey> {
        self.displaced.as_ref()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&DomainKey, Absence)> {
        self.names
            .iter()
            .map(|(domain, absence)| (domain, *absence))
    }

    pub(super) fn starting_with(
        &self,
        prefix: &str,
    ) -> impl Iterator<Item = (&DomainKey, Absence)> {
        let names = self.names.range::<str, _>((Included(prefix), Unbounded));
        names
            .take_while(move |(key, _)| key.as_str().starts_with(prefix))
            .map(|(key, absence)| (key, *absence))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    pub(crate) fn get(&self, domain: &str) -> Option<Absence> {
        self.names.get(domain).copied()
    }

    /// Marks `domain` as away, because it has no holder.
    pub(super) fn insert(&mut self, domain: DomainKey, hold_ms: u32) {
        if self.names.len() >= MAX_DOMAINS && !self.names.contains_key(&domain) {
            self.evict();
        }
        let hour = self.hour;
        self.names.insert(domain, Absence { hold_ms, hour });
    }

    fn evict(&mut self) {
        let after = self.displaced.as_ref().map_or(Unbounded, Excluded);
        let next = self.names.range::<DomainKey, _>((after, Unbounded)).next();
        let next = next.or_else(|| self.names.first_key_value());
        let next = next.map(|(domain, _)| domain.clone());
        if let Some(domain) = &next {
            self.names.remove(domain);
        }
        self.displaced = next;
    }

    /// Unmarks `domain`, because it has a holder again.
    pub(super) fn remove(&mut self, domain: &DomainKey) {
        self.names.remove(domain);
    }

    pub(super) fn hour_passed(&mut self) {
        self.hour += 1;
        let hour = self.hour;
        self.names
            .retain(|_, absence| absence.hour + RETENTION_HOURS > hour);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_p1_a_domain_is_remembered_for_an_hour_at_least() {
        let domain = DomainKey::prepared("a.example");
        let mut away = AwayDomains::default();
        away.insert(domain.clone(), 5);
        away.hour_passed();
        assert_eq!(
            away.get("a.example").map(|absence| absence.hold_ms),
            Some(5)
        );
        away.hour_passed();
        assert_eq!(away.get("a.example"), None);
        away.insert(domain.clone(), 5);
        away.remove(&domain);
        assert!(away.is_empty());
    }

    #[test]
    fn contract_g3_p1_a_flood_of_names_rarely_evicts_another_domain() {
        let mut away = AwayDomains::default();
        let flood = |away: &mut AwayDomains, numbers: std::ops::Range<usize>| {
            for number in numbers {
                away.insert(DomainKey::prepared(format!("flood{number}.example")), 5);
            }
        };
        flood(&mut away, 0..MAX_DOMAINS + 1000);
        away.insert(DomainKey::prepared("gateway.example"), 5);
        flood(&mut away, MAX_DOMAINS + 1000..MAX_DOMAINS + 3000);
        assert!(away.get("gateway.example").is_some());
        assert_eq!(away.iter().count(), MAX_DOMAINS);
    }
}
