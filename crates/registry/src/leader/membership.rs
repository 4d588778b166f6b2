//! Serialises membership changes on the leader, and keeps the number of voters at its target.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft::{ChangeMembers, RaftState};
use tokio::sync::MutexGuard;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::liveness::LeaseManager;
use super::roster::{MaintenanceAction, Roster, RosterEntry};
use crate::NodeId;
use crate::cluster::{Core, not_the_leader, write_status};
use crate::raft::RaftMember;
use crate::table::{CommandBatch, TableCommand};

/// Changes the cluster's membership while this node leads.
#[derive(Clone)]
pub(crate) struct MembershipManager {
    pub(crate) core: Core,
    pub(crate) liveness: LeaseManager,
    /// Allows one change at a time.
    changing: Arc<tokio::sync::Mutex<()>>,
}

/// The exclusive right to change the membership. Its holder has confirmed that this node leads and
/// is a member.
pub(crate) struct ChangePermit<'a> {
    _changing: MutexGuard<'a, ()>,
}

/// Maximum wait for the previous change.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum wait for a change to be committed, or for a new member to catch up with the log.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

impl MembershipManager {
    pub(crate) fn new(core: Core, liveness: LeaseManager) -> Self {
        Self {
            core,
            liveness,
            changing: Arc::default(),
        }
    }

    /// True if `node` is a member, voter or learner.
    pub(crate) fn is_member(&self, node: NodeId) -> bool {
        self.core.member(node.0).is_some()
    }

    /// The interval of the leader's maintenance checks.
    pub(super) fn period(&self) -> Duration {
        (self.core.config.timings.lease / 10).max(Duration::from_millis(100))
    }

    /// The members whose lease renewals are overdue.
    pub(crate) fn overdue_members(&self) -> BTreeSet<u64> {
        let members = self.core.membership();
        let members = members.nodes().map(|(id, _)| *id);
        members
            .filter(|id| !self.liveness.renews_on_time(NodeId(*id)))
            .collect()
    }

    /// True until a membership without `node` is committed, as far as this node knows.
    pub(crate) fn may_need(&self, node: NodeId) -> bool {
        let metrics = self.core.raft.metrics();
        let metrics = metrics.borrow();
        let membership = &metrics.membership_config;
        let is_committed = metrics.last_applied >= *membership.log_id();
        !is_committed || membership.membership().get_node(&node.0).is_some()
    }

