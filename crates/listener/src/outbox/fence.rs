//! Decides who is responsible for a resumable client's stanzas once it may have resumed: the node
//! for those that it has acknowledged, and the client for the rest (contract C5). An uplink fences
//! the stanzas that it has bounced from its own copies (contract U13).

use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

const FENCED: u64 = 1 << 63;

#[derive(Default)]
pub(super) struct Fence {
    /// The end of the last acknowledged epoch as an origin number, and the [`FENCED`] bit. They share
    /// a word, so that no acknowledgement can follow the fence.
    state: AtomicU64,
    /// Origin numbers that are fenced without that bit, in ascending order.
    ranges: OnceLock<Box<[Range<u64>]>>,
}

impl Fence {
    pub(super) fn set(&self) {
        self.state.fetch_or(FENCED, Ordering::AcqRel);
    }

    /// Only the first call has an effect.
    pub(super) fn set_ranges(&self, ranges: Box<[Range<u64>]>) {
        self.ranges.get_or_init(|| ranges);
    }

    /// Records that the numbers below `end` are acknowledged. False once the fence is set.
    pub(super) fn advance(&self, end: u64) -> bool {
        let advance = |state| (state & FENCED == 0).then_some(end & !FENCED);
        self.state
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, advance)
            .is_ok()
    }

    /// Whether `number` is in a fenced range, or the fence was set before it was acknowledged.
    pub(super) fn covers(&self, number: u64) -> bool {
        let state = self.state.load(Ordering::Acquire);
        state & FENCED != 0 && number >= state & !FENCED
            || self.ranges.get().is_some_and(|ranges| {
                let next = ranges.partition_point(|range| range.end <= number);
                ranges.get(next).is_some_and(|range| range.start <= number)
            })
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

    #[test]
    fn contract_u13_fenced_ranges_leave_the_numbers_around_them_alone() {
        let fence = Fence::default();
        fence.set_ranges([2..4, 4..5, 7..8].into());
        let covered = Vec::from_iter((0..10).filter(|number| fence.covers(*number)));
        assert_eq!(covered, [2, 3, 4, 7]);
    }
}
