//! Random numbers, and hash tables whose order a simulator's seed decides.

use std::fmt;
use std::hash::{BuildHasher, DefaultHasher, Hasher};

use super::simulator::simulator;

/// The standard map with [`RandomState`].
pub type HashMap<K, V> = std::collections::HashMap<K, V, RandomState>;

/// The standard set with [`RandomState`].
pub type HashSet<T> = std::collections::HashSet<T, RandomState>;

/// Fills `bytes` from the system's secure generator.
///
/// # Errors
///
/// When the generator is unavailable.
pub fn fill_random(bytes: &mut [u8]) -> Result<(), getrandom::Error> {
    let Some(simulator) = simulator() else {
        return getrandom::fill(bytes);
    };
    for chunk in bytes.chunks_mut(size_of::<u64>()) {
        chunk.copy_from_slice(&simulator.random().to_le_bytes()[..chunk.len()]);
    }
    Ok(())
}

/// A random number that needs no system call. Secrets must use [`fill_random`].
#[must_use]
pub fn random() -> u64 {
    RandomState::new().hash_one(0_u8)
}

/// The standard library's keyed hash function. In a simulation, the seed decides the key.
#[derive(Clone)]
pub struct RandomState(Key);

#[derive(Clone)]
enum Key {
    Real(std::hash::RandomState),
    Simulated(u64),
}

impl RandomState {
    /// Chooses a new key.
    #[inline]
    #[must_use]
    pub fn new() -> Self {
        Self(match simulator() {
            None => Key::Real(std::hash::RandomState::new()),
            Some(simulator) => Key::Simulated(simulator.random()),
        })
    }
}

impl Default for RandomState {
    #[inline]
    fn default() -> Self {
        Self::new()
    }
}

impl BuildHasher for RandomState {
    type Hasher = DefaultHasher;

    #[inline]
    fn build_hasher(&self) -> DefaultHasher {
        match &self.0 {
            Key::Real(state) => state.build_hasher(),
            Key::Simulated(seed) => seeded_hasher(*seed),
        }
    }
}

impl fmt::Debug for RandomState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RandomState").finish_non_exhaustive()
    }
}

#[cold]
fn seeded_hasher(seed: u64) -> DefaultHasher {
    let mut hasher = DefaultHasher::new();
    hasher.write_u64(seed);
    hasher
}