    /// Waits until no other change is in progress and the local table reflects all commits of
    /// earlier leaders, which every change depends on.
    pub(crate) async fn acquire_permit(&self) -> Result<ChangePermit<'_>, Status> {
        if !self.core.is_leader() {
            return Err(not_the_leader());
        }
        let changing = timeout(PERMIT_TIMEOUT, self.changing.lock()).await;
        let changing = changing
            .map_err(|_| Status::unavailable("another membership change is in progress"))?;
        let proof = Instant::now() + self.core.config.timings.confirm;
        let current = self.core.read_index(proof).await;
        current.map_err(|error| Status::unavailable(error.to_string()))?;
        if !self.is_effective_member().await? {
            return Err(not_the_leader());
        }
        self.liveness.ensure_leases();
        Ok(ChangePermit {
            _changing: changing,
        })
    }

    /// False for a leader that has just removed itself. It leads until openraft's next tick, and
    /// openraft treats a further membership change from it as a bug. Reads the Raft state, because
    /// the metrics may lag.
    async fn is_effective_member(&self) -> Result<bool, Status> {
        let own = self.core.id().0;
        let is_effective_member = self.read_raft_state(move |state| {
            let effective = state.membership_state.effective();
            effective.get_node(&own).is_some()
        });
        is_effective_member.await
    }

    /// Reads Raft's current state.
    pub(super) async fn read_raft_state<T: Send + 'static>(
        &self,
        read: impl FnOnce(&RaftState<u64, RaftMember, Instant>) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let response = timeout(PERMIT_TIMEOUT, self.core.raft.with_raft_state(read)).await;
        let response = response.map_err(|_| Status::unavailable("timed out waiting for Raft"))?;
        response.map_err(|error| Status::unavailable(error.to_string()))
    }

    /// The leader's current view of the members.
    pub(crate) fn roster(&self) -> Roster {
        let metrics = self.core.raft.metrics().borrow().clone();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let acknowledged = metrics.replication.unwrap_or_default();
        let last = metrics.last_log_index.unwrap_or(0);
        let lag = |id: &u64| {
            if *id == metrics.id {
                return Some(0);
            }
            let acknowledged = acknowledged.get(id).copied().flatten()?;
            Some(last.saturating_sub(acknowledged.index))
        };
        // Read the leases before the table: `expire_leases` locks the table while it holds the
        // leases.
        let nodes = membership.nodes().map(|(id, _)| NodeId(*id));
        let alive: BTreeSet<NodeId> = nodes.filter(|id| self.liveness.is_alive(*id)).collect();
        let nodes = membership.nodes().map(|(id, _)| NodeId(*id));
        let drained: BTreeSet<NodeId> = nodes.filter(|id| self.liveness.is_drained(*id)).collect();
        let members = self.core.replica.read(|state| {
            let entry = |(id, member): (&u64, &RaftMember)| {
                let node = NodeId(*id);
                let row = state.table.node(node);
                let is_joined = row.is_some_and(|row| row.incarnation.is_some());
                let entry = RosterEntry {
                    name: member.name.clone(),
                    is_voter: voters.contains(id),
                    is_alive: is_joined && alive.contains(&node),
                    is_drained: drained.contains(&node),
                    is_removed: state.table.is_removed(node),
                    lag: lag(id),
                };
                (*id, entry)
            };
            membership.nodes().map(entry).collect()
        });
        Roster {
            members,
            is_joint: membership.get_joint_config().len() > 1,
        }
    }

    /// Like [`Self::roster`], but only members that respond to a probe count as alive: a node that
    /// has just died still has a lease.
    pub(super) async fn probed_roster(&self) -> Roster {
        self.roster_of(&self.reached().await)
    }

    /// Like [`Self::roster`], but only members in `reached` count as alive.
    pub(super) fn roster_of(&self, reached: &BTreeSet<u64>) -> Roster {
        let mut roster = self.roster();
        for (id, entry) in &mut roster.members {
            entry.is_alive &= reached.contains(id);
        }
        roster
    }

    /// Probes all members, and returns those that respond, including this node.
    pub(crate) async fn reached(&self) -> BTreeSet<u64> {
        let members = self.core.membership();
        let nodes = members.nodes();
        let responses =
            join_all(nodes.map(|(id, _)| async { (*id, self.is_reachable(*id).await) }));
        let responses = responses.await.into_iter().filter(|(_, is_up)| *is_up);
        responses.map(|(id, _)| id).collect()
    }

    async fn is_reachable(&self, id: u64) -> bool {
        id == self.core.id().0 || self.core.probe_member(id).await.is_ok()
    }
}

// === changes that need a permit ===

impl MembershipManager {
    /// Adds a learner. Waits for it to catch up only if it `will_vote`, because a lagging learner
    /// delays no commit.
    pub(crate) async fn add_learner(
        &self,
        _permit: &ChangePermit<'_>,
        id: u64,
        member: RaftMember,
        will_vote: bool,
    ) -> Result<(), Status> {
        match timeout(
            CHANGE_TIMEOUT,
            self.core.raft.add_learner(id, member, will_vote),
        )
        .await
        {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(write_status(error)),
            Err(_) => Err(Status::unavailable(
                "timed out waiting for the node to catch up with the log",
            )),
        }
    }

    /// Promotes a learner to voter.
    pub(crate) async fn promote(&self, permit: &ChangePermit<'_>, id: u64) -> Result<(), Status> {
        let voters = BTreeSet::from([id]);
        self.change(permit, ChangeMembers::AddVoterIds(voters))
            .await
    }

