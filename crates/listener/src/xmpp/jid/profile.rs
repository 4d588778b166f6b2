//! Nodeprep and resourceprep, with a per-character cache that validates most names without
//! preparing them.

use std::sync::atomic::{AtomicU8, Ordering};

use stringprep::tables;

use super::parts::{JidError, MAX_PART_LEN};
use crate::xmpp::stringprep_profiles::{fold, is_prohibited, is_valid_bidi};

/// A stringprep profile of RFC 6122.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PrepProfile {
    Local,
    Resource,
}

/// The cache entry is filled.
const CLASSIFIED: u8 = 1;
/// A name with this character needs full preparation.
const UNCOMMON: u8 = 2;
/// Folding does not remove the character.
const KEPT: u8 = 4;
const LEFT_TO_RIGHT: u8 = 8;
const RIGHT_TO_LEFT: u8 = 16;

/// Folding makes a common character at most this many times longer.
const MAX_GROWTH: usize = 3;
/// The first four Unicode planes hold all letters and emoji.
const CACHED: usize = 0x4_0000;

/// Character classes by profile, filled on first use. Untouched pages take no memory.
static CLASSES: [[AtomicU8; CACHED]; 2] = [const { [const { AtomicU8::new(0) }; CACHED] }; 2];

impl PrepProfile {
    pub(super) fn prepare(self, part: &str) -> Result<String, JidError> {
        use JidError::*;
        let (empty, too_long, malformed) = match self {
            Self::Local => (LocalEmpty, LocalTooLong, LocalMalformed),
            Self::Resource => (ResourceEmpty, ResourceTooLong, ResourceMalformed),
        };
        if part.len() > MAX_PART_LEN {
            return Err(too_long);
        }
        let folded = fold(part, self == Self::Local);
        if folded.is_empty() {
            Err(empty)
        } else if folded.len() > MAX_PART_LEN {
            Err(too_long)
        } else if folded.contains(|c| self.prohibits(c)) || !is_valid_bidi(&folded) {
            Err(malformed)
        } else {
            Ok(folded)
        }
    }

    pub(super) fn check(self, part: &str) -> Result<(), JidError> {
        if self.is_common(part.as_bytes()) {
            return Ok(());
        }
        self.prepare(part).map(drop)
    }

    /// Whether `raw` has no XML reference and [`Self::prepare`] is sure to accept it. False is
    /// inconclusive.
    pub(super) fn is_common(self, raw: &[u8]) -> bool {
        let Ok(text) = std::str::from_utf8(raw) else {
            return false;
        };
        let classes = text.chars().fold(0, |all, c| all | self.class(c));
        let is_rtl = |c| self.class(c) & RIGHT_TO_LEFT != 0;
        text.len() <= MAX_PART_LEN / MAX_GROWTH
            && classes & (UNCOMMON | KEPT) == KEPT
            && (classes & RIGHT_TO_LEFT == 0
                || classes & LEFT_TO_RIGHT == 0
                    && text.starts_with(is_rtl)
                    && text.ends_with(is_rtl))
    }

    fn prohibits(self, c: char) -> bool {
        is_prohibited(c) || self == Self::Local && " \"&'/:<>@".contains(c)
    }

    #[inline]
    fn class(self, c: char) -> u8 {
        let Some(entry) = CLASSES[self as usize].get(c as usize) else {
            return UNCOMMON;
        };
        let mut class = entry.load(Ordering::Relaxed);
        if class == 0 {
            class = self.classify(c);
            entry.store(class, Ordering::Relaxed);
        }
        class
    }

    #[cold]
    fn classify(self, c: char) -> u8 {
        let folded = fold(c.encode_utf8(&mut [0; 4]), self == Self::Local);
        let is_rtl = folded.contains(tables::bidi_r_or_al);
        let is_uncommon = c == '&'
            || folded.len() > MAX_GROWTH * c.len_utf8()
            || folded.contains(|c| self.prohibits(c))
            || is_rtl && !folded.chars().all(tables::bidi_r_or_al);
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        CLASSIFIED
            | flag(is_uncommon, UNCOMMON)
            | flag(!folded.is_empty(), KEPT)
            | flag(folded.contains(tables::bidi_l), LEFT_TO_RIGHT)
            | flag(is_rtl, RIGHT_TO_LEFT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_accepts_only_names_that_preparation_accepts() {
        let alphabet =
            "a1 <ßאب🌻＠\u{AD}\u{A0}\u{338}\u{5B0}\u{653}\u{200E}\u{E000}\u{FB1D}\u{FDFA}\u{FE0F}";
        let mut accepted = 0;
        for profile in [PrepProfile::Local, PrepProfile::Resource] {
            for (a, b) in alphabet
                .chars()
                .flat_map(|a| alphabet.chars().map(move |b| (a, b)))
            {
                for name in alphabet.chars().map(|c| String::from_iter([a, b, c])) {
                    if profile.is_common(name.as_bytes()) {
                        assert!(profile.prepare(&name).is_ok(), "{profile:?} {name:?}");
                        accepted += 1;
                    }
                }
            }
        }
        assert!(accepted > 1000, "{accepted}");
        assert_eq!(
            PrepProfile::Resource.check(&"㍿".repeat(100)),
            Err(JidError::ResourceTooLong)
        );
    }
}
