use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use super::hazard::{Hazard, max_growth};

/// What the stream header says about every first-level element behind it.
#[derive(Debug, Clone, Default)]
pub(super) struct HeaderScope {
    /// The prefixes it declares.
    pub(super) prefixes: Box<[Prefix]>,
    /// The header's name as written, which its end tag has to repeat.
    pub(super) root: Option<Box<[u8]>>,
    /// Its `xml:lang` as written on a stanza, with a space before it, if it names a language.
    pub(super) language: Option<Box<[u8]>>,
}

/// A prefix that the stream header declares.
#[derive(Debug, Clone)]
pub(super) struct Prefix {
    /// The prefix.
    pub(super) name: Box<[u8]>,
    /// The namespace name, unescaped.
    pub(super) namespace: Box<str>,
    /// Its [`namespace_hash`].
    pub(super) hash: u64,
    /// The declaration as written, with a space before it.
    pub(super) declaration: Box<[u8]>,
    /// What speaks against writing it on a stanza.
    pub(super) hazard: Option<Hazard>,
}

/// A content namespace that takes the place of another is longer by so much.
const ROOT_PREFIX_GROWTH: usize = "jabber:component:accept".len() - "jabber:client".len();

/// Keyed, so that a sender cannot make two namespace names collide.
pub(super) fn namespace_hash(namespace: &str) -> u64 {
    static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    HASHER.hash_one(namespace)
}

// === impl HeaderScope ===

impl HeaderScope {
    /// The prefixes whose declarations go with a stanza that needs `rewrite`.
    pub(super) fn used(&self, rewrite: Rewrite) -> impl Iterator<Item = &Prefix> {
        let prefixes = self.prefixes.iter().enumerate();
        prefixes.filter_map(move |(index, prefix)| rewrite.uses(index).then_some(prefix))
    }

    /// What speaks against doing `rewrite` to a stanza of `len` bytes. Known before a byte of it is
    /// written, so that no memory ever holds more than contract G3 allows.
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

/// What has to be changed in a stanza before it can stand on another stream (contract X5), as a
/// set of bits: the low ones for the prefixes of the stream header that the stanza uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Rewrite(u32);

impl Rewrite {
    /// Nothing.
    pub(crate) const NONE: Self = Self(0);
    /// The stream's language has to be stamped on it.
    pub(super) const LANGUAGE: Self = Self(1 << 31);
    /// It declares a content namespace as its default namespace.
    pub(super) const DEFAULT_NAMESPACE: Self = Self(1 << 30);
    /// Its own name has a prefix that is bound to a content namespace of others.
    pub(super) const ROOT_PREFIX: Self = Self(1 << 29);
    /// Not a change: the element is a stream error.
    pub(crate) const STREAM_ERROR: Self = Self(1 << 28);

    /// Bits for prefixes. Those of more prefixes than that share them: with one of them, the others of
    /// its bit are declared too.
    pub(super) const PREFIXES: usize = 28;

    pub(super) const fn set(&mut self, flag: Self) {
        self.0 |= flag.0;
    }

    /// Takes down that the prefix with that index in the stream header is used.
    pub(super) const fn use_prefix(&mut self, index: usize) {
        self.0 |= 1 << (index % Self::PREFIXES);
    }

    /// True if there is anything to change.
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
