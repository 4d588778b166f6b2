//! Leadership transfer: before the leader stops, or to a better connected voter.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::{BoxFuture, join_all};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Status;

use super::membership::MembershipManager;
use super::roster::TransferPlan;
use crate::NodeId;
use crate::cluster::not_the_leader;
use crate::pb::peer as pb;
use crate::timers::{MAX_WRITE_PAUSE, TRANSFER_TIMEOUT};

/// While this node leads, transfers the leadership to a voter that reaches more members, if there
/// is one. A member without contact to the leader is declared dead and receives no changes, even if
/// all other members reach it (contract R5). Never returns.
pub(crate) async fn rebalance_leadership(membership: MembershipManager) {
    let shortest = membership.period();
    let (mut late, mut pause) = (BTreeSet::new(), shortest);
    loop {
        sleep(pause).await;
        let before = std::mem::replace(&mut late, membership.overdue_members());
        if late.is_empty() || !membership.core.is_leader() {
            pause = shortest;
            continue;
        }
        // Back off while the same members are missing: they may be down for days. One that restarts
        // behind a partition cannot tell this node, so the pause must stay short.
        pause = match late == before {
            true => (pause * 2).min(membership.core.config.timings.lease / 2),
            false => shortest,
        };
        membership.transfer_if_better_connected(&late).await;
    }
}

impl MembershipManager {
    /// Transfers the leadership to another voter (Raft dissertation §3.10), which delays
    /// registrations by milliseconds instead of an election timeout. Returns false if this node
    /// does not lead, or the transfer fails.
    pub(crate) fn transfer_leadership(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let others = self.roster().voters().len() > 1;
            if !self.core.is_leader() || !others {
                return false;
            }
            let transferred = timeout(TRANSFER_TIMEOUT, async {
                let reached = self.reached().await;
                self.transfer(None, &reached).await
            });
            match transferred
                .await
                .unwrap_or_else(|_| Err(transfer_timed_out()))
            {
                Ok(successor) => {
                    let name = self.core.name_of(successor.0);
                    tracing::info!(
                        event = "leadership_transferred",
                        to = name,
                        "Transferred leadership"
                    );
                    true
                }
                Err(status) => {
                    let reason = status.message();
                    tracing::info!(
                        event = "leadership_transfer_failed",
                        reason,
                        "Leadership transfer failed: an election will follow"
                    );
                    false
                }
            }
        })
    }

    /// Transfers the leadership to a voter that reaches all members that this node does, and one of
    /// `late` as well.
    async fn transfer_if_better_connected(&self, late: &BTreeSet<u64>) {
        let own = self.core.id().0;
        let roster = self.roster();
        let reached = self.reached().await;
        let others = reached.iter().copied().filter(|id| *id != own);
        let probes = others.map(|id| async move { Some((id, self.core.reach_of(id).await.ok()?)) });
        let probes = join_all(probes).await.into_iter().flatten();
        let mut reach: BTreeMap<u64, BTreeSet<u64>> = probes.collect();
        reach.insert(own, reached.clone());
        let Some(successor) = roster.better_connected(own, late, &reach) else {
            return;
        };
        let transferred = timeout(TRANSFER_TIMEOUT, self.transfer(Some(successor), &reached)).await;
        match transferred.unwrap_or_else(|_| Err(transfer_timed_out())) {
            Ok(successor) => tracing::info!(
                event = "leadership_rebalanced",
                to = self.core.name_of(successor.0),
                "Transferred leadership to a node that reaches more members"
            ),
            Err(status) => {
                tracing::debug!(%status, "Cannot transfer leadership to the node that reaches more members")
            }
        }
    }

    /// Transfers the leadership to `chosen`, or to the best candidate. Relies only on the members
    /// in `reached`, because others may have died within their leases.
    async fn transfer(
        &self,
        chosen: Option<u64>,
        reached: &BTreeSet<u64>,
    ) -> Result<NodeId, Status> {
        let _permit = self.acquire_permit().await?;
        let own = self.core.id().0;
        let plan = self.roster_of(reached).transfer_plan(own, chosen);
        let TransferPlan { successor, paused } =
            plan.ok_or_else(|| Status::unavailable("no other voter is eligible to lead"))?;
        // A voter refuses to vote until an election timeout has passed since it heard from a
        // leader. For this node that was at its own election; for the paused voters it is now.
        let last_heard = match paused.is_empty() {
            true => {
                self.read_raft_state(|state| state.vote_last_modified())
                    .await?
            }
            false => Some(Instant::now()),
        };
        let _paused = self.core.peers.suppress_appends(paused);
        if let Some(last_heard) = last_heard {
            let timings = &self.core.config.timings;
            sleep_until(last_heard + timings.election_max + timings.heartbeat / 5).await;
        }
        let transferred = timeout(MAX_WRITE_PAUSE, self.hand_over(successor)).await;
        transferred.unwrap_or_else(|_| Err(transfer_timed_out()))?;
        Ok(NodeId(successor))
    }

    async fn hand_over(&self, successor: u64) -> Result<(), Status> {
        // Block writes: this node does not vote for a candidate that lacks one of its entries.
        let _no_writes = self.core.writes.write().await;
        let mut metrics = self.core.raft.metrics();
        let has_all = metrics.wait_for(|metrics| {
            let acknowledged = metrics.replication.as_ref();
            let acknowledged = acknowledged.and_then(|them| them.get(&successor).copied()?);
            metrics.current_leader != Some(metrics.id)
                || acknowledged.map(|log_id| log_id.index) >= metrics.last_log_index
        });
        if has_all.await.is_err() || !self.core.is_leader() {
            return Err(not_the_leader());
        }
        let mut client = self.core.member_client(successor)?;
        let header = Some(self.core.identity.header(successor));
        let holds = Vec::new();
        client
            .timeout_now(pb::TimeoutNowRequest { header, holds })
            .await?;
        let leads = metrics.wait_for(|metrics| metrics.current_leader == Some(successor));
        leads.await.map(|_| ()).map_err(|_| not_the_leader())
    }
}

fn transfer_timed_out() -> Status {
    Status::deadline_exceeded("the leadership transfer timed out")
}
