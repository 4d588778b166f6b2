//! Hashes that every node computes alike, whatever its build. Changing one moves traffic during an upgrade.

use std::hash::Hasher;

use fnv::FnvHasher;

pub(super) fn hash(parts: &[&[u8]]) -> u64 {
    let mut hasher = FnvHasher::default();
    parts.iter().for_each(|part| hasher.write(part));
    mix(hasher.finish())
}

/// The finaliser of MurmurHash3. It spreads a difference in any bit over all bits.
pub(super) const fn mix(mut hash: u64) -> u64 {
    hash ^= hash >> 33;
    hash = hash.wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash ^= hash >> 33;
    hash = hash.wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    hash ^ (hash >> 33)
}
