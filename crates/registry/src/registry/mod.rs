mod instances;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::RaftMetrics;
use openraft::error::Fatal;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Channel;

use crate::chronicle;
use crate::cluster::{self, Core, Drain, NoQuorum, RaftStatus, ReadGate};
use crate::config::Config;
use crate::joining::{JoinError, become_member, end_if_superseded};
use crate::leader::{Liveness, Membership, Operations, end_holds, keep_all_heard, keep_membership};
use crate::life::{LeaseKeeper, Life, Lifecycle, OwnLease};
use crate::pb::cluster::StatusResponse;
use crate::raft::Member;
use crate::raft::disk::{Environment, OpenError, OsEnvironment};
use crate::raft::wire::ClusterId;
use crate::raft::wire::Lane;
use crate::registrations::{ExpectedDomains, Reconciler, RegistrationError};
use crate::service::peer::{PeerGate, PeerServices};
use crate::service::{ApiServices, Changing, ClusterService, Observer, Pulse, RegistryService};
use crate::table::{Loss, Routes};
use crate::{
    ClusterVersion, DomainKey, Incarnation, Name, NewRegistration, NodeId, NodeInfo, NodeSecret,
    PeerAddress, Placement, PrepareDomain, Profile, RegistrationId, SeatRequest, UpgradeRequired,
};

/// One node's part of the registry: its copy of the component table, and the way to change it.
///
/// A handle; clones are of the same registry.
#[derive(Clone)]
pub struct Registry {
    pub(crate) core: Core,
    lifecycle: Lifecycle,
    observer: Observer,
    lease: OwnLease,
    pub(crate) changing: Changing,
    reconciler: Reconciler,
    expected: ExpectedDomains,
    membership: Membership,
    confirm: ReadGate<Result<u64, NoQuorum>>,
    alive: watch::Receiver<Option<Incarnation>>,
    gate: PeerGate,
    registration_time: Histogram,
}

// === opening and closing ===

impl Registry {
    /// Opens the data directory, or makes it, and starts Raft from what is there. The node takes
    /// part in nothing until [`Self::join`]; its peers reach it through the services returned.
    ///
    /// # Errors
    ///
    /// When the directory cannot be used; nothing in it is changed then.
    pub async fn open(config: Config) -> Result<(Self, PeerServices), OpenError> {
        Self::open_in(config, Arc::new(OsEnvironment)).await
    }

    /// As [`Self::open`], in an environment of the caller's.
    pub(crate) async fn open_in(
        config: Config,
        environment: Arc<dyn Environment>,
    ) -> Result<(Self, PeerServices), OpenError> {
        let core = Core::open(config, environment).await?;
        let tasks = core.tasks.clone();
        tasks.spawn(core.quorum.clone().follow(core.tasks.clone()));
        tasks.spawn(cluster::watch_leader(core.clone()));
        tasks.spawn(cluster::stand_when_wanted(core.clone()));
        tasks.spawn(end_if_superseded(core.clone()));
        let state = watch::Sender::new(Life::default());
        let (alive_tx, alive) = watch::channel(None);
        let (stale_tx, stale) = mpsc::channel(1);
        let reconciler = Reconciler::new(core.clone());
        tasks.spawn(reconciler.clone().run(state.clone(), stale_tx.clone()));
        tasks.spawn(reconciler.clone().follow());
        let expected = ExpectedDomains::new(core.clone());
        tasks.spawn(expected.clone().publish());
        let lifecycle = Lifecycle::new(core.clone(), state.clone());
        tasks.spawn(lifecycle.clone().renew(stale));
        tasks.spawn(lifecycle.clone().keep_announced());
        let (liveness, lease) = (Liveness::new(core.clone()), OwnLease::new());
        let keeper = LeaseKeeper::new(core.clone(), liveness.clone(), lease.clone());
        tasks.spawn(keeper.keep_lease(state.subscribe(), alive_tx, stale_tx));
        tasks.spawn(liveness.clone().expire_leases());
        tasks.spawn(end_holds(core.clone()));
        tasks.spawn(chronicle::follow(core.clone(), alive.clone()));

        let gate = PeerGate::new(&core);
        let membership = Membership::new(core.clone(), liveness.clone());
        tasks.spawn(keep_membership(membership.clone()));
        tasks.spawn(keep_all_heard(membership.clone()));
        let operations = Operations::new(membership.clone());
        let services = PeerServices::new(&core, &gate, &membership, &operations, &reconciler);
        let registry = Self {
            lifecycle,
            observer: Observer::new(core.clone(), liveness, lease.clone()),
            lease,
            changing: Changing::new(core.clone(), operations, reconciler.clone()),
            reconciler,
            expected,
            membership,
            confirm: cluster::confirmation(&core),
            alive,
            gate,
            registration_time: Histogram::new(exponential_buckets(0.001, 2.0, 14)),
            core,
        };
        tasks.spawn(registry.observer.clone().keep_comparing());
        let watched = registry.clone();
        tasks.spawn(cluster::watch_round_trips(
            registry.core.clone(),
            move || watched.suspect_members(),
        ));
        Ok((registry, services))
    }

