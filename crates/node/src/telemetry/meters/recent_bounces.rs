//! The latest undelivered stanzas from and to each domain, without their content (contract A5).

use std::collections::VecDeque;
use std::sync::Arc;

use switchyard_listener::system::{self, HashMap};
use switchyard_listener::xml::unescape_attribute;
use switchyard_listener::{Span, Stanza, StanzaCondition};

use crate::events::printable;
use crate::telemetry::proto::Bounce;
use crate::units::unix_millis;

/// How many bounces a domain keeps.
pub(crate) const MAX_BOUNCES: usize = 20;
/// The limit for the cluster's own domains, and again for all others.
const MAX_DOMAINS: usize = 256;
const MAX_ADDRESS_CHARS: usize = 256;
const MAX_ATTRIBUTE_CHARS: usize = 64;

/// Why a stanza was not delivered.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BounceReason<'a> {
    /// As in the metrics.
    pub(crate) label: &'static str,
    pub(crate) condition: StanzaCondition,
    pub(crate) text: &'a str,
    /// No error was returned to the sender.
    pub(crate) is_dropped: bool,
}

/// Local domains have a pool of their own, so that a sender that writes to many remote or unknown
/// domains cannot displace them.
#[derive(Debug, Default)]
pub(super) struct RecentBounces {
    local: Pool,
    other: Pool,
}

#[derive(Debug, Default)]
struct Pool {
    /// Each with the number of its latest bounce.
    domains: HashMap<Box<str>, (u64, VecDeque<Arc<Bounce>>)>,
    count: u64,
}

impl BounceReason<'_> {
    pub(super) fn of(self, buffer: &[u8], stanza: &Stanza) -> Arc<Bounce> {
        let text = |span: Option<Span>, max_chars| {
            let value = span.map_or(&[][..], |span| span.of(buffer));
            printable(&unescape_attribute(value), max_chars)
        };
        Arc::new(Bounce {
            time_ms: unix_millis(system::now()),
            node: String::new(),
            stanza: text(Some(stanza.name), MAX_ATTRIBUTE_CHARS),
            from: text(stanza.from, MAX_ADDRESS_CHARS),
            to: text(stanza.to, MAX_ADDRESS_CHARS),
            id: text(stanza.id, MAX_ATTRIBUTE_CHARS),
            reason: self.label.to_owned(),
            error: self.condition.name().to_owned(),
            detail: printable(self.text, MAX_ADDRESS_CHARS),
            dropped: self.is_dropped,
        })
    }
}

impl RecentBounces {
    pub(super) fn add(&mut self, domain: &str, is_local: bool, bounce: &Arc<Bounce>) {
        let pool = match is_local {
            true => &mut self.local,
            false => &mut self.other,
        };
        pool.count += 1;
        if pool.domains.len() >= MAX_DOMAINS && !pool.domains.contains_key(domain) {
            let mut latest: Vec<_> = pool.domains.values().map(|it| it.0).collect();
            let median = *latest.select_nth_unstable(MAX_DOMAINS / 2).1;
            pool.domains.retain(|_, it| it.0 >= median);
        }
        let (latest, bounces) = pool.domains.entry(domain.into()).or_default();
        *latest = pool.count;
        if bounces.len() == MAX_BOUNCES {
            bounces.pop_front();
        }
        bounces.push_back(Arc::clone(bounce));
    }

    /// Each bounce of `domains` once.
    pub(super) fn list(&self, domains: &[String]) -> Vec<Bounce> {
        let mut found: Vec<&Arc<Bounce>> = Vec::new();
        for pool in [&self.other, &self.local] {
            let entries = domains
                .iter()
                .filter_map(|it| pool.domains.get(it.as_str()));
            for bounce in entries.flat_map(|it| &it.1) {
                if !found.iter().any(|it| Arc::ptr_eq(it, bounce)) {
                    found.push(bounce);
                }
            }
        }
        found.into_iter().map(|it| Bounce::clone(it)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_g3_a_flood_to_many_domains_is_bounded_and_displaces_no_local_one() {
        let mut recent = RecentBounces::default();
        recent.add("quiet.example", true, &Arc::default());
        for n in 0..5 * MAX_DOMAINS {
            let bounce = Arc::default();
            recent.add("flood.example", true, &bounce);
            recent.add(&format!("d{n}.example"), false, &bounce);
        }
        let count = |domain: &str| recent.list(&[domain.to_owned()]).len();
        assert_eq!(count("quiet.example"), 1);
        assert_eq!(count("flood.example"), MAX_BOUNCES);
        assert!(recent.other.domains.len() <= MAX_DOMAINS);
    }
}
