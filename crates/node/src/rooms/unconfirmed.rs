//! Keeps the removals of a domain's lost joins while a failing uplink can have swallowed them
//! (contract J3).
//!
//! The end of a join reaches the other nodes on a different path than its notice reaches the server.
//! So every node keeps the notice for a while, and the next holder repeats it after a gap.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::presence::Occupant;

/// An uplink that has swallowed a stanza is listed as down within this time (contract U7).
const CONFIRMATION_TIME: Duration = Duration::from_secs(40);
const MAX_REMOVALS_BYTES: usize = 1024 * 1024;

#[derive(Default)]
pub(super) struct UnconfirmedRemovals {
    /// Each with its expiry, the oldest first.
    removals: VecDeque<(Instant, Arc<Occupant>, Bytes)>,
    bytes: usize,
}

impl UnconfirmedRemovals {
    pub(super) fn add(
        &mut self,
        occupant: &Arc<Occupant>,
        removal: impl FnOnce() -> Bytes,
        now: Instant,
    ) {
        if self.bytes < MAX_REMOVALS_BYTES {
            let removal = removal();
            self.bytes += removal.len();
            self.removals
                .push_back((now + CONFIRMATION_TIME, Arc::clone(occupant), removal));
        }
    }

    /// Call it only while the uplink is known to be open.
    pub(super) fn expire(&mut self, now: Instant) {
        while let Some((.., removal)) = self.removals.pop_front_if(|(at, ..)| *at <= now) {
            self.bytes -= removal.len();
        }
    }

    pub(super) fn next_expiry(&self) -> Option<Instant> {
        self.removals.front().map(|(at, ..)| *at)
    }

    pub(super) fn take(&mut self) -> impl Iterator<Item = (Arc<Occupant>, Bytes)> + use<> {
        let removals = std::mem::take(self).removals.into_iter();
        removals.map(|(_, occupant, removal)| (occupant, removal))
    }
}
