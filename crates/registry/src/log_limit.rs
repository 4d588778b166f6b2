//! Rate limiting for log messages.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Limits a log message that remote clients can trigger to one per interval.
#[derive(Debug, Default)]
pub(crate) struct LogLimit {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    last: Option<Instant>,
    suppressed: u64,
}

const INTERVAL: Duration = Duration::from_secs(10);

impl LogLimit {
    /// Returns the number of messages suppressed since the last one, or `None` to suppress this
    /// one.
    pub(crate) fn admit(&self) -> Option<u64> {
        let mut state = self.state.lock();
        if state.last.is_some_and(|last| last.elapsed() < INTERVAL) {
            state.suppressed += 1;
            return None;
        }
        state.last = Some(Instant::now());
        Some(std::mem::take(&mut state.suppressed))
    }
}