    /// Removes a member permanently: first its registrations, then its vote. If this node loses the
    /// leadership in between, the next leader completes the removal.
    pub(crate) async fn remove(&self, permit: &ChangePermit<'_>, id: u64) -> Result<(), Status> {
        let roster = self.probed_roster().await;
        let after = roster.without(id, self.core.config.voters);
        let after = after.map_err(|refusal| {
            let name = roster.members.get(&id).map_or("", |entry| &entry.name);
            Status::failed_precondition(format!("{name} is needed: {refusal}"))
        })?;
        let name = roster.members.get(&id).map(|entry| entry.name.clone());
        let removed = CommandBatch::from(TableCommand::NodeRemoved {
            node: NodeId(id),
            name: name.unwrap_or_default(),
        });
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        let committed = self.core.submit(&removed, deadline).await;
        committed.map_err(|error| Status::unavailable(error.to_string()))?;
        let change = match after {
            Some(voters) => ChangeMembers::ReplaceAllVoters(voters),
            None => ChangeMembers::RemoveNodes(BTreeSet::from([id])),
        };
        self.change(permit, change).await
    }

    /// Completes an interrupted voter change.
    pub(crate) async fn finish_change(&self, permit: &ChangePermit<'_>) -> Result<(), Status> {
        // An empty change makes openraft leave the joint configuration.
        self.change(permit, ChangeMembers::AddVoterIds(BTreeSet::new()))
            .await
    }

    /// Changes the membership. Voters that lose their vote are removed, not kept as learners.
    pub(crate) async fn change(
        &self,
        _permit: &ChangePermit<'_>,
        change: ChangeMembers<u64, RaftMember>,
    ) -> Result<(), Status> {
        match timeout(
            CHANGE_TIMEOUT,
            self.core.raft.change_membership(change, false),
        )
        .await
        {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(write_status(error)),
            Err(_) => Err(Status::unavailable("the membership change timed out")),
        }
    }
}

const HOUR: Duration = Duration::from_secs(3600);

/// While this node leads, promotes learners, takes out removed nodes and completes interrupted
/// changes. Never returns.
pub(crate) async fn maintain_membership(membership: MembershipManager) {
    let mut hour = Instant::now();
    loop {
        if !membership.core.is_leader() {
            hour = Instant::now();
        } else if hour.elapsed() >= HOUR {
            hour = Instant::now();
            count_hour(&membership).await;
        }
        if let Some(action) = pending_action(&membership)
            && let Err(status) = apply_action(&membership, action).await
        {
            tracing::debug!(%status, "Membership not changed");
        }
        membership.core.tasks.next_tick(membership.period()).await;
    }
}

/// Ages the away domains, so that they are eventually forgotten (contract P1). A new leader
/// restarts the hour, which only delays that.
async fn count_hour(membership: &MembershipManager) {
    if membership
        .core
        .replica
        .read(|state| state.table.away.is_empty())
    {
        return;
    }
    let counted = membership.core.write(TableCommand::HourPassed.into()).await;
    if let Err(error) = counted {
        tracing::debug!(%error, "Failed to expire absent domains");
    }
}

fn pending_action(membership: &MembershipManager) -> Option<MaintenanceAction> {
    if !membership.core.is_leader() {
        return None;
    }
    membership
        .roster()
        .next_action(membership.core.config.voters)
}

async fn apply_action(
    membership: &MembershipManager,
    seen: MaintenanceAction,
) -> Result<(), Status> {
    let permit = membership.acquire_permit().await?;
    let roster = membership.roster();
    let name = |id: &u64| roster.members.get(id).map(|entry| entry.name.clone());
    // Another change may have come first.
    let Some(action) = roster.next_action(membership.core.config.voters) else {
        return Ok(());
    };
    if action != seen {
        return Ok(());
    }
    match action {
        MaintenanceAction::FinishChange => {
            tracing::info!(
                event = "voter_change_resumed",
                "Completing a voter change started by a previous leader"
            );
            membership.finish_change(&permit).await
        }
        MaintenanceAction::Remove(id) => {
            membership.remove(&permit, id).await?;
            tracing::debug!(node = name(&id), id, "Removed");
            Ok(())
        }
        MaintenanceAction::Promote(id) => {
            membership.promote(&permit, id).await?;
            tracing::debug!(
                node = name(&id),
                id,
                "Promoted a learner to reach cluster.voters"
            );
            Ok(())
        }
    }
}
