//! What crosses a connection's line, including the parts of stanzas. It tells a slow line from a
//! silent peer.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

#[derive(Debug, Default)]
pub(crate) struct LineProgress {
    read: AtomicU64,
    tls_input: OnceLock<Arc<AtomicU64>>,
    is_within_element: AtomicBool,
    acknowledged: AtomicU64,
    reported: AtomicU64,
}

impl LineProgress {
    pub(crate) fn count_read(&self, bytes: usize) {
        self.read.fetch_add(bytes as u64, Relaxed);
    }

    /// Also counts the bytes of incomplete TLS records.
    pub(crate) fn count_tls_input(&self, count: &Arc<AtomicU64>) {
        self.tls_input.get_or_init(|| Arc::clone(count));
    }

    /// A number that grows whenever input arrives.
    pub(crate) fn input(&self) -> u64 {
        self.read.load(Relaxed) + self.tls_input.get().map_or(0, |it| it.load(Relaxed))
    }

    /// Records whether the reader waits for the rest of an element.
    pub(crate) fn set_within_element(&self, is_within: bool) {
        self.is_within_element.store(is_within, Relaxed);
    }

    pub(crate) fn is_within_element(&self) -> bool {
        self.is_within_element.load(Relaxed)
    }

    /// The peer's TCP has acknowledged the first `bytes` of the output.
    pub(crate) fn set_acknowledged(&self, bytes: u64) {
        self.acknowledged.fetch_max(bytes, Relaxed);
    }

    /// The peer itself says that it has received the first `bytes`.
    pub(crate) fn set_reported(&self, bytes: u64) {
        self.reported.fetch_max(bytes, Relaxed);
    }

    /// How much of the output has reached the peer. Its own report comes first, because a proxy
    /// acknowledges what it has only buffered.
    pub(crate) fn delivered(&self) -> u64 {
        match self.reported.load(Relaxed) {
            0 => self.acknowledged.load(Relaxed),
            reported => reported,
        }
    }
}
