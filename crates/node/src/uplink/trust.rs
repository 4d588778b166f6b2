//! Tells the server's own grants and queries from those of remote domains, which can send the same stanzas through it.

use std::time::Duration;

use tokio::time::Instant;

/// A server announces everything within this time after a connection opens.
pub(super) const GREETING: Duration = Duration::from_secs(2);
const MAX_HOSTS: usize = 64;

/// The domains that one connection's server hosts. XEP-0114 does not name them.
pub(super) struct Hosts {
    opened_at: Instant,
    known: Vec<Box<[u8]>>,
}

impl Hosts {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            opened_at: now,
            known: Vec::new(),
        }
    }

    /// Whether the server sent an announcement `from` one of its hosts to the component `to`. That holds for a parent
    /// domain, and for any domain that announces something while the server greets a new connection.
    ///
    /// The greeting precedes the first returned probe. `greets_sibling`: another domain is connecting to the server,
    /// which may send that greeting here.
    pub(super) fn contains(
        &mut self,
        (from, to): (&[u8], &str),
        has_answered: bool,
        greets_sibling: impl FnOnce() -> bool,
        now: Instant,
    ) -> bool {
        let is_parent = to
            .as_bytes()
            .strip_suffix(from)
            .is_some_and(|it| it.ends_with(b"."));
        if is_parent || self.known.iter().any(|it| **it == *from) {
            return true;
        }
        let is_greeting = (!has_answered && now < self.opened_at + GREETING) || greets_sibling();
        if is_greeting && self.known.len() < MAX_HOSTS {
            self.known.push(from.into());
        }
        is_greeting
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_u5_only_a_parent_domain_or_one_in_the_greeting_is_a_host() {
        let (start, later) = (Instant::now(), Instant::now() + GREETING);
        let mut hosts = Hosts::new(start);
        for (from, has_answered, greets_sibling, now, expected) in [
            ("chat.example", true, false, later, true),
            ("at.example", true, false, start, false),
            ("remote.example", false, false, later, false),
            ("users.example", false, false, start, true),
            ("users.example", true, false, later, true),
            ("other.example", true, true, later, true),
        ] {
            let addresses = (from.as_bytes(), "gateway.chat.example");
            let is_host = hosts.contains(addresses, has_answered, || greets_sibling, now);
            assert_eq!(is_host, expected, "{from}");
        }
    }
}
