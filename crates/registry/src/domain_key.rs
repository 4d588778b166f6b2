use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

/// Longest key in octets: that of a domainpart (RFC 7622 §3.2).
pub(crate) const MAX_LEN: usize = 1023;

/// A domain, or the prefix of one, as the table holds it: a string that somebody else has prepared, so
/// that two spellings of one domain are one key. To the registry it means nothing more.
///
/// Cloning costs a reference count.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct DomainKey(Arc<str>);

/// Prepares a domain that a client of the API asks for, as those are prepared that are registered; or
/// says why it is none.
pub type PrepareDomain = fn(&str) -> Result<DomainKey, String>;

impl DomainKey {
    /// The key of `domain`.
    ///
    /// ### To ensure correctness
    ///
    /// The caller has prepared it, and it has 1 to 1023 octets, as every domain has: other nodes read
    /// no other key.
    #[must_use]
    pub fn prepared(domain: impl Into<Arc<str>>) -> Self {
        let key = domain.into();
        debug_assert!(is_bounded(&key), "{key:?} is not a valid domain");
        Self(key)
    }

    /// Takes over what another node has prepared, perhaps one of another version, which prepares in
    /// another way: every node must have the same table. `None` if no preparation can give that.
    #[must_use]
    pub fn read(name: &str) -> Option<Self> {
        is_bounded(name).then(|| Self(name.into()))
    }

    /// Sorts before every domain, and is none.
    pub(crate) fn least() -> Self {
        Self("".into())
    }

    /// Whether it may be that of a component. What has a slash is none: nodes keep such keys among themselves, as for
    /// connections of which the cluster has one, and no client of the API is told.
    #[must_use]
    pub fn is_domain(&self) -> bool {
        !self.0.contains('/')
    }

    /// The prepared name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

fn is_bounded(name: &str) -> bool {
    (1..=MAX_LEN).contains(&name.len())
}

impl Borrow<str> for DomainKey {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl AsRef<str> for DomainKey {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for DomainKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for DomainKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}