    /// The members with which replication may be failing. Empty in a healthy cluster.
    fn suspect_members(&self) -> BTreeSet<u64> {
        if !self.lease.runs() {
            let members = Arc::clone(&self.core.raft.metrics().borrow().membership_config);
            members.voter_ids().collect()
        } else if self.core.is_leader() {
            self.membership.late()
        } else {
            BTreeSet::new()
        }
    }

    /// Becomes a member of the cluster, forming it with the other founders if there is none yet,
    /// and begins a life in it. Takes as long as that takes; says now and then in the log what it
    /// waits for. Cancel safe.
    ///
    /// # Errors
    ///
    /// When it will never succeed as things are configured.
    pub async fn join(&self) -> Result<Incarnation, JoinError> {
        self.core.may_stand.store(true, Ordering::Relaxed);
        become_member(&self.core).await?;
        self.elect_if_sole_voter().await;
        let incarnation = self.lifecycle.begin().await?;
        self.lifecycle.settled(incarnation).await;
        let mut alive = self.incarnation();
        // Fails after the end of everything only.
        let _ = alive.wait_for(|alive| *alive >= Some(incarnation)).await;
        // That a leader is there again is noted a moment later, and nothing is registered before.
        self.core.quorum.until_found().await;
        Ok(incarnation)
    }

    /// The only voter need not wait for anybody before it leads.
    async fn elect_if_sole_voter(&self) {
        let alone = {
            let metrics = self.core.raft.metrics();
            let metrics = metrics.borrow();
            metrics.current_leader.is_none()
                && metrics.membership_config.voter_ids().eq([self.core.id().0])
        };
        if alone && let Err(error) = self.core.raft.trigger().elect().await {
            tracing::debug!(%error, "Cannot stand for election");
        }
    }

    /// Has another voter lead, if this node does, before it takes no more part: an election would keep
    /// everybody waiting. Bounded in time. False if it did not lead, or an election has to follow: the log
    /// says why.
    pub async fn transfer_leadership(&self) -> bool {
        self.membership.transfer_leadership().await
    }

    /// Leaves the cluster's duties: the node's registrations go at once, then [`Self::shutdown`].
    /// Bounded in time.
    pub async fn leave(&self) {
        self.lifecycle.end().await;
        self.shutdown().await;
    }

    /// Stops, without a word to the cluster, and closes the files.
    pub async fn shutdown(&self) {
        self.core.tasks.end().await;
        if let Err(error) = self.core.raft.shutdown().await {
            tracing::debug!(%error, "Raft shutdown failed");
        }
        self.core.store.close().await;
    }

    /// Resolves when Raft or its storage has failed for good (a full disk, for one), or the cluster
    /// does not have this node any longer, with the reason: the node must exit. Pending for ever after an orderly end.
    pub async fn failed(&self) -> String {
        let mut fatal = self.core.fatal.subscribe();
        let refused = async {
            match fatal.wait_for(Option::is_some).await {
                Ok(reason) => reason.clone().unwrap_or_default(),
                Err(_) => std::future::pending().await,
            }
        };
        tokio::select! {
            reason = refused => reason,
            reason = self.raft_failed() => reason,
        }
    }

