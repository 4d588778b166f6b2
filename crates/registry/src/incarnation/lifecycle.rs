//! Begins and ends this node's incarnations, by committing `NodeJoined` and `NodeLeft`.

use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::cluster::{Core, SubmitError, find_leader};
use crate::joining::{JoinError, JoinRequester, until_vote_unneeded};
use crate::progress::Progress;
use crate::table::{CommandBatch, NodeRecord, TableCommand};
use crate::{ClusterVersion, Incarnation};

/// The state of this node's current incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct IncarnationState {
    /// `None` before joining, and between the end of one incarnation and the next.
    pub(crate) incarnation: Option<Incarnation>,
    /// The components that were connected when the incarnation began are in the table.
    pub(crate) settled: bool,
}

/// Begins and ends this node's incarnations.
#[derive(Clone)]
pub(crate) struct Lifecycle {
    core: Core,
    state: watch::Sender<IncarnationState>,
    /// Cancelled when the node leaves, after which no incarnation begins.
    leaving: CancellationToken,
}

/// Limit for one attempt to join, after which progress is logged.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// Refusals that are retried before one counts as final.
const MAX_REFUSALS: u32 = 10;
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// What the table shows after a `NodeJoined` was committed.
#[derive(Debug, PartialEq, Eq)]
enum AnnouncementOutcome {
    /// The incarnation is current.
    Begun(Incarnation),
    /// The incarnation began, and the cluster has ended it since.
    Ended,
    /// Another process has begun a later incarnation with this identity, or the identity is gone.
    Superseded,
}

// === impl AnnouncementOutcome ===

impl AnnouncementOutcome {
    /// The outcome for the incarnation number `boot`, given the node's `row`.
    fn read(row: Option<&NodeRecord>, boot: u64) -> Self {
        match row {
            Some(row) if row.boot == boot => row.incarnation.map_or(Self::Ended, Self::Begun),
            _ => Self::Superseded,
        }
    }
}

// === impl Lifecycle ===

impl Lifecycle {
    pub(crate) fn new(core: Core, state: watch::Sender<IncarnationState>) -> Self {
        Self {
            core,
            state,
            leaving: CancellationToken::new(),
        }
    }

