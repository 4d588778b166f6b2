//! A concurrent hash map whose order in a simulation depends only on the seed.

use std::hash::Hash;
use std::ops::Deref;

use dashmap::DashMap;
use switchyard_listener::system::{RandomState, simulator};

/// The default number of shards depends on the number of CPUs.
const SIMULATED_SHARDS: usize = 8;

#[derive(Debug)]
pub(crate) struct ShardedMap<K: Eq + Hash, V>(DashMap<K, V, RandomState>);

impl<K: Eq + Hash, V> Default for ShardedMap<K, V> {
    fn default() -> Self {
        Self(match simulator() {
            Some(_) => DashMap::with_hasher_and_shard_amount(RandomState::new(), SIMULATED_SHARDS),
            None => DashMap::default(),
        })
    }
}

impl<K: Eq + Hash, V> Deref for ShardedMap<K, V> {
    type Target = DashMap<K, V, RandomState>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}
