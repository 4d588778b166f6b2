//! A command's lease on the local clock. It counts from when the node sent it, so that network
//! delay does not extend it.

use std::time::Duration;

use tokio::time::Instant;

/// The two clocks may differ in speed by one part in this many.
const DRIFT: u32 = 1000;

/// The node's permission to run the command. The supervisor enforces it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::connector) enum CommandLease {
    Unlimited,
    /// Another copy may start at this time.
    Until(Instant),
}

/// The latest timestamp of the node, and its time on this machine's clock.
#[derive(Debug, Default)]
pub(super) struct NodeClock(Option<(Duration, Instant)>);

impl NodeClock {
    /// Estimates when an element with the timestamp `at`, received `now`, was sent. The estimate is
    /// late by the smallest delay so far.
    pub(super) fn sent(&mut self, at: Duration, now: Instant) -> Instant {
        let predicted = self.0.and_then(|(earlier, sent)| {
            let elapsed = at.saturating_sub(earlier);
            sent.checked_add(elapsed.saturating_add(elapsed / DRIFT))
        });
        let sent = predicted.map_or(now, |it| it.min(now));
        self.0 = Some((at, sent));
        sent
    }
}
