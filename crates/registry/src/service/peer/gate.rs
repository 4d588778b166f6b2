use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tonic::Status;

use crate::caller::Caller;
use crate::cluster::{Core, ReadGate, discover_membership};
use crate::log_limit::LogLimit;
use crate::pb::peer as pb;
use crate::raft::{State, StoredMembership};
use crate::{NodeId, cluster};

/// Who is heard on the port of peers (contract G1): a current member, whose certificate, name and id
/// belong together. Every call but `Hello` and `Join` passes here first.
///
/// Without certificates nobody can prove his name, and the id alone has to be a member's.
#[derive(Clone)]
pub struct PeerGate {
    core: Core,
    /// Asks the members that this node knows who else is one.
    discovery: ReadGate<()>,
    log: Arc<LogLimit>,
}

/// What a node is to the cluster, by the log as far as it has been applied.
#[derive(Debug, PartialEq, Eq)]
enum MemberStatus {
    /// A member of this name.
    Member(String),
    /// Its identity never comes back.
    Removed(String),
    Unknown,
}

/// Time from one question about strangers to the next at least, however many strangers come.
const MIN_DISCOVERY_INTERVAL: Duration = Duration::from_millis(250);

// === impl Standing ===

impl MemberStatus {
    fn of(id: NodeId, state: &State) -> Self {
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
            discovery: ReadGate::new(discover, MIN_DISCOVERY_INTERVAL, &core.tasks),
            log: Arc::default(),
        }
    }

    /// Lets a caller speak under a name that its certificate carries.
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

    /// Lets a current member speak. Returns its name.
    ///
    /// # Errors
    ///
    /// `PERMISSION_DENIED`: it was removed, or its certificate is not that of the member `id`.
    /// `NOT_FOUND`, by the leader: there is no such member. `UNAVAILABLE`, by others: there is none as
    /// far as this node knows, which may be behind.
    pub fn check_member(&self, caller: &Caller, id: NodeId) -> Result<String, Status> {
        match self.status(id) {
            MemberStatus::Member(name) => self.check_name(caller, &name).map(|()| name),
            MemberStatus::Removed(name) => Err(cluster::removed(&name, id)),
            MemberStatus::Unknown => Err(self.refuse_non_member(caller, id)),
        }
    }

    /// Who sends a request to this node, if it is a current member.
    pub(crate) fn member(
        &self,
        caller: &Caller,
        header: Option<pb::Header>,
    ) -> Result<NodeId, Status> {
        let from = self.core.identity.check(header)?;
        self.check_member(caller, from).map(|_| from)
    }

    /// Who sends a request to this node, if it was a member and was removed; none: it was not removed.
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

    /// Lets a voter speak as leader or candidate. If this node does not know it as one, it asks the
    /// members that it knows: it may have been down while the membership changed.
    ///
    /// # Errors
    ///
    /// `PERMISSION_DENIED`: it was removed, or its certificate is not that of the voter `id`.
    /// `UNAVAILABLE`: nobody whom this node knows says that `id` has a vote.
    pub(crate) async fn check_voter(&self, caller: &Caller, id: NodeId) -> Result<(), Status> {
        if let Some(name) = self.voter(id) {
            self.check_name(caller, &name)?;
            self.discard_reported(id);
            return Ok(());
        }
        // A leader that has removed itself goes on for a moment.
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

    /// Whether the caller may be a member, by the names in its certificate alone: that can be told before it
    /// has said anything. Without certificates, and to a new node without seeds, anybody may.
    #[must_use]
    pub fn knows(&self, caller: &Caller) -> bool {
        caller.names.is_none()
            || self.accepts_any_leader()
            || self.view(|view| view.has_member(|name| caller.may_be(name)))
    }

    /// As [`Self::knows`], after the members that this node knows have been asked who else is one.
    pub async fn comes_to_know(&self, caller: &Caller) -> bool {
        self.until_reported(|| self.knows(caller).then_some(()))
            .await
            .is_some()
    }

    /// Ready when the node `id` is no member any longer: what it has begun before must end.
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
        // Nobody knows better than a leader who belongs to the cluster.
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
        let metrics = self.core.raft.metrics();
        let logged = Arc::clone(&metrics.borrow().membership_config);
        self.core.replica.read(|applied| {
            read(&MembershipView {
                logged: &logged,
                applied,
                reported,
            })
        })
    }

    /// What a member has told of the others is not needed any longer once `sender`, a voter by this node's own log,
    /// speaks to it. Who has lied must not be believed for as long as the log is short of what he made up.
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

    /// A new node without seeds waits for an operator to have it added, by a leader of which it knows
    /// nothing: there is nobody whom it could ask.
    fn accepts_any_leader(&self) -> bool {
        let seeds = self.core.config.seeds.as_ref();
        seeds.is_some_and(Vec::is_empty) && self.view(|view| view.is_new())
    }

    /// What `find` finds, as soon as a member has told of it.
    async fn until_reported<T>(&self, find: impl Fn() -> Option<T>) -> Option<T> {
        let mut reported = self.core.reported_membership.subscribe();
        let mut discovered = pin!(self.discovery.read());
        loop {
            tokio::select! {
                biased;
                _ = &mut discovered => return find(),
                // Cannot fail: the sender is held here.
                _ = reported.changed() => {}
            }
            if let Some(found) = find() {
                return Some(found);
            }
        }
    }

    fn refuse_non_member(&self, caller: &Caller, id: NodeId) -> Status {
        let metrics = self.core.raft.metrics();
        let logged = Arc::clone(&metrics.borrow().membership_config);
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

/// Who may lead the cluster or ask for votes, as far as one node knows.
///
/// Raft itself asks nobody who he is: openraft takes entries from, and votes for, whoever comes with a
/// higher term. Sans-IO.
#[derive(Debug)]
struct MembershipView<'a> {
    /// The last membership in this node's log, committed or not.
    logged: &'a StoredMembership,
    /// What this node has applied. A leader that takes itself out leads until that is committed, and is
    /// in this membership alone by then.
    applied: &'a State,
    /// What a member has told of the membership: this node may have been down while it changed.
    reported: &'a StoredMembership,
}

