//! The names that components register, and the domains that they stand for.

use std::borrow::Borrow;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::{fmt, iter};

use smallvec::{SmallVec, smallvec};

/// The domains of a name. Only a prefix can have more than one.
pub type DomainKeys = SmallVec<[DomainKey; 1]>;

/// What a component registers: a domain, or a prefix under every host that its node serves.
///
/// A name stands for the [domains](Self::domains) at which its component is reached. For every rule
/// on names, two names that share a domain count as one (contract R4).
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Name {
    /// The domain, or the prefix if `is_subdomain` is set.
    pub domain: DomainKey,
    /// Registered with `is_subdomain="true"`.
    pub is_subdomain: bool,
}

impl Name {
    /// The name of a component that is reached at one domain.
    #[must_use]
    pub const fn of_domain(domain: DomainKey) -> Self {
        Self {
            domain,
            is_subdomain: false,
        }
    }

    /// The name of a component that is reached under every host that its node serves (contract R4).
    #[must_use]
    pub const fn of_prefix(prefix: DomainKey) -> Self {
        Self {
            domain: prefix,
            is_subdomain: true,
        }
    }

    /// A sentinel that sorts before every valid name.
    pub(crate) fn least() -> Self {
        Self::of_domain(DomainKey::least())
    }

    /// The domains at which the component is reached if its node serves `hosts`. Empty for a prefix
    /// without hosts.
    pub fn domains(&self, hosts: impl IntoIterator<Item = impl AsRef<str>>) -> DomainKeys {
        if !self.is_subdomain {
            return smallvec![self.domain.clone()];
        }
        // Both parts are prepared, so the result is too. If it is still not a valid domain (too
        // long for DNS, say), no stanza can be addressed to it, which is harmless.
        let under = |host: &str| DomainKey::read(&format!("{}.{host}", self.domain));
        let hosts = hosts.into_iter();
        hosts.filter_map(|host| under(host.as_ref())).collect()
    }

    /// This name, followed by a name for each domain of a prefix. Two names count as one if these
    /// sets intersect.
    pub(crate) fn same_names(
        self,
        hosts: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> impl Iterator<Item = Self> {
        let domains = match self.is_subdomain {
            true => self.domains(hosts),
            false => DomainKeys::new(),
        };
        iter::once(self).chain(domains.into_iter().map(Self::of_domain))
    }

    /// Every name that can stand for `domain`, regardless of the served hosts.
    pub(crate) fn all_with(domain: &DomainKey) -> impl Iterator<Item = Self> {
        let itself = Self::of_domain(domain.clone());
        iter::once(itself).chain(Self::prefixes_of(domain).map(|(prefix, _)| prefix))
    }

    /// The prefixes that can stand for `domain`, each with the host that its node would have to
    /// serve.
    pub fn prefixes_of(domain: &DomainKey) -> impl Iterator<Item = (Self, &str)> {
        Self::prefixes_under(domain, |_| true)
    }

    /// [`Self::prefixes_of`], for the hosts that are served.
    pub(crate) fn prefixes_under(
        domain: &DomainKey,
        is_served: impl Fn(&str) -> bool,
    ) -> impl Iterator<Item = (Self, &str)> {
        let dots = domain.as_str().match_indices('.');
        dots.filter_map(move |(at, _)| {
            let (prefix, host) = domain.as_str().split_at(at);
            let host = host.strip_prefix('.').filter(|host| is_served(host))?;
            Some((Self::of_prefix(DomainKey::read(prefix)?), host))
        })
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = if self.is_subdomain { ".*" } else { "" };
        write!(f, "{}{suffix}", self.domain)
    }
}

/// Maximum key length in octets, that of a domainpart (RFC 7622 §3.2).
pub(crate) const MAX_LEN: usize = 1023;

/// A domain or a domain prefix, as the table stores it.
///
/// The caller prepares the string, so that two spellings of one domain yield the same key. The
/// registry treats it as opaque. Cloning increments a reference count.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DomainKey {
    /// The first bytes of `text`, in its order. They decide most comparisons without a cache miss.
    head: u64,
    text: Arc<str>,
}

