//! Qualified names of elements and attributes.

use super::chars;
use super::chars::{NAME, NAME_START};
use super::error::{Fault, FaultKind, TokenError};
use super::hazard::Hazard;
use super::stanza::Span;
use crate::xmpp::simd::Lanes;

/// A qualified name as written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct QName {
    pub(super) span: Span,
    /// Position of the colon after the prefix, or 0 without a prefix.
    colon: u32,
    /// Its first eight bytes, little-endian.
    key: u64,
}

/// Longest name in bytes, including the prefix. The JDK's parsers close their stream if a part
/// exceeds 1000 UTF-16 units, and others have higher limits (contract G2,
/// `docs/reference/limits.md`).
pub(super) const MAX_NAME: usize = 1000;

pub(super) const FROM: u64 = key(b"from");
pub(super) const ID: u64 = key(b"id");
pub(super) const IQ: u64 = key(b"iq");
pub(super) const MESSAGE: u64 = key(b"message");
pub(super) const PRESENCE: u64 = key(b"presence");
pub(super) const TO: u64 = key(b"to");
pub(super) const TYPE: u64 = key(b"type");
pub(super) const XMLNS: u64 = key(b"xmlns");
pub(super) const XML_LANG: u64 = key(b"xml:lang");

/// The first eight bytes of `name`, little-endian. They identify a name of up to that length.
pub(super) const fn key(name: &[u8]) -> u64 {
    let mut key = 0;
    let mut index = 0;
    while index < name.len() && index < 8 {
        key |= (name[index] as u64) << (8 * index);
        index += 1;
    }
    key
}

/// The range from `start` to `end`.
///
/// Positions fit: the framer never looks beyond the first 4 GiB of a buffer.
pub(super) const fn span(start: usize, end: usize) -> Span {
    Span {
        start: start as u32,
        end: end as u32,
    }
}

