//! Makes one chosen write, sync or rename of a test's thread fail.

use std::cell::RefCell;
use std::io;
use std::ops::Range;

thread_local! {
    /// The number of steps so far, and the numbers of those that fail.
    static STEPS: RefCell<(usize, Range<usize>)> = const { RefCell::new((0, 0..0)) };
}

/// Counts from zero again, and makes the steps in `failing` fail. Returns the previous count.
pub(super) fn fail(failing: Range<usize>) -> usize {
    STEPS.replace((0, failing)).0
}

pub(super) fn before_write() -> io::Result<()> {
    STEPS.with_borrow_mut(|(count, failing)| {
        *count += 1;
        match failing.contains(&(*count - 1)) {
            true => Err(io::Error::other("the test has failed this step")),
            false => Ok(()),
        }
    })
}
