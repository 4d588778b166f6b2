//! The drain state of this node, which operators change.

use std::mem::replace;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_stream::wrappers::WatchStream;
use tonic::Status;

use crate::pb::peer as pb;
use crate::timers::UNDRAIN_TIMEOUT;

/// Whether an operator has taken this node out of service. The registry receives the request, and
/// the application closes and opens the ports.
#[derive(Debug, Clone, Default)]
pub struct Drain(Arc<watch::Sender<Phase>>);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    InService,
    Drained,
    /// An undrain was requested, and the ports are not open yet.
    Undraining,
    /// An undrain failed for this reason, so the node stays drained.
    Failed(String),
}

impl Drain {
    /// True while the node refuses components.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        *self.0.borrow() != Phase::InService
    }

    /// Yields whenever [`Self::is_drained`] may have changed.
    pub fn changes(&self) -> impl Stream<Item = ()> + Unpin + use<> {
        WatchStream::from_changes(self.0.subscribe()).map(drop)
    }

    /// Waits until [`Self::is_drained`].
    pub async fn until_drained(&self) {
        self.until(|phase| *phase != Phase::InService).await;
    }

    /// Waits for an undrain request, then calls `open`. If that fails, the operator gets the error
    /// and the node stays drained.
    pub async fn serve_undrain(&self, open: impl FnOnce() -> Result<(), String>) {
        self.until(|phase| *phase == Phase::Undraining).await;
        let next = match open() {
            Ok(()) => {
                tracing::info!(
                    event = "undrained",
                    "Undrained by an operator: accepting components again"
                );
                Phase::InService
            }
            Err(reason) => Phase::Failed(reason),
        };
        self.0.send_modify(|phase| {
            // A drain that arrived meanwhile takes precedence.
            if *phase == Phase::Undraining {
                *phase = next;
            }
        });
    }

    /// Takes the node out of service. `remaining` is the number of connected components.
    pub(crate) fn drain(&self, remaining: usize) -> pb::DrainResponse {
        let mut before = Phase::Drained;
        self.0.send_if_modified(|phase| {
            before = replace(phase, Phase::Drained);
            before != Phase::Drained
        });
        let was_drained = before != Phase::InService;
        if !was_drained {
            tracing::info!(
                event = "drained",
                remaining,
                "Drained by an operator: refusing components until undrained or restarted"
            );
        }
        pb::DrainResponse {
            remaining: remaining as u64,
            was_drained,
        }
    }

    /// Puts the node back into service, and waits for the outcome.
    pub(crate) async fn undrain(&self) -> Result<pb::UndrainResponse, Status> {
        let was_drained = self.0.send_if_modified(|phase| {
            let is_drained = *phase != Phase::InService;
            if is_drained {
                *phase = Phase::Undraining;
            }
            is_drained
        });
        let _ = timeout(
            UNDRAIN_TIMEOUT,
            self.until(|phase| *phase != Phase::Undraining),
        )
        .await;
        Err(Status::aborted(match &*self.0.borrow() {
            Phase::InService => return Ok(pb::UndrainResponse { was_drained }),
            Phase::Failed(reason) => reason,
            Phase::Drained => "a drain is in progress",
            Phase::Undraining => {
                "the node is stopping, or its previous connections are still closing"
            }
        }))
    }

    async fn until(&self, is_reached: impl FnMut(&Phase) -> bool) {
        // Cannot fail: `self` holds the sender.
        let _ = self.0.subscribe().wait_for(is_reached).await;
    }
}