/// The eight bytes at `at`, little-endian.
#[inline(always)]
fn word(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// The first `len` bytes of `word`, where `len` is 1 to 8.
#[inline(always)]
const fn first(word: u64, len: usize) -> u64 {
    word & (u64::MAX >> (64 - 8 * len))
}

impl QName {
    /// The [key](key) of a name of up to eight bytes; 0 for longer ones.
    #[inline(always)]
    pub(super) const fn short(self) -> u64 {
        if self.span.end - self.span.start <= 8 {
            self.key
        } else {
            0
        }
    }

    pub(super) const fn has_prefix(self) -> bool {
        self.colon != 0
    }

    pub(super) const fn prefix(self) -> Option<Span> {
        if self.colon == 0 {
            return None;
        }
        Some(Span {
            start: self.span.start,
            end: self.colon,
        })
    }

    /// The local name.
    pub(super) const fn local(self) -> Span {
        if self.colon == 0 {
            return self.span;
        }
        Span {
            start: self.colon + 1,
            end: self.span.end,
        }
    }

    /// Whether `other` is the same name as written. The key rules out most names without reading
    /// `bytes`.
    pub(super) fn is(self, other: Self, bytes: &[u8]) -> bool {
        self.key == other.key && self.span.of(bytes) == other.span.of(bytes)
    }

    /// A six-bit hash of the name.
    #[inline(always)]
    pub(super) const fn fingerprint(self) -> u32 {
        // Fibonacci hashing: the multiplication mixes every bit into the top bits.
        (self.key.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 58) as u32
    }

    /// The position after the end tag for this name whose `<` is at `at`. Returns `None` if the tag
    /// is incomplete or has another name.
    #[inline(always)]
    pub(super) fn end_tag(self, bytes: &[u8], at: usize) -> Option<usize> {
        let len = (self.span.end - self.span.start) as usize;
        let behind = at + 2 + len;
        if let (1..=8, Some(word)) = (len, word(bytes, at + 2))
            && first(word, len) == self.key
            && bytes.get(behind) == Some(&b'>')
        {
            return Some(behind + 1);
        }
        end_tag(bytes, at, self.span.of(bytes))
    }

    /// Reads the name at `at`, up to the first byte that is not a name character.
    #[inline(always)]
    pub(super) fn read(
        bytes: &[u8],
        at: usize,
        hazard: &mut Option<Hazard>,
    ) -> Result<Self, TokenError> {
        let ends = |name: &Self| {
            let next = bytes.get(name.span.end as usize);
            next.is_some_and(|&next| !chars::is(next, NAME) && next != b':')
        };
        match Self::read_plain(bytes, at) {
            Some(name) if ends(&name) => Ok(name),
            _ => Self::read_any(bytes, at, hazard),
        }
    }

    /// The valid name `name`, which the caller has found at `at`.
    #[inline(always)]
    pub(super) fn known<const N: usize>(name: &[u8; N], at: usize) -> Self {
        let colon = name.iter().position(|&byte| byte == b':');
        Self {
            span: span(at, at + N),
            colon: colon.map_or(0, |colon| (at + colon) as u32),
            key: key(name),
        }
    }

    /// Up to sixteen lower-case letters and hyphens at `at`, if they can begin a name. The caller
    /// must check that the name ends there. `None` also near the end of `bytes`.
    #[inline(always)]
    pub(super) fn read_plain(bytes: &[u8], at: usize) -> Option<Self> {
        let chunk: &[u8; Lanes::LEN] = bytes.get(at..)?.first_chunk()?;
        let lanes = Lanes::load(chunk, 0)?;
        let plain = (lanes.within(b'a', b'z') | lanes.equal(b'-')).bits();
        let len = plain.trailing_ones() as usize;
        chunk[0].is_ascii_lowercase().then_some(())?;
        Some(Self {
            span: span(at, at + len),
            colon: 0,
            key: first(word(chunk, 0)?, len.min(8)),
        })
    }

    #[inline(never)]
    fn read_any(bytes: &[u8], at: usize, hazard: &mut Option<Hazard>) -> Result<Self, TokenError> {
        let mut end = part_end(bytes, at, hazard)?;
        let mut colon = 0;
        if bytes.get(end) == Some(&b':') {
            colon = end as u32;
            end = part_end(bytes, end + 1, hazard)?;
            if bytes.get(end) == Some(&b':') {
                return FaultKind::TwoColons.stop(end);
            }
        }
        if end - at > MAX_NAME {
            hazard.get_or_insert(Hazard::LongName);
        }
        let span = span(at, end);
        Ok(Self {
            span,
            colon,
            key: key(span.of(bytes)),
        })
    }
}

/// The position after the end tag for `name` whose `<` is at `at`. Returns `None` if the tag is
/// incomplete or has another name.
pub(super) fn end_tag(bytes: &[u8], at: usize, name: &[u8]) -> Option<usize> {
    let rest = bytes.get(at + 2..)?.strip_prefix(name)?;
    let spaces = chars::skip_space(rest, 0);
    (rest.get(spaces) == Some(&b'>')).then(|| at + 2 + name.len() + spaces + 1)
}

/// The end of the prefix or local name at `at`.
fn part_end(bytes: &[u8], at: usize, hazard: &mut Option<Hazard>) -> Result<usize, TokenError> {
    let rest = bytes.get(at..).unwrap_or_default();
    let mut all = 0;
    for (len, &byte) in rest.iter().enumerate() {
        if !chars::is(byte, NAME) {
            check(&rest[..len], all, at, hazard)?;
            return Ok(at + len);
        }
        all |= byte;
    }
    Err(TokenError::Partial)
}

/// Checks the first byte of `name`, or the whole name if it is not ASCII. `all` is the OR of its
/// bytes.
fn check(name: &[u8], all: u8, at: usize, hazard: &mut Option<Hazard>) -> Result<(), Fault> {
    let starts = name
        .first()
        .is_some_and(|&byte| chars::is(byte, NAME_START));
    match starts {
        true if all.is_ascii() => Ok(()),
        true => chars::check_name(name, at, hazard),
        false => Err(FaultKind::Name.at(at)),
    }
}
