//! The prefix of an iq id that names the instance which sent the request (contract B2).
//!
//! The response carries the tag back, so any node can route it without shared state. The format is
//! `swyd-DDDDDDDDIIIIIIII-`: hashes of the domain and of the instance, in hex. The domain is part
//! of it because a room may forward another component's request under the same id.

use std::hash::Hasher;

use fnv::FnvHasher;
use memchr::memmem;
use switchyard_listener::{Domain, Stanza};
use switchyard_registry::InstanceId;

use crate::stanzas::StanzaBuffer;

const PREFIX: &str = "swyd-";
const DIGITS: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tag(u64);

impl Tag {
    pub(crate) const LEN: usize = PREFIX.len() + DIGITS + 1;

    pub(crate) fn new(domain: &Domain, InstanceId((node, id)): InstanceId) -> Self {
        let instance = hash(&[&node.0.to_be_bytes(), &id.0.to_be_bytes()]);
        Self(hash(&[domain.as_str().as_bytes()]) << 32 | instance >> 32)
    }

    /// The tag at the start of the id of `stanza`.
    pub(crate) fn of(bytes: &[u8], stanza: &Stanza) -> Option<Self> {
        Self::in_id(stanza.id?.of(bytes))
    }

    pub(crate) fn in_id(id: &[u8]) -> Option<Self> {
        let digits = id
            .get(..Self::LEN)?
            .strip_prefix(PREFIX.as_bytes())?
            .strip_suffix(b"-")?;
        u64::from_str_radix(str::from_utf8(digits).ok()?, 16)
            .ok()
            .map(Self)
    }

    /// A quick test that avoids parsing. False if no stanza in `bytes` has a tag.
    pub(crate) fn may_be_in(bytes: &[u8]) -> bool {
        memmem::find(bytes, PREFIX.as_bytes()).is_some()
    }

    pub(crate) const fn has_domain_of(self, other: Self) -> bool {
        self.0 >> 32 == other.0 >> 32
    }

    pub(crate) fn is_for(self, domain: &Domain) -> bool {
        self.has_domain_of(Self(hash(&[domain.as_str().as_bytes()]) << 32))
    }

    /// Appends `stanza` to `out` with this tag before its id.
    pub(crate) fn write(self, bytes: &[u8], stanza: &Stanza, out: &mut StanzaBuffer) {
        let text = format!("{PREFIX}{:0DIGITS$x}-", self.0);
        out.push_with_id_prefix(bytes, stanza, text.as_bytes());
    }
}

/// A hash that every node computes alike, whatever its build. Changing it or [`mix`] moves traffic
/// during an upgrade.
pub(crate) fn hash(parts: &[&[u8]]) -> u64 {
    let mut hasher = FnvHasher::default();
    parts.iter().for_each(|part| hasher.write(part));
    mix(hasher.finish())
}

/// The finaliser of MurmurHash3. It spreads a difference in any bit over all bits.
pub(crate) const fn mix(mut hash: u64) -> u64 {
    hash ^= hash >> 33;
    hash = hash.wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash ^= hash >> 33;
    hash = hash.wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    hash ^ (hash >> 33)
}
