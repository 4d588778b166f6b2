//! Decides which fingerprint key a node uses. No I/O.
//!
//! The key exists only in the memory of running nodes. Each starting node proposes one, ranked by
//! the log index, and the lowest rank wins. The key therefore lasts while any node runs. One that
//! is derived from the cluster secret also outlasts a restart of all.

use super::fingerprints::FingerprintKey;
use crate::pb::peer as pb;

#[derive(Debug, Default)]
pub(super) struct SharedKey {
    pub(super) key: FingerprintKey,
    /// `None` until this node has proposed or received a key.
    rank: Option<i64>,
    /// The key that the cluster secret yields.
    derived: Option<FingerprintKey>,
}

impl SharedKey {
    /// Follows a new cluster secret, because the old one may be known to others.
    pub(super) fn configure(&mut self, derived: Option<FingerprintKey>) {
        if std::mem::replace(&mut self.derived, derived) != derived {
            self.prefer_derived();
        }
    }

    /// Makes the cluster use the key of this node's cluster secret, if it has one.
    pub(super) fn prefer_derived(&mut self) {
        if let Some(derived) = self.derived.filter(|derived| *derived != self.key) {
            self.key = derived;
            self.rank = self.rank.map(|rank| rank.saturating_sub(1));
        }
    }

    pub(super) fn propose(&mut self, revision: u64, random: FingerprintKey) {
        let rank = i64::try_from(revision).unwrap_or(i64::MAX);
        self.adopt(rank, self.derived.unwrap_or(random));
    }

    /// True if this node has adopted the key of a peer.
    pub(super) fn receive(&mut self, offer: Option<pb::FingerprintKey>) -> bool {
        let offer = offer.and_then(|it| Some((it.rank, FingerprintKey(it.key.try_into().ok()?))));
        offer.is_some_and(|(rank, key)| self.adopt(rank, key))
    }

    fn adopt(&mut self, rank: i64, key: FingerprintKey) -> bool {
        let wins = self.rank.is_none_or(|own| (rank, key) < (own, self.key));
        if wins {
            (self.rank, self.key) = (Some(rank), key);
        }
        wins
    }

    pub(super) fn message(&self) -> Option<pb::FingerprintKey> {
        let key = self.key.0.to_vec();
        self.rank.map(|rank| pb::FingerprintKey { rank, key })
    }
}
