use std::time::Duration;

use switchyard_listener::Timestamp;

/// A connection has one receiver if it has sent this much to it, and nothing to others for this long.
const EXCLUSIVE_BYTES: usize = 256 * 1024;
const EXCLUSIVE_TIME: Duration = Duration::from_secs(10);
/// The same when there is no room to queue that much. Under a full budget, this much already fills an outbox.
const SINGLE_BYTES: usize = 1024;

/// Where a connection has been writing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Traffic {
    Mixed,
    /// To one receiver, but not much yet.
    Single,
    Exclusive,
}

/// Tracks whether blocking a connection would delay stanzas for other receivers (contract D4).
#[derive(Debug, Default)]
pub(super) struct Focus {
    receiver: Option<usize>,
    /// Bytes sent to `receiver` since `switched_at`.
    bytes: usize,
    switched_at: Option<Timestamp>,
}

impl Focus {
    pub(super) fn note(&mut self, receiver: usize, bytes: usize, now: Timestamp) {
        if self
            .receiver
            .replace(receiver)
            .is_some_and(|former| former != receiver)
        {
            (self.bytes, self.switched_at) = (0, Some(now));
        }
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// Whether the connection writes only to `receiver`. After a recent switch that takes a `burst` of bytes.
    pub(super) fn traffic(&self, receiver: usize, burst: usize) -> Traffic {
        let has_switched = || {
            self.switched_at
                .is_some_and(|at| at.elapsed() < EXCLUSIVE_TIME)
        };
        match self.bytes {
            _ if self.receiver != Some(receiver) => Traffic::Mixed,
            bytes if bytes >= burst.max(EXCLUSIVE_BYTES) => Traffic::Exclusive,
            bytes if bytes < SINGLE_BYTES || has_switched() => Traffic::Mixed,
            ..EXCLUSIVE_BYTES => Traffic::Single,
            _ => Traffic::Exclusive,
        }
    }
}
