//! Authorises calls on the peer port: only members may call, and only voters may lead.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tonic::Status;

use crate::caller::Caller;
use crate::cluster::{Core, ReadCoalescer, discover_membership};
use crate::log_limit::LogLimit;
use crate::pb::peer as pb;
use crate::raft::{ReplicaState, StoredMembership};
use crate::{NodeId, cluster};

/// Authorises callers on the peer port (contract G1). A caller must be a current member whose
/// certificate, name and id match. Every call except `Hello` and `Join` is checked here first.
///
/// Without certificates names cannot be authenticated, and only the id is checked.
#[derive(Clone)]
pub struct PeerGate {
    core: Core,
    /// Polls the known members for the current membership.
    discovery: ReadCoalescer<()>,
    log: Arc<LogLimit>,
}

/// A node's status according to the applied log.
#[derive(Debug, PartialEq, Eq)]
enum MemberStatus {
    /// A member of this name.
    Member(String),
    /// A removed member of this name.
    Removed(String),
    Unknown,
}

/// Minimum time between two membership polls, however many unknown callers arrive.
const MIN_DISCOVERY_INTERVAL: Duration = Duration::from_millis(250);

// === impl MemberStatus ===

impl MemberStatus {
    fn of(id: NodeId, state: &ReplicaState) -> Self {
        let mut removed = state.table.removed();
        if let Some((_, name)) = removed.find(|(removed, _)| *removed == id) {
            return Self::Removed(name.to_string());
        }
        let member = state.membership.membership().get_node(&id.0);
        member.map_or(Self::Unknown, |member| Self::Member(member.name.clone()))
    }
}

// === impl PeerGate ===

impl PeerGate {
    pub(crate) fn new(core: &Core) -> Self {
        let shared = core.clone();
        let discover = move || {
            let core = shared.clone();
            async move { discover_membership(&core).await }
        };
        Self {
            core: core.clone(),
            discovery: ReadCoalescer::new(discover, MIN_DISCOVERY_INTERVAL, &core.tasks),
            log: Arc::default(),
        }
    }

    /// Checks that the caller's certificate carries `name`.
    ///
    /// # Errors
    ///
    /// `PERMISSION_DENIED`, with both names.
    pub fn check_name(&self, caller: &Caller, name: &str) -> Result<(), Status> {
        if caller.may_be(name) {
            return Ok(());
        }
        let names = caller.names.as_deref().unwrap_or_default().join(", ");
        self.warn(caller, name, "its certificate does not match its node name");
        Err(Status::permission_denied(format!(
            "the certificate is for {names}, not for {name}"
        )))
    }

    /// Checks that the caller is the current member `id`. Returns its name.
    ///
    /// # Errors
    ///
    /// `PERMISSION_DENIED` if it was removed, or its certificate is not that of `id`. For an
    /// unknown id, the leader returns `NOT_FOUND`. Other nodes may be behind, and return
    /// `UNAVAILABLE`.
    pub fn check_member(&self, caller: &Caller, id: NodeId) -> Result<String, Status> {
        match self.status(id) {
            MemberStatus::Member(name) => self.check_name(caller, &name).map(|()| name),
            MemberStatus::Removed(name) => Err(cluster::removed(&name, id)),
            MemberStatus::Unknown => Err(self.refuse_non_member(caller, id)),
        }
    }

    /// The sender of a request, which must be a current member.
    pub(crate) fn member(
        &self,
        caller: &Caller,
        header: Option<pb::Header>,
    ) -> Result<NodeId, Status> {
        let from = self.core.identity.check(header)?;
        self.check_member(caller, from).map(|_| from)
    }

    /// The sender of a request if it was removed, and `None` otherwise.
    pub(crate) fn removed_member(
        &self,
        caller: &Caller,
        header: Option<pb::Header>,
    ) -> Result<Option<NodeId>, Status> {
        let from = self.core.identity.check(header)?;
        match self.status(from) {
            MemberStatus::Removed(name) if !name.is_empty() => {
                self.check_name(caller, &name).map(|()| Some(from))
            }
            MemberStatus::Removed(_) => Ok(Some(from)),
            MemberStatus::Member(_) | MemberStatus::Unknown => Ok(None),
        }
    }

    /// Checks that the caller is the voter `id`, and so may act as leader or candidate. For an
    /// unknown voter, polls the known members: this node may have been down while the membership
    /// changed.
    ///
    /// # Errors
    ///
    /// `PERMISSION_DENIED` if it was removed, or its certificate is not that of `id`. `UNAVAILABLE`
    /// if no known member reports `id` as a voter.
    pub(crate) async fn check_voter(&self, caller: &Caller, id: NodeId) -> Result<(), Status> {
        if let Some(name) = self.voter(id) {
            self.check_name(caller, &name)?;
            self.discard_reported(id);
            return Ok(());
        }
        // A leader that has removed itself keeps sending for a moment.
        if let MemberStatus::Removed(name) = self.status(id) {
            return Err(cluster::removed(&name, id));
        }
        if self.accepts_any_leader() {
            return Ok(());
        }
        let Some(name) = self.until_reported(|| self.voter(id)).await else {
            self.warn(caller, &id.to_string(), "it is not a voter of this cluster");
            return Err(Status::unavailable(format!(
                "node {id} is not a known voter"
            )));
        };
        self.check_name(caller, &name)
    }

