//! What stanzas inherit from their stream header, and which parts of it each stanza uses.

#![allow(clippy::disallowed_types, reason = "the hashes affect no order")]

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use super::hazard::{Hazard, max_growth};

/// The context that the stream header gives every first-level element.
#[derive(Debug, Clone, Default)]
pub(super) struct HeaderScope {
    /// The prefixes it declares.
    pub(super) prefixes: Box<[Prefix]>,
    /// The header's name as written, which its end tag has to repeat.
    pub(super) root: Option<Box<[u8]>>,
    /// Its `xml:lang` as an attribute with a leading space, if the value is a valid language tag.
    pub(super) language: Option<Box<[u8]>>,
}

/// A prefix that the stream header declares.
#[derive(Debug, Clone)]
pub(super) struct Prefix {
    pub(super) name: Box<[u8]>,
    /// The namespace name, unescaped.
    pub(super) namespace: Box<str>,
    /// Its [`namespace_hash`].
    pub(super) hash: u64,
    /// The declaration as written, with a space before it.
    pub(super) declaration: Box<[u8]>,
    /// The hazard of copying the declaration to a stanza.
    pub(super) hazard: Option<Hazard>,
}

/// The most bytes that replacing one content namespace with another can add.
const ROOT_PREFIX_GROWTH: usize = "jabber:component:accept".len() - "jabber:client".len();

/// Keyed, so that a sender cannot make two namespace names collide.
pub(super) fn namespace_hash(namespace: &str) -> u64 {
    // Simulated processes share this static, so its key must not come from the seed of one.
    static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    HASHER.hash_one(namespace)
}

// === impl HeaderScope ===

impl HeaderScope {
    /// The prefixes whose declarations `rewrite` copies to the stanza.
    pub(super) fn used(&self, rewrite: Rewrite) -> impl Iterator<Item = &Prefix> {
        let prefixes = self.prefixes.iter().enumerate();
        prefixes.filter_map(move |(index, prefix)| rewrite.uses(index).then_some(prefix))
    }

    /// The hazard of applying `rewrite` to a stanza of `len` bytes. It is computed before anything
    /// is written, so memory use never exceeds the bound of contract G3.
    #[cold]
    pub(super) fn hazard(&self, rewrite: Rewrite, len: usize, is_lenient: bool) -> Option<Hazard> {
        let mut added = 0;
        for prefix in self.used(rewrite) {
            if prefix
                .hazard
                .is_some_and(|it| !(is_lenient && it.is_strict_only()))
            {
                return prefix.hazard;
            }
            added += prefix.declaration.len();
        }
        if rewrite.has(Rewrite::LANGUAGE) {
            added += self.language.as_deref().map_or(0, <[u8]>::len);
        }
        if rewrite.has(Rewrite::ROOT_PREFIX) {
            added += ROOT_PREFIX_GROWTH;
        }
        (added > max_growth(len)).then_some(Hazard::ExcessiveGrowth)
    }
}

/// The changes that a stanza needs before it is forwarded (contract X5), as a bit set. The low bits
/// mark the stream header prefixes that it uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Rewrite(u32);

impl Rewrite {
    pub(crate) const NONE: Self = Self(0);
    /// The stream's `xml:lang` must be added.
    pub(super) const LANGUAGE: Self = Self(1 << 31);
    /// It declares a content namespace as its default namespace.
    pub(super) const DEFAULT_NAMESPACE: Self = Self(1 << 30);
    /// Its name has a prefix bound to the client or server content namespace.
    pub(super) const ROOT_PREFIX: Self = Self(1 << 29);
    /// Not a change: the element is a stream error.
    pub(crate) const STREAM_ERROR: Self = Self(1 << 28);

    /// The number of prefix bits. Further prefixes share them, so using one prefix also declares
    /// the others with the same bit.
    pub(super) const PREFIXES: usize = 28;

    pub(super) const fn set(&mut self, flag: Self) {
        self.0 |= flag.0;
    }

    /// Marks the stream header's prefix with this index as used.
    pub(super) const fn use_prefix(&mut self, index: usize) {
        self.0 |= 1 << (index % Self::PREFIXES);
    }

    /// Whether anything must change.
    pub(super) const fn is_needed(self) -> bool {
        self.0 & !Self::STREAM_ERROR.0 != 0
    }

    pub(crate) const fn has(self, flag: Self) -> bool {
        self.0 & flag.0 != 0
    }

    pub(super) const fn uses(self, index: usize) -> bool {
        self.0 & 1 << (index % Self::PREFIXES) != 0
    }
}
