use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// An outbox may hold one part in so many of what is left.
const PART: usize = 8;
/// However little is left, an outbox holds so much: a component that reads has no more waiting, and
/// is served as ever.
const LEAST: usize = 16 * 1024;
/// A delivery up to this size is taken however little is left: as much as one read from a socket
/// brings. A larger one has to fit into what is left.
const SMALL: usize = 64 * 1024;
/// An outbox tells the account of changes by so much, in bytes: most deliveries touch nothing that
/// other threads use.
const STEP: usize = 4 * 1024;

/// What waits in all outboxes of a node together, and how much that may be (contract G3).
///
/// The more there is, the less each outbox may hold: an eighth of what is left, within its own
/// limits. So any number of components that do not read share what there is, and whoever reads is
/// not held up by them. Switches with one memory for all ports do the same (A. K. Choudhury and E. L.
/// Hahne, "Dynamic queue length thresholds for shared-memory packet switches", 1998).
#[derive(Debug)]
pub struct OutboxAccount {
    most: usize,
    held: AtomicUsize,
}

/// The part of an account that one outbox has, or one stanza that has not arrived completely.
#[derive(Debug)]
pub(crate) struct Share {
    account: Arc<OutboxAccount>,
    /// What the account knows of.
    counted: usize,
}

// === impl OutboxAccount ===

impl OutboxAccount {
    /// The default budget: 256 MiB.
    pub const DEFAULT_BYTES: usize = 256 * 1024 * 1024;

    /// For outboxes that may hold `most` bytes together: so much from senders of their own node and
    /// in replies, and as much again from other nodes, which hear later that they should hold back.
    #[must_use]
    pub const fn new(most: usize) -> Self {
        Self {
            most,
            held: AtomicUsize::new(0),
        }
    }

    /// Bytes that wait for components, counted with what it may take to answer them. Exact to a few
    /// KiB for each outbox.
    #[must_use]
    pub fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// True when more than half of what there may be is there.
    pub(crate) fn is_strained(&self) -> bool {
        self.held() > self.most / 2
    }

    /// What may wait in one outbox now, counted as in [`Self::held`].
    pub(crate) fn part(&self) -> usize {
        self.part_of(self.most)
    }

    /// The same for what comes from other nodes.
    pub(super) fn part_for_peers(&self) -> usize {
        self.part_of(self.most.saturating_mul(2))
    }

    fn part_of(&self, most: usize) -> usize {
        (most.saturating_sub(self.held()) / PART).max(LEAST)
    }

    /// True when as much is there as there may be.
    pub(crate) fn is_full(&self) -> bool {
        self.held() >= self.most
    }

    /// Whether a delivery of so many bytes fits into what is left.
    pub(super) fn fits(&self, bytes: usize) -> bool {
        bytes <= SMALL || bytes <= self.most.saturating_sub(self.held())
    }
}

impl Default for OutboxAccount {
    /// 256 MiB.
    fn default() -> Self {
        Self::new(Self::DEFAULT_BYTES)
    }
}

// === impl Share ===

impl Share {
    pub(crate) const fn new(account: Arc<OutboxAccount>) -> Self {
        Self {
            account,
            counted: 0,
        }
    }

    /// It is so many bytes now.
    pub(crate) fn set(&mut self, bytes: usize) {
        let held = &self.account.held;
        match bytes.checked_sub(self.counted) {
            Some(more) if more >= STEP => held.fetch_add(more, Ordering::Relaxed),
            None if bytes == 0 || self.counted - bytes >= STEP => {
                held.fetch_sub(self.counted - bytes, Ordering::Relaxed)
            }
            _ => return,
        };
        self.counted = bytes;
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set(0);
    }
}
