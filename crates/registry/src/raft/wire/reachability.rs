//! The record of which peers respond.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use tokio::time::Instant;

/// Tracks which peers fail to respond and why, so that each outage is logged once and not on every
/// attempt.
#[derive(Debug, Default)]
pub(crate) struct Reachability {
    unreachable: Mutex<BTreeMap<u64, String>>,
    /// Peers to which this leader currently sends no `AppendEntries`.
    suppressed: Mutex<BTreeSet<u64>>,
    /// When each peer last responded.
    last_responses: Mutex<BTreeMap<u64, Instant>>,
}

/// Ends the suppression when dropped; see [`Reachability::suppress_appends`].
pub(crate) struct SuppressGuard<'a>(&'a Reachability);

impl Drop for SuppressGuard<'_> {
    fn drop(&mut self) {
        self.0.suppressed.lock().clear();
    }
}

impl Reachability {
    /// Withholds log entries and heartbeats from exactly these peers until the guard is dropped.
    pub(crate) fn suppress_appends(&self, peers: BTreeSet<u64>) -> SuppressGuard<'_> {
        *self.suppressed.lock() = peers;
        SuppressGuard(self)
    }

    pub(super) fn is_suppressed(&self, id: u64) -> bool {
        self.suppressed.lock().contains(&id)
    }

    pub(crate) fn last_response(&self, id: u64) -> Option<Instant> {
        self.last_responses.lock().get(&id).copied()
    }

    /// Records that the peer is alive, whether or not it accepts entries.
    pub(crate) fn heard(&self, id: u64) {
        self.last_responses.lock().insert(id, Instant::now());
    }

    pub(crate) fn reached(&self, id: u64, peer: &str) {
        self.heard(id);
        if self.unreachable.lock().remove(&id).is_some() {
            tracing::info!(
                event = "peer_reachable",
                id,
                peer,
                "Peer is reachable again"
            );
        }
    }

    /// Why the last request to the peer failed. Empty if it succeeded or there was none.
    pub(crate) fn problem(&self, id: u64) -> String {
        self.unreachable
            .lock()
            .get(&id)
            .cloned()
            .unwrap_or_default()
    }

    /// Whether the last request to the peer failed.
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
