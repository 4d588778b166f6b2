//! The fast path for plain JIDs: ASCII without references, with a lower-case domain.
//!
//! It classifies single bytes. Whatever it does not accept goes through full preparation.

use super::parts::{JidParts, MAX_PART_LEN};
use crate::xmpp::simd::{Lanes, Matches, Sequences};

/// Allowed in a prepared domainpart.
const DOMAIN: u8 = 1;
/// Allowed in a localpart.
const LOCAL: u8 = 2;
/// Allowed in a prepared localpart.
const PREPARED_LOCAL: u8 = 4;
/// Allowed in a resourcepart.
const RESOURCE: u8 = 8;

static CLASS: [u8; 256] = classes();

const fn classes() -> [u8; 256] {
    let mut table = [0; 256];
    let mut byte = 0x20;
    while byte < 0x7F {
        table[byte] = class_of(byte as u8);
        byte += 1;
    }
    table
}

const fn class_of(byte: u8) -> u8 {
    match byte {
        b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.' => {
            DOMAIN | LOCAL | PREPARED_LOCAL | RESOURCE
        }
        b'A'..=b'Z' => LOCAL | RESOURCE,
        // `&` starts a reference.
        b'&' => 0,
        b' ' | b'"' | b'\'' | b'/' | b':' | b'<' | b'>' | b'@' => RESOURCE,
        _ => LOCAL | PREPARED_LOCAL | RESOURCE,
    }
}

/// The parts of `raw` if it is a plain JID.
pub(super) fn check(raw: &[u8]) -> Option<JidParts<'_>> {
    let (slash, at) = delimiters(raw);
    are_plain(raw, slash, at).then_some(())?;
    let text = std::str::from_utf8(raw).ok()?;
    Some(JidParts::new(text, at, slash))
}

/// The domain of `raw` if that is a plain JID.
#[inline]
pub(super) fn domain(raw: &[u8]) -> Option<&[u8]> {
    domain_with::<false>(raw, |_| false, |_| false)
}

/// The domain of `raw` if that domain is plain, and each other part is plain or passes its test.
/// With `LETTERS`, a resource of [`common_letters`] may pass without its test.
#[inline]
pub(super) fn domain_with<const LETTERS: bool>(
    raw: &[u8],
    is_local: impl FnOnce(&[u8]) -> bool,
    is_resource: impl FnOnce(&[u8]) -> bool,
) -> Option<&[u8]> {
    match ByteMasks::of(raw) {
        Some(masks) => masks.domain_with::<LETTERS>(raw, is_local, is_resource),
        None => bytewise_domain_with(raw, is_local, is_resource),
    }
}

#[inline(never)]
pub(super) fn bytewise_domain_with(
    raw: &[u8],
    is_local: impl FnOnce(&[u8]) -> bool,
    is_resource: impl FnOnce(&[u8]) -> bool,
) -> Option<&[u8]> {
    let (slash, at) = delimiters(raw);
    let bare = &raw[..slash.unwrap_or(raw.len())];
    let is_valid = domain_fits(bare, at)
        && (local_fits(bare, at, LOCAL) || at.is_some_and(|at| is_local(&bare[..at])))
        && (resource_fits(raw, slash) || is_resource(&raw[bare.len() + 1..]));
    is_valid.then(|| &bare[at.map_or(0, |at| at + 1)..])
}

/// The byte classes of an address of 16 to 63 bytes, with one bit per byte.
#[derive(Default)]
struct ByteMasks {
    slashes: u64,
    ats: u64,
    /// Dots and hyphens.
    separators: u64,
    /// The class `DOMAIN`, and slashes.
    domain: u64,
    /// The class `RESOURCE`.
    resource: u64,
}

impl ByteMasks {
    #[inline(always)]
    fn of(raw: &[u8]) -> Option<Self> {
        let mut masks = Self::default();
        each_lane(raw, |lanes, at| masks.add(lanes, at)).map(|()| masks)
    }

    #[inline(always)]
    fn add(&mut self, lanes: Lanes, at: usize) {
        let bits = |matches: Matches| u64::from(matches.bits()) << at;
        self.slashes |= bits(lanes.equal(b'/'));
        self.ats |= bits(lanes.equal(b'@'));
        self.separators |= bits(lanes.within(b'-', b'.'));
        self.domain |=
            bits(lanes.within(b'a', b'z') | lanes.within(b'-', b'9') | lanes.equal(b'_'));
        self.resource |= bits(lanes.within(b' ', b'%') | lanes.within(b'\'', b'~'));
    }