/// Prepares a domain from an API request in the same way as registered domains, or returns why it
/// is invalid.
pub type PrepareDomain = fn(&str) -> Result<DomainKey, String>;

impl DomainKey {
    /// Wraps a prepared domain.
    ///
    /// The caller must have prepared it, and it must have 1 to 1023 octets. Other nodes reject any
    /// other length.
    #[must_use]
    pub fn prepared(domain: impl Into<Arc<str>>) -> Self {
        let key = domain.into();
        debug_assert!(is_bounded(&key), "{key:?} is not a valid domain");
        Self::new(key)
    }

    fn new(text: Arc<str>) -> Self {
        let mut head = [0; size_of::<u64>()];
        iter::zip(&mut head, text.bytes()).for_each(|(slot, byte)| *slot = byte);
        let head = u64::from_be_bytes(head);
        Self { head, text }
    }

    /// Accepts a key that another node has prepared. `None` if its length is invalid.
    ///
    /// The key is not prepared again: another version may prepare differently, and all nodes must
    /// have the same table.
    #[must_use]
    pub fn read(name: &str) -> Option<Self> {
        is_bounded(name).then(|| Self::new(name.into()))
    }

    /// A sentinel that sorts before every valid key.
    pub(crate) fn least() -> Self {
        Self::new("".into())
    }

    /// The prepared name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

fn is_bounded(name: &str) -> bool {
    (1..=MAX_LEN).contains(&name.len())
}

impl Hash for DomainKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.text.hash(state);
    }
}

impl Borrow<str> for DomainKey {
    fn borrow(&self) -> &str {
        &self.text
    }
}

impl AsRef<str> for DomainKey {
    fn as_ref(&self) -> &str {
        &self.text
    }
}

impl fmt::Display for DomainKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Debug for DomainKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.text, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn domain(name: &str) -> DomainKey {
        DomainKey::prepared(name)
    }

    fn domains(name: &str, is_subdomain: bool, hosts: &[&str]) -> Vec<String> {
        let name = Name {
            domain: domain(name),
            is_subdomain,
        };
        name.domains(hosts)
            .iter()
            .map(DomainKey::to_string)
            .collect()
    }

    #[test]
    fn keys_compare_like_their_texts() {
        let texts = [
            "a",
            "a\0",
            "a.b",
            "ab",
            "b",
            "abcdefg",
            "abcdefgh",
            "abcdefgh.a",
            "abcdefgh.b",
            "é",
        ];
        for one in texts {
            for other in texts {
                assert_eq!(
                    domain(one).cmp(&domain(other)),
                    one.cmp(other),
                    "{one} {other}"
                );
                assert_eq!(domain(one) == domain(other), one == other);
            }
        }
    }

    #[test]
    fn contract_r4_a_prefix_stands_for_a_domain_under_each_host() {
        let hosts = ["one.org", "x.one.org"];
        assert_eq!(domains("p.one.org", false, &hosts), ["p.one.org"]);
        assert_eq!(domains("p", true, &hosts), ["p.one.org", "p.x.one.org"]);
        assert_eq!(domains("p.x", true, &hosts)[0], "p.x.one.org");
        assert_eq!(domains("p", true, &[]), [""; 0]);
        let long = "a".repeat(1017);
        assert_eq!(domains(&long, true, &["b.org", "too.long.org"]).len(), 1);
    }

    #[test]
    fn contract_r4_the_prefixes_of_a_domain_are_those_that_stand_for_it() {
        for name in ["a", "a.b", "a.b.c.d"] {
            let domain = domain(name);
            let all = Name::prefixes_of(&domain).map(|(prefix, host)| {
                assert!(prefix.is_subdomain);
                assert_eq!(domains(prefix.domain.as_str(), true, &[host]), [name]);
            });
            assert_eq!(all.count(), name.matches('.').count());
        }
    }
}
