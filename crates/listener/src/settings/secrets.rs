//! Selects the handshake secrets that are valid for a component's name.

use std::collections::BTreeMap;

use crate::guard::Secret;
use crate::xmpp::{Component, Domain};

/// The secrets for one name: one, or two during a rotation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecretSet {
    newest: Secret,
    previous: Option<Secret>,
}

/// The handshake secrets of one listener.
///
/// A name with its own entry accepts only that entry. Other names accept the shared secret, if
/// there is one. The default accepts nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Secrets {
    shared: Option<SecretSet>,
    by_name: BTreeMap<Domain, SecretSet>,
}

/// The secrets that one connection may authenticate with. Empty if its name has none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Candidates([Option<Secret>; SecretSet::MAX]);

// === impl SecretSet ===

impl SecretSet {
    /// Maximum number of secrets valid for a name at once.
    pub(crate) const MAX: usize = 2;

    /// A single secret.
    #[must_use]
    pub fn new(secret: Secret) -> Self {
        Self {
            newest: secret,
            previous: None,
        }
    }

    /// Two secrets, for use until every component has `newest`.
    #[must_use]
    pub fn rotating(newest: Secret, previous: Secret) -> Self {
        Self {
            newest,
            previous: Some(previous),
        }
    }

    /// The secrets, newest first.
    pub fn secrets(&self) -> impl Iterator<Item = &Secret> {
        std::iter::once(&self.newest).chain(&self.previous)
    }

    fn contains(&self, secret: &Secret) -> bool {
        self.newest == *secret || self.previous.as_ref() == Some(secret)
    }
}

// === impl Secrets ===

impl Secrets {
    /// `by_name` for the names in it, `shared` for all others.
    #[must_use]
    pub fn new(shared: Option<SecretSet>, by_name: BTreeMap<Domain, SecretSet>) -> Self {
        Self { shared, by_name }
    }

    /// The secrets for names without their own entry.
    #[must_use]
    pub fn shared(&self) -> Option<&SecretSet> {
        self.shared.as_ref()
    }

    /// The per-name entries.
    #[must_use]
    pub fn by_name(&self) -> &BTreeMap<Domain, SecretSet> {
        &self.by_name
    }

    /// The secrets that are valid for `component`, given the served `hosts`.
    ///
    /// Several names can denote one domain: `p.HOST`, the prefix `p` and, if one host is a
    /// subdomain of another, a longer or shorter prefix. None of them may bypass the entry of
    /// another.
    pub(crate) fn candidates_for(&self, component: &Component, hosts: &[Domain]) -> Candidates {
        let own = self.by_name.get(&component.domain);
        if self.by_name.is_empty() || own.is_some() && !component.is_subdomain {
            return Candidates::new(own.or(self.shared.as_ref()));
        }
        let domains: Vec<Domain> = match component.is_subdomain {
            true => hosts
                .iter()
                .filter_map(|host| component.domain.under(host))
                .collect(),
            false => vec![component.domain.clone()],
        };
        let mut others = domains
            .iter()
            .flat_map(|domain| self.entries_for(domain, hosts));
        // A full name without an entry uses that of its prefix.
        let first = match component.is_subdomain {
            true => own,
            false => others.next(),
        };
        let mut candidates = Candidates::new(first.or(self.shared.as_ref()));
        for other in others {
            candidates.retain(other);
        }
        candidates
    }

    /// The entries of all names that denote `domain`.
    fn entries_for<'a>(
        &'a self,
        domain: &'a Domain,
        hosts: &'a [Domain],
    ) -> impl Iterator<Item = &'a SecretSet> {
        let prefix_under = |host: &Domain| {
            let prefix = domain.as_str().strip_suffix(host.as_str())?;
            self.by_name.get(prefix.strip_suffix('.')?)
        };
        let prefixes = hosts.iter().filter_map(prefix_under);
        self.by_name.get(domain).into_iter().chain(prefixes)
    }
}

impl From<Secret> for Secrets {
    fn from(secret: Secret) -> Self {
        Self::new(Some(SecretSet::new(secret)), BTreeMap::new())
    }
}

// === impl Candidates ===

impl Candidates {
    fn new(set: Option<&SecretSet>) -> Self {
        Self(match set {
            Some(set) => [Some(set.newest.clone()), set.previous.clone()],
            None => [None, None],
        })
    }

