//! Decides when the refusals of nodes end a search (contract C9). No I/O: responses and time are
//! inputs.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use crate::connector::failure::StreamFailure;
use crate::timers::{CONFLICT_GRACE, REFUSAL_GRACE, REFUSAL_RETRY};

/// A sole address may be a load balancer's, so it must refuse this often.
const SOLE_LOGIN_ATTEMPTS: usize = 3;
const SOLE_RESUMPTION_ATTEMPTS: usize = 8;

/// The refusals of one search.
pub(super) struct Refusals {
    /// The addresses of each configured name. Empty until it is resolved.
    names: Vec<Vec<SocketAddr>>,
    /// In a resumption, the previous node. DNS may omit it while it restarts.
    previous: Option<SocketAddr>,
    grace: Duration,
    latest: BTreeMap<SocketAddr, (StreamFailure, Instant)>,
    count: usize,
    /// When the grace period began.
    since: Option<Instant>,
}

impl Refusals {
    pub(super) fn new(names: usize, previous: Option<SocketAddr>) -> Self {
        Self {
            names: vec![Vec::new(); names],
            previous,
            grace: REFUSAL_GRACE,
            latest: BTreeMap::new(),
            count: 0,
            since: None,
        }
    }

    pub(super) fn limit_grace(&mut self, limit: Duration) {
        self.grace = self.grace.min(limit);
    }

    pub(super) fn resolved(&mut self, name: usize, addresses: &[SocketAddr]) {
        addresses.clone_into(&mut self.names[name]);
    }

    pub(super) fn refused(&mut self, address: SocketAddr, failure: StreamFailure, now: Instant) {
        self.latest.insert(address, (failure, now));
        self.count += 1;
        self.since.get_or_insert(now);
    }

    /// The node has taken a handshake without refusing it, and may accept a later one.
    pub(super) fn deferred(&mut self, address: SocketAddr, now: Instant) {
        self.latest.remove(&address);
        if self.is_empty() {
            (self.count, self.since) = (0, None);
        } else if !self.is_majority() {
            self.since = Some(now);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.latest.is_empty()
    }

    pub(super) fn has_sole_node(&self) -> bool {
        self.nodes() == 1
    }

    pub(super) fn should_skip(&self, address: SocketAddr, now: Instant) -> bool {
        let refusal = self.latest.get(&address);
        refusal.is_some_and(|(_, at)| now < *at + REFUSAL_RETRY) && !self.has_sole_node()
    }

    /// The refusal of a node other than `address` that has the name connected already.
    pub(super) fn duplicate_elsewhere(&self, address: SocketAddr) -> Option<&StreamFailure> {
        let others = self.latest.iter().filter(|(other, _)| **other != address);
        let mut failures = others.map(|(_, (failure, _))| failure);
        failures.find(|failure| failure.is_duplicate())
    }

    /// The most common refusal, if it is final. Call it only between rounds, so that every node has
    /// had its turn.
    pub(super) fn take_final(&mut self, now: Instant) -> Option<StreamFailure> {
        let waited = now.saturating_duration_since(self.since?);
        let failures = || self.latest.values().map(|(failure, _)| failure);
        let conflict = failures().find(|failure| failure.is_duplicate() || failure.has_ended());
        let attempts = match self.previous {
            _ if !self.has_sole_node() || conflict.is_some() => 1,
            Some(_) => SOLE_RESUMPTION_ATTEMPTS,
            None => SOLE_LOGIN_ATTEMPTS,
        };
        let is_final = match conflict {
            _ if self.refusing() == self.nodes() && self.count >= attempts => true,
            Some(_) => waited >= self.grace.min(CONFLICT_GRACE),
            // For a running component, a minority that refuses is no worse than one that is down.
            None => waited >= self.grace && (self.previous.is_none() || self.is_majority()),
        };
        let frequency =
            |failure: &&StreamFailure| failures().filter(|other| other == failure).count();
        let chosen = failures().chain(conflict).max_by_key(frequency);
        let failure = chosen.filter(|_| is_final)?.clone();
        self.latest.clear();
        (self.count, self.since) = (0, None);
        Some(failure)
    }

    fn is_majority(&self) -> bool {
        self.refusing() * 2 > self.nodes()
    }

    fn nodes(&self) -> usize {
        let listed = self
            .names
            .iter()
            .map(|name| count_nodes(name.iter()).max(1));
        let is_listed = |address| self.names.iter().any(|name| name.contains(&address));
        listed.sum::<usize>() + usize::from(!self.previous.is_none_or(is_listed))
    }

    fn refusing(&self) -> usize {
        let has_refused = |address: &&SocketAddr| self.latest.contains_key(address);
        let names = self.names.iter();
        names
            .map(|name| count_nodes(name.iter().filter(has_refused)))
            .sum()
    }
}

/// A node can have an address in each family.
fn count_nodes<'a>(addresses: impl Iterator<Item = &'a SocketAddr> + Clone) -> usize {
    let ipv4 = addresses
        .clone()
        .filter(|address| address.is_ipv4())
        .count();
    ipv4.max(addresses.count() - ipv4)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(number: u8) -> SocketAddr {
        ([127, 0, 0, number], 1).into()
    }

    /// Runs one round a second. A node is down (`-`), has no quorum (`q`), or refuses the name
    /// (`h`), the secret (`s`) or the token (`t`). Returns the second and the final condition.
    fn outcome(nodes: &str, previous: Option<u8>, is_one_name: bool) -> String {
        let addresses: Vec<_> = (0..).map(address).take(nodes.len()).collect();
        let names = addresses.chunks(if is_one_name { nodes.len() } else { 1 });
        let mut refusals = Refusals::new(names.len(), previous.map(address));
        for (index, name) in names.enumerate() {
            refusals.resolved(index, name);
        }
        let began = Instant::now();
        for second in 0..60 {
            let now = began + Duration::from_secs(second);
            for (&address, kind) in addresses.iter().zip(nodes.chars()) {
                let failure = |condition| StreamFailure::new(condition, "it cannot be resumed");
                match kind {
                    _ if refusals.should_skip(address, now) => {}
                    'h' => refusals.refused(address, failure("host-unknown"), now),
                    's' => refusals.refused(address, failure("not-authorized"), now),
                    't' => refusals.refused(address, failure("conflict"), now),
                    'q' => refusals.deferred(address, now),
                    _ => {}
                }
            }
            if let Some(failure) = refusals.take_final(now) {
                return format!("{second} {failure}").replace(": it cannot be resumed", "");
            }
        }
        "never".to_owned()
    }

    #[test]
    fn contract_c9_when_refusals_are_final() {
        for (nodes, login, resumption) in [
            ("ssh", "0 not-authorized", "0 not-authorized"),
            ("hh-", "5 host-unknown", "5 host-unknown"),
            ("hhq", "5 host-unknown", "5 host-unknown"),
            ("-h-", "5 host-unknown", "never"),
            ("-h", "5 host-unknown", "never"),
            ("qhq", "never", "never"),
            ("---", "never", "never"),
            ("-th", "1 conflict", "1 conflict"),
            ("h", "2 host-unknown", "5 host-unknown"),
            ("t", "0 conflict", "0 conflict"),
        ] {
            for is_one_name in [false, true] {
                assert_eq!(outcome(nodes, None, is_one_name), login, "{nodes}");
                assert_eq!(outcome(nodes, Some(0), is_one_name), resumption, "{nodes}");
            }
        }
    }

    #[test]
    fn contract_c9_a_resumption_waits_for_a_node_that_dns_has_dropped() {
        assert_eq!(outcome("h", Some(9), true), "never");
    }
}