    /// Whether the caller's certificate names a member, which can be checked before any request.
    /// Always true without certificates, and on a new node without seeds.
    #[must_use]
    pub fn knows(&self, caller: &Caller) -> bool {
        caller.names.is_none()
            || self.accepts_any_leader()
            || self.view(|view| view.has_member(|name| caller.may_be(name)))
    }

    /// Like [`Self::knows`], after polling the known members for the current membership.
    pub async fn knows_after_discovery(&self, caller: &Caller) -> bool {
        self.until_reported(|| self.knows(caller).then_some(()))
            .await
            .is_some()
    }

    /// Waits until `id` is no longer a member, at which point its open calls must end.
    pub async fn until_removed(&self, id: NodeId) {
        let mut changes = self.core.replica.membership_changes();
        while matches!(self.status(id), MemberStatus::Member(_)) {
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    fn status(&self, id: NodeId) -> MemberStatus {
        self.core.replica.read(|state| MemberStatus::of(id, state))
    }

    fn voter(&self, id: NodeId) -> Option<String> {
        self.view(|view| view.voter(id).map(str::to_owned))
    }

    fn view<T>(&self, read: impl FnOnce(&MembershipView<'_>) -> T) -> T {
        // The leader's own membership is authoritative.
        match self.core.is_leader() {
            true => self.view_with(&StoredMembership::default(), read),
            false => self.view_with(&self.core.reported_membership.borrow(), read),
        }
    }

    fn view_with<T>(
        &self,
        reported: &StoredMembership,
        read: impl FnOnce(&MembershipView<'_>) -> T,
    ) -> T {
        let logged = self.core.membership();
        self.core.replica.read(|applied| {
            read(&MembershipView {
                logged: &logged,
                applied,
                reported,
            })
        })
    }

    /// Discards the reported membership once `sender`, a voter according to the local log, makes
    /// contact. Otherwise a forged report would be trusted until the log reached its index.
    fn discard_reported(&self, sender: NodeId) {
        let empty = StoredMembership::default();
        if *self.core.reported_membership.borrow() == empty {
            return;
        }
        let is_voter = |view: &MembershipView<'_>| view.voter(sender).is_some();
        if self.view_with(&empty, is_voter) {
            self.core.reported_membership.send_replace(empty);
        }
    }

    /// A new node without seeds waits for `cluster add`. It does not know the leader that will
    /// contact it, and has no peer to ask.
    fn accepts_any_leader(&self) -> bool {
        let seeds = self.core.config.seeds.as_ref();
        seeds.is_some_and(Vec::is_empty) && self.view(|view| view.is_new())
    }

    /// Polls the members, and evaluates `find` after each report until it succeeds or the poll
    /// ends.
    async fn until_reported<T>(&self, find: impl Fn() -> Option<T>) -> Option<T> {
        let mut reported = self.core.reported_membership.subscribe();
        let mut discovered = pin!(self.discovery.read());
        loop {
            tokio::select! {
                biased;
                _ = &mut discovered => return find(),
                // Cannot fail: `self` holds the sender.
                _ = reported.changed() => {}
            }
            if let Some(found) = find() {
                return Some(found);
            }
        }
    }

    fn refuse_non_member(&self, caller: &Caller, id: NodeId) -> Status {
        let logged = self.core.membership();
        if logged.membership().get_node(&id.0).is_some() || !self.core.is_leader() {
            return Status::unavailable(format!("node {id} is not a known member of the cluster"));
        }
        self.warn(caller, &id.to_string(), "it is not a member of the cluster");
        Status::not_found(format!("node {id} is not a member of the cluster"))
    }

    fn warn(&self, caller: &Caller, claimed: &str, reason: &str) {
        let Some(suppressed) = self.log.admit() else {
            return;
        };
        let address = caller.address.map(tracing::field::display);
        let certificate = caller.names.as_ref().map(|names| names.join(", "));
        tracing::warn!(
            event = "peer_refused",
            address,
            certificate,
            claimed,
            reason,
            suppressed,
            "Peer refused"
        );
    }
}

impl fmt::Debug for PeerGate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerGate")
    }
}

/// The members and voters, combined from all sources that a node has. No I/O.
///
/// openraft authenticates nothing: it accepts entries from, and votes for, any caller with a higher
/// term.
#[derive(Debug)]
struct MembershipView<'a> {
    /// The latest membership in the local log, committed or not.
    logged: &'a StoredMembership,
    /// The applied state. A leader that removes itself leads until that is committed, and meanwhile
    /// appears only here.
    applied: &'a ReplicaState,
    /// The membership that a member reported. This node may have been down while it changed.
    reported: &'a StoredMembership,
}

impl MembershipView<'_> {
    /// The name of `id`, if it is a voter.
    fn voter(&self, id: NodeId) -> Option<&str> {
        let known = [self.logged, &self.applied.membership];
        let known = known.into_iter().find_map(|known| voter_in(known, id));
        known.or_else(|| {
            let is_gone = self.applied.table.is_removed(id);
            voter_in(self.reported, id).filter(|_| self.reported_is_current() && !is_gone)
        })
    }