    /// Always [`SecretSet::MAX`] slots, including the empty ones.
    pub(crate) fn slots(&self) -> [Option<&Secret>; SecretSet::MAX] {
        self.0.each_ref().map(Option::as_ref)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slots() == [None, None]
    }

    pub(crate) fn contains(&self, secret: &Secret) -> bool {
        self.slots().contains(&Some(secret))
    }

    /// Keeps only the secrets that are also in `set`.
    fn retain(&mut self, set: &SecretSet) {
        for slot in &mut self.0 {
            *slot = slot.take().filter(|secret| set.contains(secret));
        }
    }
}

#[cfg(test)]
impl From<[Option<Secret>; SecretSet::MAX]> for Candidates {
    fn from(secrets: [Option<Secret>; SecretSet::MAX]) -> Self {
        Self(secrets)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(secrets: &str) -> SecretSet {
        match secrets.split_once(' ') {
            Some((newest, previous)) => {
                SecretSet::rotating(Secret::new(newest), Secret::new(previous))
            }
            None => SecretSet::new(Secret::new(secrets)),
        }
    }

    /// The secrets that are valid for `name`. A name in brackets is a prefix.
    fn valid_secrets(name: &str, shared: Option<&str>, table: &[(&str, &str)]) -> String {
        let hosts = ["example.org", "sub.example.org", "other.example"]
            .map(|host| Domain::prepare(host).unwrap());
        let domain = |name| Domain::prepare(name).unwrap();
        let by_name = table
            .iter()
            .map(|(name, secrets)| (domain(name), set(secrets)));
        let secrets = Secrets::new(shared.map(set), by_name.collect());
        let prefix = name
            .strip_prefix('[')
            .and_then(|name| name.strip_suffix(']'));
        let component = Component {
            domain: domain(prefix.unwrap_or(name)),
            is_subdomain: prefix.is_some(),
            hidden: false,
        };
        let candidates = secrets.candidates_for(&component, &hosts);
        let found: Vec<&str> = candidates
            .slots()
            .into_iter()
            .flatten()
            .map(Secret::expose)
            .collect();
        assert_eq!(candidates.is_empty(), found.is_empty());
        found.join(" ")
    }

    #[test]
    fn a_per_name_secret_authenticates_only_that_name() {
        let table = [("a.example", "alpha"), ("b.example", "beta old")];
        for (name, shared, expected) in [
            ("a.example", Some("common"), "alpha"),
            ("A.Example.", Some("common"), "alpha"),
            ("b.example", Some("common"), "beta old"),
            ("c.example", Some("common"), "common"),
            ("sub.a.example", Some("common"), "common"),
            ("a.example", None, "alpha"),
            ("c.example", None, ""),
        ] {
            assert_eq!(valid_secrets(name, shared, &table), expected, "{name}");
        }
    }

    #[test]
    fn neither_a_prefix_nor_the_full_name_bypasses_the_others_entry() {
        let shared = Some("common");
        for (name, table, expected) in [
            ("[chat]", &[("chat", "alpha")][..], "alpha"),
            ("chat.example.org", &[("chat", "alpha")], "alpha"),
            ("chat.other.example", &[("chat", "alpha")], "alpha"),
            ("chat.third.example", &[("chat", "alpha")], "common"),
            ("[chat]", &[("chat.other.example", "alpha")], ""),
            (
                "[chat]",
                &[("chat.other.example", "alpha common")],
                "common",
            ),
            (
                "chat.example.org",
                &[("chat.other.example", "alpha")],
                "common",
            ),
            (
                "[chat]",
                &[("chat", "new old"), ("chat.example.org", "old")],
                "old",
            ),
            (
                "chat.example.org",
                &[("chat", "new"), ("chat.example.org", "old")],
                "old",
            ),
            // One host is a subdomain of another.
            ("[x]", &[("x.sub", "alpha")], ""),
            ("[x.sub]", &[("x", "alpha")], ""),
            ("x.sub.example.org", &[("x", "alpha")], "alpha"),
        ] {
            assert_eq!(
                valid_secrets(name, shared, table),
                expected,
                "{name} {table:?}"
            );
        }
    }
}
