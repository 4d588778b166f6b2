use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tonic::Status;

use super::electorate::Electorate;
use crate::NodeId;
use crate::caller::Caller;
use crate::cluster::{self, Core, ReadGate, ask_who_belongs};
use crate::log_limit::LogLimit;
use crate::pb::peer as pb;
use crate::raft::{State, StoredMembership};

/// Who is heard on the port of peers (contract G1): a current member, whose certificate, name and id
/// belong together. Every call but `Hello` and `Join` passes here first.
///
/// Without certificates nobody can prove his name, and the id alone has to be a member's.
#[derive(Clone)]
pub struct PeerGate {
    core: Core,
    /// Asks the members that this node knows who else is one.
    asking: ReadGate<()>,
    log: Arc<LogLimit>,
}

/// What a node is to the cluster, by the log as far as it has been applied.
#[derive(Debug, PartialEq, Eq)]
enum Standing {
    /// A member of this name.
    Member(String),
    /// Its identity never comes back.
    Removed(String),
    Unknown,
}

/// Time from one question about strangers to the next at least, however many strangers come.
const SPACING: Duration = Duration::from_millis(250);

// === impl Standing ===

impl Standing {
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
        let asker = core.clone();
        let ask = move || {
            let core = asker.clone();
            async move { ask_who_belongs(&core).await }
        };
        Self {
            core: core.clone(),
            asking: ReadGate::new(ask, SPACING, &core.tasks),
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
        match self.standing(id) {
            Standing::Member(name) => self.check_name(caller, &name).map(|()| name),
            Standing::Removed(name) => Err(cluster::removed(&name, id)),
            Standing::Unknown => Err(self.refuse_stranger(caller, id)),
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
        match self.standing(from) {
            Standing::Removed(name) if !name.is_empty() => {
                self.check_name(caller, &name).map(|()| Some(from))
            }
            Standing::Removed(_) => Ok(Some(from)),
            Standing::Member(_) | Standing::Unknown => Ok(None),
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
            self.forget_hearsay(id);
            return Ok(());
        }
        // A leader that has removed itself goes on for a moment.
        if let Standing::Removed(name) = self.standing(id) {
            return Err(cluster::removed(&name, id));
        }
        if self.takes_anybody() {
            return Ok(());
        }
        let Some(name) = self.until_heard(|| self.voter(id)).await else {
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
            || self.takes_anybody()
            || self.electorate(|electorate| electorate.has_member(|name| caller.may_be(name)))
    }

    /// As [`Self::knows`], after the members that this node knows have been asked who else is one.
    pub async fn comes_to_know(&self, caller: &Caller) -> bool {
        self.until_heard(|| self.knows(caller).then_some(()))
            .await
            .is_some()
    }

    /// Ready when the node `id` is no member any longer: what it has begun before must end.
    pub async fn until_removed(&self, id: NodeId) {
        let mut changes = self.core.replica.membership_changes();
        while matches!(self.standing(id), Standing::Member(_)) {
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    fn standing(&self, id: NodeId) -> Standing {
        self.core.replica.read(|state| Standing::of(id, state))
    }

    fn voter(&self, id: NodeId) -> Option<String> {
        self.electorate(|electorate| electorate.voter(id).map(str::to_owned))
    }

    fn electorate<T>(&self, read: impl FnOnce(&Electorate<'_>) -> T) -> T {
        // Nobody knows better than a leader who belongs to the cluster.
        match self.core.is_leader() {
            true => self.electorate_by(&StoredMembership::default(), read),
            false => self.electorate_by(&self.core.heard.borrow(), read),
        }
    }

    fn electorate_by<T>(
        &self,
        heard: &StoredMembership,
        read: impl FnOnce(&Electorate<'_>) -> T,
    ) -> T {
        let metrics = self.core.raft.metrics();
        let logged = Arc::clone(&metrics.borrow().membership_config);
        self.core.replica.read(|applied| {
            read(&Electorate {
                logged: &logged,
                applied,
                heard,
            })
        })
    }

    /// What a member has told of the others is not needed any longer once `speaker`, a voter by this node's own log,
    /// speaks to it. Who has lied must not be believed for as long as the log is short of what he made up.
    fn forget_hearsay(&self, speaker: NodeId) {
        let nothing = StoredMembership::default();
        if *self.core.heard.borrow() == nothing {
            return;
        }
        let is_voter = |electorate: &Electorate<'_>| electorate.voter(speaker).is_some();
        if self.electorate_by(&nothing, is_voter) {
            self.core.heard.send_replace(nothing);
        }
    }

    /// A new node without seeds waits for an operator to have it added, by a leader of which it knows
    /// nothing: there is nobody whom it could ask.
    fn takes_anybody(&self) -> bool {
        let seeds = self.core.config.seeds.as_ref();
        seeds.is_some_and(Vec::is_empty) && self.electorate(|electorate| electorate.is_new())
    }

    /// What `find` finds, as soon as a member has told of it.
    async fn until_heard<T>(&self, find: impl Fn() -> Option<T>) -> Option<T> {
        let mut heard = self.core.heard.subscribe();
        let mut asked = pin!(self.asking.ask());
        loop {
            tokio::select! {
                biased;
                _ = &mut asked => return find(),
                // Cannot fail: the sender is held here.
                _ = heard.changed() => {}
            }
            if let Some(found) = find() {
                return Some(found);
            }
        }
    }

    fn refuse_stranger(&self, caller: &Caller, id: NodeId) -> Status {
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
