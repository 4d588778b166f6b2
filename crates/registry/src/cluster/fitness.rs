//! Whether this node can do its work (contract R8).

use futures::{Stream, StreamExt};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;

/// What the registry and the application tell each other about faults of this node. Clones share
/// the state.
#[derive(Debug, Clone, Default)]
pub struct Fitness(watch::Sender<State>);

/// A lasting fault of this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeFault {
    /// The name of the readiness condition that it fails.
    pub condition: &'static str,
    /// The cause and the remedy, for operators.
    pub reason: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct State {
    fault: Option<NodeFault>,
    is_withdrawn: bool,
    is_left_behind: bool,
}

impl Fitness {
    /// The fault that the application has reported.
    #[must_use]
    pub fn fault(&self) -> Option<NodeFault> {
        self.0.borrow().fault.clone()
    }

    /// Sets the fault that the cluster status shows.
    pub fn set_fault(&self, fault: Option<NodeFault>) {
        self.update(|state| state.fault = fault);
    }

    /// While this is set, the node lets its lease expire and does not rejoin.
    pub fn set_withdrawn(&self, is_withdrawn: bool) {
        self.update(|state| state.is_withdrawn = is_withdrawn);
    }

    /// See [`Self::set_withdrawn`].
    #[must_use]
    pub fn is_withdrawn(&self) -> bool {
        self.0.borrow().is_withdrawn
    }

    /// Whether the cluster has a quorum, but its log has not reached this node for a whole lease.
    #[must_use]
    pub fn is_left_behind(&self) -> bool {
        self.0.borrow().is_left_behind
    }

    /// Yields after each change.
    pub fn changes(&self) -> impl Stream<Item = ()> + Unpin + use<> {
        WatchStream::from_changes(self.0.subscribe()).map(drop)
    }

    pub(crate) fn set_left_behind(&self, is_left_behind: bool) {
        self.update(|state| state.is_left_behind = is_left_behind);
    }

    pub(crate) async fn until_returned(&self) {
        // Cannot fail: `self` holds the sender.
        let _ = self
            .0
            .subscribe()
            .wait_for(|state| !state.is_withdrawn)
            .await;
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        self.0.send_if_modified(|state| {
            let before = state.clone();
            change(state);
            *state != before
        });
    }
}