    /// True once this node has learnt that the cluster does not have it any longer.
    #[must_use]
    pub fn was_removed(&self) -> bool {
        self.core.was_removed.load(Ordering::Relaxed)
    }

    async fn raft_failed(&self) -> String {
        match wait_for_raft_exit(self.core.raft.metrics()).await {
            Fatal::Stopped => std::future::pending().await,
            Fatal::StorageError(error) => self.core.storage_failure(error),
            Fatal::Panicked => "Raft has panicked: see the log".to_owned(),
        }
    }
}

/// Waits until Raft has ended, and says how.
pub(crate) async fn wait_for_raft_exit(
    mut metrics: watch::Receiver<RaftMetrics<u64, Member>>,
) -> Fatal<u64> {
    loop {
        let state = metrics.borrow_and_update().running_state.clone();
        if let Err(fatal) = state {
            return fatal;
        }
        // It says why it ends, unless it panics.
        if metrics.changed().await.is_err() {
            return Fatal::Panicked;
        }
    }
}

// === registrations ===

impl Registry {
    /// Registers a name. When this returns `Ok` the registration is committed in
    /// the cluster and in this node's table. If the future is dropped before it is ready, call
    /// [`Self::unregister`].
    ///
    /// An earlier registration of this node for the same name stands back, and comes back should this one
    /// fail or end before it is unregistered itself. Whether a newcomer may have the name is the caller's
    /// decision (contract S8). What it means for other nodes, its [`Claim`](crate::Claim) says; the log
    /// decides.
    ///
    /// Under [`OnNoQuorum::AcceptLocal`](crate::OnNoQuorum::AcceptLocal) it returns `Ok` without quorum as well; the name is in no
    /// table until there is one (contract R6).
    ///
    /// # Errors
    ///
    /// When another node has the name, and one of the two does not share it. When the cluster cannot
    /// commit it in time (a few seconds), or at once if it is known not to; should it be committed
    /// after all, it is undone.
    pub async fn register(&self, new: NewRegistration) -> Result<(), RegistrationError> {
        self.register_instance(new, Placement::default()).await
    }

    /// Like [`Self::register`], for one of several instances.
    ///
    /// # Errors
    ///
    /// Also [`RegistrationError::Taken`] if another instance has a different policy, and
    /// [`RegistrationError::Refused`] if the cluster does not [support](Self::supports_replicas) the placement.
    pub async fn register_instance(
        &self,
        new: NewRegistration,
        placement: Placement,
    ) -> Result<(), RegistrationError> {
        self.register_seated(new, placement, None).await
    }

    /// Like [`Self::register_instance`], with a seat if there is a request for one. Below cluster version 4 the request
    /// waits for the upgrade, without its token.
    ///
    /// # Errors
    ///
    /// Also [`RegistrationError::Taken`] if the instance cannot be resumed.
    pub async fn register_seated(
        &self,
        new: NewRegistration,
        placement: Placement,
        request: Option<SeatRequest>,
    ) -> Result<(), RegistrationError> {
        if placement != Placement::default() {
            self.require_replicas("a listener with balance or conflict_behaviour = \"share\"")?;
        }
        // A drained node still registers the names with which it hands over its uplinks.
        if self.core.drain.is_drained() && new.name.domain.is_domain() {
            let reason = "this node is drained".to_owned();
            return Err(RegistrationError::Refused(reason));
        }
        // Version 1 drops the flag, which would expose the component to remote servers.
        if new.internal && self.core.has_joined_member_below(ClusterVersion::V2) {
            let feature = "an uplink or a listener with s2s = false";
            let supported = self.core.check_version(ClusterVersion::V2, feature);
            supported.map_err(|error| RegistrationError::Refused(error.to_string()))?;
        }
        let start = Instant::now();
        self.reconciler.register(new, placement, request).await?;
        self.registration_time
            .observe(start.elapsed().as_secs_f64());
        Ok(())
    }

    /// Whether `id` holds the name, or asks for it: false once it has lost it to another node (see
    /// [`Self::losses`]).
    #[must_use]
    pub fn holds(&self, name: &Name, id: RegistrationId) -> bool {
        self.reconciler.has(name, id)
    }