    /// Equivalent to [`bytewise_domain_with`]. No part of such a short address can be too long.
    #[inline(always)]
    fn domain_with<const LETTERS: bool>(
        self,
        raw: &[u8],
        is_local: impl FnOnce(&[u8]) -> bool,
        is_resource: impl FnOnce(&[u8]) -> bool,
    ) -> Option<&[u8]> {
        let before = |position: usize| (1_u64 << position) - 1;
        let end = (self.slashes | 1 << raw.len()).trailing_zeros() as usize;
        let ats = self.ats & before(end);
        let start = if ats == 0 {
            0
        } else {
            ats.trailing_zeros() as usize + 1
        };
        let domain = before(end) & !before(start);
        // A dot or hyphen at either end, or next to another.
        let separators = self.separators & domain;
        let misplaced = separators & (separators << 1 | 1 << start | 1 << end >> 1);
        if domain == 0 || domain & !self.domain | misplaced != 0 {
            return None;
        }
        if let Some(len) = start.checked_sub(1)
            && (len == 0 || before(len) & !self.domain != 0)
            && !local_fits(raw, Some(len), LOCAL)
            && !is_local(&raw[..len])
        {
            return None;
        }
        let unusual = before(raw.len()) & !before(end) & !self.resource;
        if let Some(resource) = raw.get(end + 1..)
            && (resource.is_empty()
                || unusual != 0 && !(LETTERS && unusual & !common_letters(raw) == 0))
            && !is_resource(resource)
        {
            return None;
        }
        raw.get(start..end)
    }
}

/// Calls `add` with all bytes of an address of 16 to 63 bytes, and their offset. The last call
/// overlaps.
#[inline(always)]
fn each_lane(raw: &[u8], mut add: impl FnMut(Lanes, usize)) -> Option<()> {
    let last = raw
        .len()
        .checked_sub(Lanes::LEN)
        .filter(|_| raw.len() < 64)?;
    let mut at = 0;
    while at < last {
        add(Lanes::load(raw, at)?, at);
        at += Lanes::LEN;
    }
    add(Lanes::load(raw, last)?, last);
    Some(())
}

/// The bytes of `raw` that are Latin, Greek, Cyrillic, Armenian, Chinese or Korean characters.
/// Resourceprep keeps each of them, and none is written from right to left.
#[inline(always)]
pub(super) fn common_letters(raw: &[u8]) -> u64 {
    let mut sequences = Sequences::default();
    each_lane(raw, |it, at| {
        let twos = it.within(0xC3, 0xCB) | it.within(0xCE, 0xD5);
        sequences.add(it, at, twos, it.within(0xE4, 0xEC));
    });
    sequences.complete()
}

fn are_plain(raw: &[u8], slash: Option<usize>, at: Option<usize>) -> bool {
    let bare = &raw[..slash.unwrap_or(raw.len())];
    resource_fits(raw, slash) && local_fits(bare, at, LOCAL) && domain_fits(bare, at)
}

/// The bare JID of `raw`, if it is plain and already prepared.
pub(super) fn bare(raw: &[u8]) -> Option<&str> {
    let (slash, at) = delimiters(raw);
    let bare = &raw[..slash.unwrap_or(raw.len())];
    if !local_fits(bare, at, PREPARED_LOCAL) || !domain_fits(bare, at) {
        return None;
    }
    std::str::from_utf8(bare).ok()
}

/// Whether `local` is plain and already prepared.
pub(super) fn is_prepared_local(local: &str) -> bool {
    (1..=MAX_PART_LEN).contains(&local.len()) && all(local.as_bytes(), PREPARED_LOCAL)
}

/// Whether `resource` is plain, and therefore already prepared.
pub(super) fn is_resource(resource: &str) -> bool {
    (1..=MAX_PART_LEN).contains(&resource.len()) && all(resource.as_bytes(), RESOURCE)
}

/// The positions of the first `/`, and of the first `@` before it.
fn delimiters(raw: &[u8]) -> (Option<usize>, Option<usize>) {
    let mut at = None;
    for (index, byte) in raw.iter().enumerate() {
        match byte {
            b'/' => return (Some(index), at),
            b'@' if at.is_none() => at = Some(index),
            _ => {}
        }
    }
    (None, at)
}

fn all(bytes: &[u8], class: u8) -> bool {
    bytes
        .iter()
        .fold(class, |all, &byte| all & CLASS[byte as usize])
        != 0
}

fn resource_fits(raw: &[u8], slash: Option<usize>) -> bool {
    slash.is_none_or(|slash| {
        let resource = &raw[slash + 1..];
        (1..=MAX_PART_LEN).contains(&resource.len()) && all(resource, RESOURCE)
    })
}

fn local_fits(bare: &[u8], at: Option<usize>, class: u8) -> bool {
    at.is_none_or(|at| (1..=MAX_PART_LEN).contains(&at) && all(&bare[..at], class))
}

/// Labels of 1 to 63 octets, hyphens only within them, nothing in Punycode.
fn domain_fits(bare: &[u8], at: Option<usize>) -> bool {
    let domain = &bare[at.map_or(0, |at| at + 1)..];
    let mut previous = b'.';
    let mut class = DOMAIN;
    let mut is_open = false;
    for &byte in domain {
        class &= CLASS[byte as usize];
        // Two dots are an empty label, two hyphens may mark Punycode, and no label may begin or end
        // with a hyphen.
        is_open |= matches!(byte, b'.' | b'-') && matches!(previous, b'.' | b'-');
        previous = byte;
    }
    // If the whole name fits in 63 octets, so does every label.
    class != 0 && !is_open && !matches!(previous, b'.' | b'-') && domain.len() <= 63
}
