//! Keeps this node's version and secret in every member's table during a rolling upgrade.
//!
//! A released node drops the fields of `NodeJoined` that it does not know: as leader for the whole cluster, as follower
//! for its own log. Repeating the command restores them on upgraded nodes and has no effect on released ones.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::cluster::{Core, SubmitError, find_leader};
use crate::joining::{JoinError, JoinRequester, until_vote_unneeded};
use crate::progress::Progress;
use crate::raft::State;
use crate::table::{Batch, Command, NodeRow};
use crate::{ClusterVersion, Incarnation, NodeId};

/// The node's present life in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Life {
    /// None: not joined, or the cluster has ended the life and the next has not begun.
    pub(crate) incarnation: Option<Incarnation>,
    /// The components that were connected when it began are in the table.
    pub(crate) settled: bool,
}

/// Begins and ends the lives of this node.
#[derive(Clone)]
pub(crate) struct Lifecycle {
    core: Core,
    state: watch::Sender<Life>,
    /// Cancelled when the node leaves: no life begins any more.
    leaving: CancellationToken,
    /// A life has been put into the log, perhaps, and this node has not heard what became of it.
    may_have_begun: Arc<AtomicBool>,
}

/// How long one attempt to begin a life takes before its progress is reported.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// Refusals that are not believed yet.
const MAX_REFUSALS: u32 = 10;
/// Pause before the next attempt.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// What the table has of a life that was put into the log.
#[derive(Debug, PartialEq, Eq)]
enum AnnouncementOutcome {
    /// It has begun.
    Begun(Incarnation),
    /// It has begun, and the cluster has ended it since.
    Ended,
    /// A later life of this identity has begun, in another process; or the identity is gone.
    Superseded,
}

// === impl Announced ===

impl AnnouncementOutcome {
    /// Of the life with this number, where `row` is what the table has of the node.
    fn read(row: Option<&NodeRow>, boot: u64) -> Self {
        match row {
            Some(row) if row.boot == boot => row.incarnation.map_or(Self::Ended, Self::Begun),
            _ => Self::Superseded,
        }
    }
}

// === impl Lifecycle ===

impl Lifecycle {
    pub(crate) fn new(core: Core, state: watch::Sender<Life>) -> Self {
        Self {
            core,
            state,
            leaving: CancellationToken::new(),
            may_have_begun: Arc::default(),
        }
    }

    /// Begins a life: the node's earlier registrations vanish, those of the components that are
    /// connected now are made anew.
    pub(crate) async fn begin(&self) -> Result<Incarnation, JoinError> {
        let begun = self.leaving.run_until_cancelled(async {
            self.state.send_replace(Life::default());
            let incarnation = self.announce().await?;
            self.state.send_replace(Life {
                incarnation: Some(incarnation),
                settled: false,
            });
            Ok(incarnation)
        });
        begun.await.unwrap_or(Err(JoinError::Leaving))
    }

    /// Returns when the components that were connected when the life `incarnation` began are in the table, or
    /// the life has ended.
    pub(crate) async fn settled(&self, incarnation: Incarnation) {
        let mut state = self.state.subscribe();
        let settled =
            state.wait_for(|state| state.settled || state.incarnation != Some(incarnation));
        // `None` when the node leaves. The sender is held here.
        let _ = self.leaving.run_until_cancelled(settled).await;
    }

