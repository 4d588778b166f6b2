//! Decides who is responsible for a resumable client's stanzas once it may have resumed: the node
//! for those that it has acknowledged, and the client for the rest (contract C5).

use std::sync::atomic::{AtomicU64, Ordering};

const FENCED: u64 = 1 << 63;

/// The end of the last acknowledged epoch as an origin number, and the [`FENCED`] bit. They share a
/// word, so that no acknowledgement can follow the fence.
#[derive(Default)]
pub(super) struct Fence(AtomicU64);

impl Fence {
    pub(super) fn set(&self) {
        self.0.fetch_or(FENCED, Ordering::AcqRel);
    }

    /// Records that the numbers below `end` are acknowledged. False once the fence is set.
    pub(super) fn advance(&self, end: u64) -> bool {
        let advance = |state| (state & FENCED == 0).then_some(end & !FENCED);
        self.0
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, advance)
            .is_ok()
    }

    /// Whether the fence was set before `number` was acknowledged.
    pub(super) fn covers(&self, number: u64) -> bool {
        let state = self.0.load(Ordering::Acquire);
        state & FENCED != 0 && number >= state & !FENCED
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_c5_a_fence_covers_exactly_the_unacknowledged_epochs() {
        let fence = Fence::default();
        let covered = || [9, 10, 20].map(|number| fence.covers(number));
        assert!(fence.advance(10));
        assert_eq!(covered(), [false; 3]);
        for _ in 0..2 {
            fence.set();
            assert!(!fence.advance(u64::MAX));
            assert_eq!(covered(), [false, true, true]);
        }
    }
}
