//! The addresses of probes (contract U9).
//!
//! A server that selects a connection by a hash of the sender or the recipient sends all probes for
//! one address to the same connection. The sender always equals the recipient, because that is how
//! all releases recognise another connection's probe.

use std::hash::BuildHasher;

use super::server_type::ServerType;
use crate::system::RandomState;

/// Until a varied address has worked, the first probes try one, and then one in `RETRY_INTERVAL`.
const TRIES: u64 = 10;
const RETRY_INTERVAL: u64 = 10;

pub(super) struct ProbeAddresses {
    domain: String,
    /// Only a server that uses several connections at once has a choice to make.
    varies: bool,
    /// An access rule may admit the bare domain only, so that gets each probe until this is set.
    has_varied_returned: bool,
    random: RandomState,
}

impl ProbeAddresses {
    pub(super) fn new(domain: &str, server: ServerType) -> Self {
        Self {
            domain: domain.to_owned(),
            varies: server.shares_connections(),
            has_varied_returned: false,
            random: RandomState::new(),
        }
    }

    pub(super) const fn varied_returned(&mut self) {
        self.has_varied_returned = true;
    }

    /// The one or two addresses that get a copy of the probe `number`.
    pub(super) fn of(&self, number: u64) -> impl Iterator<Item = String> {
        let is_trial = self.varies && (number < TRIES || number.is_multiple_of(RETRY_INTERVAL));
        let (domain, random) = (&self.domain, self.random.hash_one(number));
        let varied = (self.has_varied_returned || is_trial)
            .then(|| format!("switchyard-probe-{random:x}@{domain}"));
        let bare = (!self.has_varied_returned).then(|| domain.clone());
        bare.into_iter().chain(varied)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Which of 200 probes a server returns, if it `returns` those for some addresses.
    fn returned(server: ServerType, returns: impl Fn(&str) -> bool) -> usize {
        let mut addresses = ProbeAddresses::new("a.test", server);
        let is_returned = |number: &u64| {
            let copies: Vec<_> = addresses.of(*number).filter(|it| returns(it)).collect();
            if copies.iter().any(|it| it.contains('@')) {
                addresses.varied_returned();
            }
            !copies.is_empty()
        };
        (0..200).filter(is_returned).count()
    }

    #[test]
    fn contract_u9_a_server_that_hashes_addresses_sends_probes_to_both_connections() {
        // Java's string hash, modulo 2.
        let hash = |jid: &str| jid.bytes().fold(0, |sum, it| (sum + it) % 2);
        for own in [0, 1] {
            let count = returned(ServerType::Tigase, |it| hash(it) == own);
            assert!((30..195).contains(&count), "{count}");
        }
    }

    #[test]
    fn contract_u7_a_server_that_admits_only_the_bare_domain_returns_every_probe() {
        assert_eq!(returned(ServerType::Ejabberd, |it| it == "a.test"), 200);
        assert_eq!(returned(ServerType::Prosody, |it| it != "a.test"), 0);
    }
}
