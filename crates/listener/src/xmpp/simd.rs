//! Tests on sixteen bytes at once, with the SIMD instructions of every x86-64 and arm64 CPU.

use std::ops::BitOr;

use wide::i8x16;

/// Sixteen bytes of input.
#[derive(Clone, Copy)]
pub(super) struct Lanes(i8x16);

/// The lanes that passed a test.
#[derive(Clone, Copy)]
pub(super) struct Matches(i8x16);

impl Lanes {
    pub(super) const LEN: usize = 16;

    /// The bytes from `at` on, if there are enough.
    #[inline(always)]
    pub(super) fn load(bytes: &[u8], at: usize) -> Option<Self> {
        let chunk: &[u8; Self::LEN] = bytes.get(at..)?.first_chunk()?;
        Some(Self(wide::bytemuck::cast(*chunk)))
    }

    /// Fewer than sixteen bytes, followed by zeros.
    #[cold]
    fn padded(bytes: &[u8]) -> Self {
        let mut chunk = [0; Self::LEN];
        let len = bytes.len().min(Self::LEN);
        chunk[..len].copy_from_slice(&bytes[..len]);
        Self(wide::bytemuck::cast(chunk))
    }

    #[inline(always)]
    pub(super) fn equal(self, byte: u8) -> Matches {
        Matches(self.0.simd_eq(splat(byte)))
    }

    /// Matches the bytes in `first..=last`, a range of fewer than 256 values.
    #[inline(always)]
    pub(super) fn within(self, first: u8, last: u8) -> Matches {
        // The comparison is signed, so the range is moved to start at -128.
        let moved = self.0 + splat(0x80_u8.wrapping_sub(first));
        Matches(moved.simd_lt(splat(0x81_u8.wrapping_add(last - first))))
    }

    /// Control characters and, unless `ALL_UTF8`, bytes beyond ASCII.
    #[inline(always)]
    pub(super) fn unprintable<const ALL_UTF8: bool>(self) -> Matches {
        match ALL_UTF8 {
            true => self.within(0, 0x1F),
            false => Matches(self.0.simd_lt(splat(b' '))),
        }
    }
}

impl Matches {
    /// One bit for each lane, the first one lowest.
    #[inline(always)]
    pub(super) fn bits(self) -> u32 {
        self.0.to_bitmask()
    }
}

impl BitOr for Matches {
    type Output = Self;

    #[inline(always)]
    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// Finds UTF-8 sequences of two and three bytes, with one bit for each byte of the input.
#[derive(Default)]
pub(super) struct Sequences {
    twos: u64,
    threes: u64,
    continuations: u64,
}

impl Sequences {
    /// Adds the bytes at offset `at`. `twos` and `threes` select first bytes, within C2..DF and
    /// E1..EC: after those, all continuation bytes are valid.
    #[inline(always)]
    pub(super) fn add(&mut self, lanes: Lanes, at: usize, twos: Matches, threes: Matches) {
        self.twos |= u64::from(twos.bits()) << at;
        self.threes |= u64::from(threes.bits()) << at;
        self.continuations |= u64::from(lanes.within(0x80, 0xBF).bits()) << at;
    }

    /// The bytes of the complete sequences.
    #[inline(always)]
    pub(super) const fn complete(&self) -> u64 {
        let twos = self.twos & self.continuations >> 1;
        let threes = self.threes & self.continuations >> 1 & self.continuations >> 2;
        twos | twos << 1 | threes | threes << 1 | threes << 2
    }
}

/// The first position from `at` on whose byte `stops` the search, or the end. `stops` must match a
/// zero byte.
#[inline(always)]
pub(super) fn find(bytes: &[u8], mut at: usize, stops: impl Fn(Lanes) -> Matches) -> usize {
    while let Some(lanes) = Lanes::load(bytes, at) {
        let found = stops(lanes).bits();
        if found != 0 {
            return at + found.trailing_zeros() as usize;
        }
        at += Lanes::LEN;
    }
    // The last load overlaps bytes that are before `at`.
    let last = bytes.len().saturating_sub(Lanes::LEN);
    let lanes = Lanes::load(bytes, last).unwrap_or_else(|| Lanes::padded(bytes));
    let found = stops(lanes).bits() | 1 << Lanes::LEN;
    at + (found >> (at - last).min(Lanes::LEN)).trailing_zeros() as usize
}

/// `one == other`, without a call for the usual length of an address.
#[inline(always)]
pub(super) fn are_equal(one: &[u8], other: &[u8]) -> bool {
    let is_equal_at = |at| {
        let chunks = [one, other].map(|it| it.get(at..).and_then(<[u8]>::first_chunk::<16>));
        chunks[0] == chunks[1]
    };
    match one.len() {
        len if len != other.len() => false,
        len @ 16..=48 => is_equal_at(0) & is_equal_at(len / 2 - 8) & is_equal_at(len - 16),
        _ => one == other,
    }
}

#[inline(always)]
const fn splat(byte: u8) -> i8x16 {
    i8x16::splat(byte.cast_signed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_test_matches_exactly_its_bytes_in_each_lane() {
        for byte in 0..=u8::MAX {
            for lane in 0..Lanes::LEN {
                let mut bytes = [b'!'; Lanes::LEN];
                bytes[lane] = byte;
                let lanes = Lanes::load(&bytes, 0).unwrap();
                for (found, expected) in [
                    (lanes.equal(b'<'), byte == b'<'),
                    (lanes.within(b'a', b'z'), byte.is_ascii_lowercase()),
                    (lanes.unprintable::<true>(), byte < b' '),
                    (lanes.unprintable::<false>(), !(0x20..0x80).contains(&byte)),
                ] {
                    assert_eq!(found.bits(), u32::from(expected) << lane, "{byte}");
                }
            }
        }
    }

    #[test]
    fn any_difference_is_found() {
        for len in 0..70 {
            let same = vec![b'a'; len];
            assert!(are_equal(&same, &same) && !are_equal(&same, &vec![b'a'; len + 1]));
            for at in 0..len {
                let mut other = same.clone();
                other[at] = b'b';
                assert!(!are_equal(&same, &other), "{at} of {len}");
            }
        }
    }

    #[test]
    fn a_search_ends_at_the_first_match_or_at_the_end() {
        let stops = |lanes: Lanes| lanes.unprintable::<false>();
        for len in 0..50 {
            for start in 0..=len {
                for stop in start..=len {
                    let mut bytes = vec![b'a'; len];
                    bytes[..start].fill(b'\n');
                    bytes[stop..].fill(b'\n');
                    assert_eq!(find(&bytes, start, stops), stop);
                }
            }
        }
    }
}
