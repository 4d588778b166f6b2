//! Keeps the notices of a domain's lost joins while a failing uplink can have lost them
//! (contract J3).
//!
//! The end of a join reaches the other nodes on a different path than its notice reaches the server.
//! So every node keeps the notice for a while, and the next holder repeats it after a gap. It is
//! also saved with the record, because a crash of all nodes is such a gap.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::presence::Occupant;

/// An uplink that has lost a stanza is listed as down within this time (contract U7).
const CONFIRMATION_TIME: Duration = Duration::from_secs(40);
const MAX_NOTICES_BYTES: usize = 1024 * 1024;

#[derive(Default)]
pub(super) struct RecentNotices {
    /// Each with its expiry, the oldest first.
    notices: VecDeque<(Instant, Arc<Occupant>, Bytes)>,
    bytes: usize,
}

impl RecentNotices {
    pub(super) fn add(
        &mut self,
        occupant: &Arc<Occupant>,
        notice: impl FnOnce() -> Bytes,
        now: Instant,
    ) {
        if self.bytes < MAX_NOTICES_BYTES {
            let notice = notice();
            self.bytes += notice.len();
            self.notices
                .push_back((now + CONFIRMATION_TIME, Arc::clone(occupant), notice));
        }
    }

    /// Call it only while the uplink is known to be open.
    pub(super) fn expire(&mut self, now: Instant) {
        while let Some((.., notice)) = self.notices.pop_front_if(|(at, ..)| *at <= now) {
            self.bytes -= notice.len();
        }
    }

    pub(super) fn next_expiry(&self) -> Option<Instant> {
        self.notices.front().map(|(at, ..)| *at)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Bytes> {
        self.notices.iter().map(|(.., notice)| notice)
    }

    pub(super) fn take(&mut self) -> impl Iterator<Item = (Arc<Occupant>, Bytes)> + use<> {
        let notices = std::mem::take(self).notices.into_iter();
        notices.map(|(_, occupant, notice)| (occupant, notice))
    }
}
