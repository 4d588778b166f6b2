use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use tokio::time::Instant;

/// Which peers do not answer and why, so that the log says so once for each time and not for each
/// try.
#[derive(Debug, Default)]
pub(crate) struct Reachability {
    unreachable: Mutex<BTreeMap<u64, String>>,
    /// Those that hear nothing of this node as their leader.
    hushed: Mutex<BTreeSet<u64>>,
    /// When each peer last responded.
    heard: Mutex<BTreeMap<u64, Instant>>,
}

/// Some peers hear nothing of this node as their leader; see [`Reachability::hush`].
pub(crate) struct Hush<'a>(&'a Reachability);

impl Drop for Hush<'_> {
    fn drop(&mut self) {
        self.0.hushed.lock().clear();
    }
}

impl Reachability {
    /// Sends these peers, and no others, no entries of the log and no heartbeats while the guard lives.
    pub(crate) fn hush(&self, peers: BTreeSet<u64>) -> Hush<'_> {
        *self.hushed.lock() = peers;
        Hush(self)
    }

    pub(super) fn is_hushed(&self, id: u64) -> bool {
        self.hushed.lock().contains(&id)
    }

    pub(crate) fn last_heard(&self, id: u64) -> Option<Instant> {
        self.heard.lock().get(&id).copied()
    }

    pub(crate) fn reached(&self, id: u64, peer: &str) {
        self.heard.lock().insert(id, Instant::now());
        if self.unreachable.lock().remove(&id).is_some() {
            tracing::info!(
                event = "peer_reachable",
                id,
                peer,
                "Peer is reachable again"
            );
        }
    }

    /// Why the peer does not answer; empty: it does, or nothing was asked of it.
    pub(crate) fn problem(&self, id: u64) -> String {
        self.unreachable
            .lock()
            .get(&id)
            .cloned()
            .unwrap_or_default()
    }

    /// True if the last that was asked of the peer failed.
    pub(crate) fn is_unreachable(&self, id: u64) -> bool {
        self.unreachable.lock().contains_key(&id)
    }

    pub(crate) fn failed(&self, id: u64, peer: &str, reason: &str) {
        let known = self.unreachable.lock().insert(id, reason.to_owned());
        if known.as_deref() != Some(reason) {
            tracing::warn!(
                event = "peer_unreachable",
                id,
                peer,
                reason,
                "Peer is unreachable"
            );
        }
    }
}