    /// Begins another life whenever `stale` names the present one. Never ends by itself.
    pub(crate) async fn renew(self, mut stale: mpsc::Receiver<Incarnation>) {
        while let Some(ended) = stale.recv().await {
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

    /// Keeps this node's record complete while members are upgraded. Never returns.
    pub(crate) async fn keep_announced(self) {
        let own_boot = || {
            let incarnation = self.state.borrow().incarnation?;
            self.core.replica.read(|state| {
                let row = state.table.node(self.core.id())?;
                (row.incarnation == Some(incarnation)).then_some(row.boot)
            })
        };
        repeat_during_upgrades(&self.core, own_boot).await;
    }

    /// Ends the present life: the node's registrations go at once.
    pub(crate) async fn end(&self) {
        self.leaving.cancel();
        let current = self.state.send_replace(Life::default()).incarnation;
        let node = self.core.id();
        // A removed node cannot commit `NodeLeft`, and neither can one whose log has failed.
        if self.core.is_removed(node) || self.core.fatal.borrow().is_some() {
            return;
        }
        let deadline = Instant::now() + self.core.config.timings.leave;
        let incarnation = match current {
            Some(incarnation) => incarnation,
            None => match self.unconfirmed_incarnation(deadline).await {
                Some(incarnation) => incarnation,
                None => return,
            },
        };
        let batch = Batch::from(Command::NodeLeft { node, incarnation });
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
            Err(_) => tracing::warn!(event = "leave_timed_out", "Timed out leaving the cluster"),
        }
    }

    /// The life that has begun while the node was about to leave.
    async fn unconfirmed_incarnation(&self, deadline: Instant) -> Option<Incarnation> {
        if !self.may_have_begun.load(Ordering::Relaxed) {
            return None;
        }
        // On the heap: few ever wait for it, and the futures around it are deep enough.
        Box::pin(self.core.read_index(deadline)).await.ok()?;
        let read = |state: &State| state.table.node(self.core.id())?.incarnation;
        self.core.replica.read(read)
    }

    /// Puts `NodeJoined` into the log, however long that takes.
    async fn announce(&self) -> Result<Incarnation, JoinError> {
        loop {
            self.refuse_if_removed().await?;
            let boot = self.core.store.call(|db| db.next_boot()).await;
            let boot =
                boot.map_err(|error| JoinError::Storage(self.core.storage_failure(error)))?;
            let node = self.core.id();
            let batch = announcement(&self.core, boot);
            self.may_have_begun.store(true, Ordering::Relaxed);
            self.submit_with_retries(&batch).await?;
            let replica = &self.core.replica;
            match replica.read(|state| AnnouncementOutcome::read(state.table.node(node), boot)) {
                AnnouncementOutcome::Begun(incarnation) => return Ok(incarnation),
                // It took longer than a lease to learn that it had begun: this node was starved, or
                // far behind.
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

    /// Puts `batch` into the log, however long that takes.
    async fn submit_with_retries(&self, batch: &Batch) -> Result<(), JoinError> {
        let mut progress = Progress::new("waiting_for_cluster", "Waiting for the cluster");
        let mut requester = JoinRequester::new(self.core.config.timings.lease);
        let mut refusals = 0;
        let mut is_lost = false;
        loop {
            if is_lost || self.core.leader().is_none() {
                find_leader(&self.core).await;
            }
            match self
                .core
                .submit(batch, Instant::now() + ATTEMPT_TIMEOUT)
                .await
            {
                Ok(_) => return Ok(()),
                Err(SubmitError::NoQuorum) => {
                    is_lost = true;
                    progress.report(&self.core.why_no_quorum());
                }
                // A leader that has just been elected may know less than the one before it.
                Err(SubmitError::Refused(_)) if refusals < MAX_REFUSALS => refusals += 1,
                Err(SubmitError::Refused(reason)) => {
                    until_vote_unneeded(&self.core).await;
                    return Err(JoinError::Refused(reason));
                }
                // What had made it one was lost with the leader that had taken it in.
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
fn announcement(core: &Core, boot: u64) -> Batch {
    Batch::from(Command::NodeJoined {
        node: core.id(),
        name: core.config.node.clone(),
        address: core.config.advertise.clone(),
        boot,
        hosts: core.config.hosts.clone(),
        secret: core.config.secret.clone(),
        version: ClusterVersion::CURRENT,
    })
}

/// Repeats the announcement when an older member is upgraded or removed, and once per leader while this node's own
/// record is incomplete. `own_boot` gives the incarnation number while this process is joined. Never returns.
async fn repeat_during_upgrades(core: &Core, own_boot: impl Fn() -> Option<u64>) {
    let timings = core.config.timings;
    let mut older = BTreeSet::new();
    let mut announced = None;
    let mut is_due = false;
    loop {
        core.tasks.next_tick(timings.heartbeat).await;
        let before = std::mem::replace(&mut older, core.replica.read(older_nodes));
        is_due |= before.difference(&older).any(|id| *id != core.id());
        let Some(boot) = own_boot() else { continue };
        let occasion = Some((boot, core.raft.metrics().borrow().vote));
        is_due |= older.contains(&core.id()) && announced != occasion;
        if !is_due {
            continue;
        }
        let deadline = Instant::now() + timings.propose;
        match core.submit(&announcement(core, boot), deadline).await {
            Ok(_) => (is_due, announced) = (false, occasion),
            Err(error) => tracing::debug!(%error, "Failed to record this node's version"),
        }
    }
}

fn older_nodes(state: &State) -> BTreeSet<NodeId> {
    let older = state
        .table
        .nodes()
        .filter(|(_, row)| row.version < ClusterVersion::CURRENT);
    older.map(|(id, _)| id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_r5_an_incarnation_that_ended_unnoticed_is_followed_by_another() {
        let row = |boot, incarnation| NodeRow {
            name: "n1".into(),
            address: "host:1".into(),
            boot,
            incarnation,
            sequence: 0,
            hosts: Arc::default(),
            secret: Default::default(),
            version: crate::ClusterVersion::CURRENT,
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
