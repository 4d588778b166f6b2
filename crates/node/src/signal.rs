//! Change notification without a payload.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

/// A change counter that is cheap to read and can be awaited.
#[derive(Debug, Default)]
pub(crate) struct Signal {
    count: AtomicU64,
    changed: Notify,
}

impl Signal {
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Acquire)
    }

    pub(crate) fn raise(&self) {
        self.count.fetch_add(1, Ordering::Release);
        self.changed.notify_waiters();
    }

    /// Waits until the count differs from `seen`.
    pub(crate) async fn changed(&self, seen: u64) {
        let changed = self.changed.notified();
        if self.count() == seen {
            changed.await;
        }
    }
}
