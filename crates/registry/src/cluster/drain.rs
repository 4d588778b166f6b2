use std::mem::replace;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_stream::wrappers::WatchStream;
use tonic::Status;

use crate::pb::peer as pb;

/// Whether an operator has taken this node out of service. The registry hears what he wants; the program closes and
/// opens the ports.
#[derive(Debug, Clone, Default)]
pub struct Drain(Arc<watch::Sender<Phase>>);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    InService,
    Drained,
    /// It is wanted back, and its ports are not open yet.
    Undraining,
    /// It was wanted back, and stays drained for this reason.
    Failed(String),
}

/// Longest wait for the ports. The connections of before have to end first.
const UNDRAIN_TIMEOUT: Duration = Duration::from_secs(25);

impl Drain {
    /// True while the node takes no components.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        *self.0.borrow() != Phase::InService
    }

    /// An item each time that [`Self::is_drained`] may have changed.
    pub fn changes(&self) -> impl Stream<Item = ()> + Unpin + use<> {
        WatchStream::from_changes(self.0.subscribe()).map(drop)
    }

    /// Ready when [`Self::is_drained`].
    pub async fn until_drained(&self) {
        self.until(|phase| *phase != Phase::InService).await;
    }

    /// Waits until an operator wants the node back, and has `open` see to that. If it fails, the operator is told why,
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
            // A drain that came meanwhile holds.
            if *phase == Phase::Undraining {
                *phase = next;
            }
        });
    }

    /// Takes the node out of service, to which `remaining` components are connected.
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

    /// Puts the node back into service, and waits until it is.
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
        // Cannot fail: the sender is held here.
        let _ = self.0.subscribe().wait_for(is_reached).await;
    }
}
