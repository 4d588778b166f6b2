use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

/// Maximum key length in octets, that of a domainpart (RFC 7622 §3.2).
pub(crate) const MAX_LEN: usize = 1023;

/// A domain or a domain prefix, as the table stores it.
///
/// The caller prepares the string, so that two spellings of one domain yield the same key. The
/// registry treats it as opaque. Cloning increments a reference count.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct DomainKey(Arc<str>);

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
        Self(key)
    }

    /// Accepts a key that another node has prepared. `None` if its length is invalid.
    ///
    /// The key is not prepared again: another version may prepare differently, and all nodes must
    /// have the same table.
    #[must_use]
    pub fn read(name: &str) -> Option<Self> {
        is_bounded(name).then(|| Self(name.into()))
    }

    /// A sentinel that sorts before every valid key.
    pub(crate) fn least() -> Self {
        Self("".into())
    }

    /// Whether the key can be a component's domain. Keys with a slash are internal, such as those
    /// that assign an uplink to one node, and the API does not show them.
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
