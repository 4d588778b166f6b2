use std::time::Duration;

use switchyard_listener::Timestamp;

/// A connection has one receiver if it has sent this much to it, and nothing to others for this long.
const EXCLUSIVE_BYTES: usize = 256 * 1024;
const EXCLUSIVE_TIME: Duration = Duration::from_secs(10);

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
    pub(super) fn is_exclusive(&self, receiver: usize, burst: usize) -> bool {
        self.receiver == Some(receiver)
            && self.bytes >= EXCLUSIVE_BYTES
            && (self.bytes >= burst
                || self
                    .switched_at
                    .is_none_or(|at| at.elapsed() >= EXCLUSIVE_TIME))
    }
}