    /// Whether any member's name satisfies `is_match`.
    fn has_member(&self, is_match: impl Fn(&str) -> bool) -> bool {
        let reported = Some(self.reported).filter(|_| self.reported_is_current());
        let known = [self.logged, &self.applied.membership];
        let known = known.into_iter().chain(reported);
        let mut members = known.flat_map(|known| known.nodes());
        members.any(|(_, member)| is_match(&member.name))
    }

    /// True if the local log has no membership: the node was never a member, or has no entry yet.
    fn is_new(&self) -> bool {
        self.logged.nodes().next().is_none()
    }

    /// A report counts until the local log is applied up to its index. A report without an index
    /// names the leader that a new node has asked for admission.
    fn reported_is_current(&self) -> bool {
        match self.reported.log_id() {
            Some(log_id) => self
                .applied
                .applied
                .is_none_or(|applied| applied.index < log_id.index),
            None => self.is_new(),
        }
    }
}

fn voter_in(membership: &StoredMembership, id: NodeId) -> Option<&str> {
    let is_voter = membership.voter_ids().any(|voter| voter == id.0);
    let member = membership.membership().get_node(&id.0)?;
    is_voter.then_some(&member.name)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use openraft::CommittedLeaderId;

    use super::*;
    use crate::raft::{LogId, RaftMember, RaftMembership};

    fn log_id(index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(1, 1), index)
    }

    /// A membership in which node 1 is called `n1`, and so on.
    fn membership(index: Option<u64>, voters: &[u64], learners: &[u64]) -> StoredMembership {
        let members = voters.iter().chain(learners).map(|id| {
            let name = format!("n{id}");
            let address = String::new();
            (*id, RaftMember { name, address })
        });
        let members: BTreeMap<u64, RaftMember> = members.collect();
        let voters = vec![voters.iter().copied().collect::<BTreeSet<u64>>()];
        StoredMembership::new(index.map(log_id), RaftMembership::new(voters, members))
    }

    /// The voters among nodes 1 to 9.
    fn voters(
        logged: &StoredMembership,
        applied: (u64, &StoredMembership),
        reported: &StoredMembership,
    ) -> Vec<u64> {
        let applied = ReplicaState {
            applied: Some(log_id(applied.0)),
            membership: applied.1.clone(),
            ..ReplicaState::default()
        };
        let view = MembershipView {
            logged,
            applied: &applied,
            reported,
        };
        let all = (1..10).filter(|id| view.voter(NodeId(*id)).is_some());
        all.collect()
    }

    #[test]
    fn contract_g1_learners_and_non_members_have_no_vote() {
        let own = membership(Some(5), &[1, 2, 3], &[4]);
        let empty = StoredMembership::default();
        assert_eq!(voters(&own, (5, &own), &empty), [1, 2, 3]);
        assert!(voters(&empty, (0, &empty), &empty).is_empty());
    }

    #[test]
    fn a_leader_that_removes_itself_is_accepted_until_the_commit() {
        let (before, after) = (
            membership(Some(5), &[1, 2, 3], &[]),
            membership(Some(8), &[2, 3], &[]),
        );
        let empty = StoredMembership::default();
        assert_eq!(voters(&after, (7, &before), &empty), [1, 2, 3]);
        assert_eq!(voters(&after, (8, &after), &empty), [2, 3]);
    }

    #[test]
    fn a_reported_membership_counts_until_the_local_log_reaches_it() {
        let own = membership(Some(5), &[1, 2, 3], &[4]);
        let reported = membership(Some(40), &[3, 4, 5], &[]);
        assert_eq!(voters(&own, (39, &own), &reported), [1, 2, 3, 4, 5]);
        assert_eq!(voters(&own, (40, &own), &reported), [1, 2, 3]);
    }

    #[test]
    fn only_a_new_node_accepts_the_leader_it_asked_to_join() {
        let (own, discovered) = (membership(Some(5), &[1], &[2]), membership(None, &[7], &[]));
        let empty = StoredMembership::default();
        assert_eq!(voters(&empty, (0, &empty), &discovered), [7]);
        assert_eq!(voters(&own, (5, &own), &discovered), [1]);
    }
}