impl MembershipView<'_> {
    /// The name of the voter `id`; none: it has no vote.
    fn voter(&self, id: NodeId) -> Option<&str> {
        let known = [self.logged, &self.applied.membership];
        let known = known.into_iter().find_map(|known| voter_in(known, id));
        known.or_else(|| {
            let is_gone = self.applied.table.is_removed(id);
            voter_in(self.reported, id).filter(|_| self.reported_is_current() && !is_gone)
        })
    }

    /// Whether a member has a name for which `is_match` holds.
    fn has_member(&self, is_match: impl Fn(&str) -> bool) -> bool {
        let reported = Some(self.reported).filter(|_| self.reported_is_current());
        let known = [self.logged, &self.applied.membership];
        let known = known.into_iter().chain(reported);
        let mut members = known.flat_map(|known| known.nodes());
        members.any(|(_, member)| is_match(&member.name))
    }

    /// True for a node that has no membership in its log: it was never a member, or has no entry yet.
    fn is_new(&self) -> bool {
        self.logged.nodes().next().is_none()
    }

    /// Until this node has applied the log as far: from there on it knows better by itself. What is in no
    /// log is the leader that a new node asks to be taken in.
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
    use crate::raft::{LogId, Member, Membership};

    fn log_id(index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(1, 1), index)
    }

    /// Of voters and learners, each with the name `n` and its id.
    fn membership(index: Option<u64>, voters: &[u64], learners: &[u64]) -> StoredMembership {
        let members = voters.iter().chain(learners).map(|id| {
            let name = format!("n{id}");
            let address = String::new();
            (*id, Member { name, address })
        });
        let members: BTreeMap<u64, Member> = members.collect();
        let voters = vec![voters.iter().copied().collect::<BTreeSet<u64>>()];
        StoredMembership::new(index.map(log_id), Membership::new(voters, members))
    }

    /// The voters among nodes 1 to 9.
    fn voters(
        logged: &StoredMembership,
        applied: (u64, &StoredMembership),
        reported: &StoredMembership,
    ) -> Vec<u64> {
        let applied = State {
            applied: Some(log_id(applied.0)),
            membership: applied.1.clone(),
            ..State::default()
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
