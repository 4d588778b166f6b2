//! Estimates when a node sent an element, so that a delay on the way does not extend a lease.

use std::time::Duration;

use tokio::time::Instant;

/// The two clocks may differ in speed by one part in this many.
const DRIFT: u32 = 1000;

/// The node's permission to run the command.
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
    /// When the element with the timestamp `at`, which has arrived `now`, was sent. The estimate is late by the smallest
    /// delay so far.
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