    /// Who loses its name to another node, from now on: a component of this node that does must be
    /// disconnected with `conflict` (contract S8). What this node misses, after a snapshot, concerns other nodes
    /// only. Ends with the registry.
    #[must_use]
    pub fn losses(&self) -> mpsc::UnboundedReceiver<Loss> {
        self.reconciler.losses()
    }

    /// How many components of this node are in no table yet: accepted without quorum, or about to
    /// be registered anew.
    #[must_use]
    pub fn unpublished(&self) -> usize {
        self.reconciler.unpublished()
    }

    /// Gives a name up, if `id` still holds it (contract R5). Returns at once; repeated until the table
    /// says so.
    pub fn unregister(&self, name: &Name, id: RegistrationId) {
        self.reconciler.unregister(name, id);
    }

    /// Waits until this node's table has everything that was committed before this call, and
    /// returns the log index that it reflects then (contract R7). Many callers cost one question
    /// to the leader.
    ///
    /// # Errors
    ///
    /// When no majority answers in time (two seconds by default).
    pub async fn confirm(&self) -> Result<u64, NoQuorum> {
        self.confirm.confirm().await
    }

    /// Components of these names, and of no others, are expected from now on though nobody holds them: their
    /// senders wait for them for so many milliseconds, and are never told that they are unknown (contract P1).
    pub fn expect(&self, names: impl IntoIterator<Item = (Name, u32)>) {
        self.expected.replace(names);
    }

    /// The names under which components of `domain` register: itself, and its prefixes under hosts that some node
    /// serves (contract R4).
    #[must_use]
    pub fn names_of(&self, domain: &DomainKey) -> Vec<Name> {
        self.core.replica.read(|state| state.table.names_of(domain))
    }

    /// Since when the component of `domain` has no routes, and for how long it is waited for (contract P1, P2), which
    /// may be over. None: it is not expected, and was not there lately.
    #[must_use]
    pub fn absence(&self, domain: &DomainKey) -> Option<(Instant, Duration)> {
        let (connected, absence) = self.core.replica.read(|state| {
            let connected = state.table.instances(domain);
            let connected = connected.first().map(|(_, row)| row.hold_ms);
            (connected, state.table.away.get(domain.as_ref()))
        });
        let left_at = || self.routes().left_at(domain.as_ref());
        let (since, hold_ms) = match (connected, absence) {
            // The routes follow the table.
            (Some(hold_ms), _) => (Instant::now(), hold_ms),
            (None, Some(absence)) => (left_at(), absence.hold_ms),
            (None, None) => (left_at(), self.expected.hold_ms(domain.as_ref())?),
        };
        Some((since, Duration::from_millis(hold_ms.into())))
    }

    /// The read side of the table, for routing.
    #[must_use]
    pub fn routes(&self) -> &Arc<Routes> {
        self.core.replica.routes()
    }
}

// === who and where ===