    /// Begins an incarnation. The node's earlier registrations are dropped, and the connected
    /// components are registered again.
    pub(crate) fn begin(&self) -> BoxFuture<'_, Result<Incarnation, JoinError>> {
        Box::pin(async move {
            let begun = self.leaving.run_until_cancelled(async {
                self.state.send_replace(IncarnationState::default());
                let incarnation = self.announce().await?;
                self.state.send_replace(IncarnationState {
                    incarnation: Some(incarnation),
                    settled: false,
                });
                Ok(incarnation)
            });
            begun.await.unwrap_or(Err(JoinError::Leaving))
        })
    }

    /// Waits until the components that were connected when `incarnation` began are in the table, or
    /// it has ended.
    pub(crate) async fn settled(&self, incarnation: Incarnation) {
        let mut state = self.state.subscribe();
        let settled =
            state.wait_for(|state| state.settled || state.incarnation != Some(incarnation));
        // `None` when the node leaves. The wait cannot fail: `self` holds the sender.
        let _ = self.leaving.run_until_cancelled(settled).await;
    }

    /// Begins a new incarnation whenever `stale` names the current one. Runs until shutdown.
    pub(crate) async fn rejoin_when_stale(self, mut stale: mpsc::Receiver<Incarnation>) {
        while let Some(ended) = stale.recv().await {
            self.core.fitness.until_returned().await;
            if self.state.borrow().incarnation != Some(ended) {
                continue;
            }
            tracing::warn!(
                event = "declared_dead",
                incarnation = %ended,
                "The cluster declared this node dead, rejoining"
            );
            match self.begin().await {
                Ok(incarnation) => tracing::info!(
                    event = "cluster_rejoined",
                    %incarnation,
                    "Joined the cluster again"
                ),
                Err(JoinError::Leaving) => {}
                Err(error) => self.core.fail(error.to_string()),
            }
        }
    }

    /// Leaves gracefully: ends the current incarnation, which removes its registrations at once.
    pub(crate) fn end(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.leaving.cancel();
            let current = self
                .state
                .send_replace(IncarnationState::default())
                .incarnation;
            let node = self.core.id();
            // A removed node cannot commit `NodeLeft`, and neither can one whose log has failed.
            if self.core.is_removed(node) || self.core.fatal.borrow().is_some() {
                return;
            }
            let deadline = Instant::now() + self.core.config.timings.leave;
            // An incarnation that this node has not seen begin has no rows, and ends with its lease.
            let Some(incarnation) = current else { return };
            let batch = CommandBatch::from(TableCommand::NodeLeft { node, incarnation });
            // `submit` waits until it is applied here too, which no longer matters.
            match timeout_at(deadline, self.core.submit(&batch, deadline)).await {
                Ok(Ok(_)) => tracing::info!(event = "cluster_left", "Left the cluster"),
                Ok(Err(error)) => {
                    tracing::warn!(
                        event = "leave_failed",
                        %error,
                        "Failed to leave the cluster: registrations remain until the lease expires"
                    );
                }
                Err(_) => {
                    tracing::warn!(event = "leave_timed_out", "Timed out leaving the cluster")
                }
            }
        })
    }

    /// Commits `NodeJoined`, retrying without a deadline.
    async fn announce(&self) -> Result<Incarnation, JoinError> {
        loop {
            self.refuse_if_removed().await?;
            let boot = self.core.store.call(|db| db.next_boot()).await;
            let boot =
                boot.map_err(|error| JoinError::Storage(self.core.storage_failure(error)))?;
            let node = self.core.id();
            let batch = announcement(&self.core, boot);
            self.submit_with_retries(&batch).await?;
            let replica = &self.core.replica;
            match replica.read(|state| AnnouncementOutcome::read(state.table.node(node), boot)) {
                AnnouncementOutcome::Begun(incarnation) => return Ok(incarnation),
                // The lease expired before this node learned of the commit: it was starved of CPU,
                // or far behind.
                AnnouncementOutcome::Ended => {
                    tracing::warn!(
                        event = "join_lease_expired",
                        "Lease expired before the join completed, rejoining"
                    )
                }
                AnnouncementOutcome::Superseded => {
                    self.refuse_if_removed().await?;
                    return Err(JoinError::Superseded);
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn refuse_if_removed(&self) -> Result<(), JoinError> {
        let node = self.core.id();
        if !self.core.is_removed(node) {
            return Ok(());
        }
        until_vote_unneeded(&self.core).await;
        let refusal = self.core.removed(node);
        Err(JoinError::Refused(refusal.message().to_owned()))
    }

    /// Commits `batch`, retrying without a deadline.
    async fn submit_with_retries(&self, batch: &CommandBatch) -> Result<(), JoinError> {
        let mut progress = Progress::new("waiting_for_cluster", "Waiting for the cluster");
        let mut requester = JoinRequester::new(self.core.config.timings.lease);
        let mut refusals = 0;
        let mut failures = 0_u32;
        loop {
            // A search waits for silent peers, so it gives way to a leader that has made contact.
            if self.core.quorum.is_lost() {
                tokio::select! {
                    biased;
                    () = self.core.quorum.until_restored() => {}
                    () = find_leader(&self.core) => {}
                }
            } else if failures > 1 || self.core.leader().is_none() {
                find_leader(&self.core).await;
            }
            match self
                .core
                .submit(batch, Instant::now() + ATTEMPT_TIMEOUT)
                .await
            {
                Ok(_) => return Ok(()),
                Err(SubmitError::NoQuorum) => {
                    failures = failures.saturating_add(1);
                    progress.report(&self.core.why_no_quorum());
                }
                // A newly elected leader may not have applied all of its predecessor's entries yet.
                Err(SubmitError::Refused(_)) if refusals < MAX_REFUSALS => refusals += 1,
                Err(SubmitError::Refused(reason)) => {
                    until_vote_unneeded(&self.core).await;
                    return Err(JoinError::Refused(reason));
                }
                // The entry that admitted this node was lost with the leader that wrote it.
                Err(SubmitError::NotMember) => {
                    if let Some(reason) = requester.request(&self.core).await? {
                        progress.report(&reason);
                    }
                }
                Err(SubmitError::Stopped(reason)) => return Err(JoinError::Storage(reason)),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// The `NodeJoined` command of this node's incarnation number `boot`.
fn announcement(core: &Core, boot: u64) -> CommandBatch {
    CommandBatch::from(TableCommand::NodeJoined {
        node: core.id(),
        name: core.config.node.clone(),
        address: core.config.advertise.clone(),
        boot,
        hosts: core.config.hosts.clone(),
        secret: core.config.secret.clone(),
        version: ClusterVersion::CURRENT,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_r5_an_incarnation_that_ended_unnoticed_is_followed_by_another() {
        let row = |boot, incarnation| NodeRecord {
            name: "n1".into(),
            address: "host:1".into(),
            boot,
            incarnation,
            sequence: 0,
            hosts: Default::default(),
            secret: Default::default(),
            version: ClusterVersion::CURRENT,
        };
        let current = Incarnation(7);
        for (row, expected) in [
            (
                Some(row(3, Some(current))),
                AnnouncementOutcome::Begun(current),
            ),
            (Some(row(3, None)), AnnouncementOutcome::Ended),
            (Some(row(4, Some(current))), AnnouncementOutcome::Superseded),
            (Some(row(4, None)), AnnouncementOutcome::Superseded),
            (None, AnnouncementOutcome::Superseded),
        ] {
            assert_eq!(
                AnnouncementOutcome::read(row.as_ref(), 3),
                expected,
                "{row:?}"
            );
        }
    }
}