impl Registry {
    /// This node's identity.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        self.core.id()
    }

    /// What this node is called.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.core.config.node
    }

    /// What this node has given as its [`secret`](Config::secret).
    #[must_use]
    pub fn secret(&self) -> &NodeSecret {
        &self.core.config.secret
    }

    /// What each node has given as its [`secret`](Config::secret).
    #[must_use]
    pub fn secrets(&self) -> Vec<NodeSecret> {
        self.core.replica.read(|state| {
            let nodes = state.table.nodes();
            nodes.map(|(_, row)| row.secret.clone()).collect()
        })
    }

    /// Who is heard on `cluster.listen`, for other services there.
    #[must_use]
    pub fn peer_gate(&self) -> PeerGate {
        self.gate.clone()
    }

    /// The connection to `cluster.listen` of another node, for calls of services that are not the registry's.
    ///
    /// # Errors
    ///
    /// When its address is none.
    pub fn channel(&self, node: &NodeInfo) -> Result<Channel, Status> {
        let peer = PeerAddress {
            address: node.address.to_string(),
            name: Some(node.name.to_string()),
        };
        self.core.channel(peer, Lane::Operator)
    }

    /// The names of the other members that are not in the table: they have stopped, died or are cut off.
    #[must_use]
    pub fn absent_members(&self) -> Vec<String> {
        let members = Arc::clone(&self.core.raft.metrics().borrow().membership_config);
        let is_absent = |id| {
            id != self.node_id() && self.routes().node(id).is_none() && !self.core.is_removed(id)
        };
        let absent = members.nodes().filter(|(id, _)| is_absent(NodeId(**id)));
        absent.map(|(_, member)| member.name.clone()).collect()
    }

    /// The index of the Raft log that this node has applied.
    #[must_use]
    pub fn revision(&self) -> u64 {
        *self.core.replica.applied().borrow()
    }

    /// The highest version that all members are known to support, including members that are down. Costs one atomic load.
    ///
    /// It falls when a member is downgraded, and is [`ClusterVersion::V1`] until a new member has joined for the first
    /// time. Check it before writing a new format, not before using state that is already in the table.
    #[must_use]
    pub fn cluster_version(&self) -> ClusterVersion {
        self.core.replica.cluster_version()
    }

    /// Checks that all members support `needed`. Waits up to two seconds for a member that is just joining.
    ///
    /// # Errors
    ///
    /// When a member is older or has never joined. The message names `feature` and those members.
    pub async fn require_version(
        &self,
        needed: ClusterVersion,
        feature: &str,
    ) -> Result<(), UpgradeRequired> {
        self.core.require_version(needed, feature).await
    }

    /// The cluster that this node belongs to, once it belongs to one.
    #[must_use]
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.core.cluster()
    }

    /// This node's present life: none while it is not joined, has not registered its components
    /// anew after the cluster had given it up, or cannot renew its lease.
    #[must_use]
    pub fn incarnation(&self) -> watch::Receiver<Option<Incarnation>> {
        self.alive.clone()
    }

    /// Whether nothing can be registered, since no majority of the voters answers.
    #[must_use]
    pub fn quorum_lost(&self) -> watch::Receiver<bool> {
        self.core.quorum.subscribe()
    }

    /// True while this node's lease runs, so that nobody can have given it up yet. Never true for
    /// longer than the leader's side of the lease; where [`Self::incarnation`] needs a moment to
    /// follow, as after the process was stopped for a while, this is exact. Costs a look at the
    /// clock.
    #[must_use]
    pub fn lease_runs(&self) -> bool {
        self.lease.runs()
    }

    /// True while an operator wants this node to take no components.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.core.drain.is_drained()
    }

    /// What operators want of this node's ports.
    #[must_use]
    pub fn drain(&self) -> &Drain {
        &self.core.drain
    }

    /// What this node says of itself from now on.
    pub fn set_profile(&self, profile: Arc<dyn Profile>) {
        self.core.profile.send_replace(Some(profile));
    }

    /// In how many keys the configurations of the nodes differed a few seconds ago, where they must agree.
    #[must_use]
    pub fn config_differences(&self) -> usize {
        self.observer.differences()
    }

    /// The cluster as this node sees it, and what is wrong with it. Asks the other nodes, for a second at most.
    pub async fn status(&self) -> StatusResponse {
        self.observer.describe().await
    }

    /// The gRPC services for operators and programs, for `api.listen`. What they are asked for is
    /// prepared by `prepare`.
    #[must_use]
    pub fn api_services(&self, prepare: PrepareDomain) -> ApiServices {
        let core = self.core.clone();
        let cluster_id = move || core.cluster().map_or(0, |id| id.0);
        ApiServices::new(
            RegistryService::new(
                Arc::clone(&self.core.replica),
                self.confirm.clone(),
                Pulse::new(self.confirm.clone(), cluster_id, &self.core.tasks),
                prepare,
            ),
            ClusterService::new(self.observer.clone(), self.changing.clone()),
        )
    }
}

// === metrics ===

impl Registry {
    /// Where Raft stands on this node.
    #[must_use]
    pub fn raft_status(&self) -> RaftStatus {
        self.core.raft_status()
    }

    /// Seconds that each append to the log took, with its fsync.
    #[must_use]
    pub fn fsync_time(&self) -> Histogram {
        self.core.store.fsync_time.clone()
    }

    /// Seconds that each successful [`Self::register`] took.
    #[must_use]
    pub fn registration_time(&self) -> Histogram {
        self.registration_time.clone()
    }
}
