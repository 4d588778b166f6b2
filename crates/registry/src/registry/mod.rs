//! The crate's public handle, which wires the other folders together.
//!
//! Owns the start and shutdown of all background tasks, and delegates everything else. May call
//! every other folder. Start at [`Registry::open`], then read [`Registry::join`] and
//! [`Registry::register`].

mod faults;
mod instances;
mod restart;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::RaftMetrics;
use openraft::error::Fatal;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};
use tonic::Status;
use tonic::transport::Channel;

pub use self::restart::ClusterMember;
use crate::cluster::{self, Core, Drain, NoQuorum, RaftStatus, ReadCoalescer};
use crate::config::Config;
use crate::incarnation::{
    IncarnationState, LeaseKeeper, Lifecycle, OwnLease, keep_lease_through_stalls,
};
use crate::joining::{JoinError, become_member, fail_if_superseded, refuse_if_copy};
use crate::leader::{
    LeaseManager, MembershipManager, expire_holds, maintain_membership, rebalance_leadership,
};
use crate::pb::cluster::StatusResponse;
use crate::profile::HashedProfile;
use crate::raft::RaftMember;
use crate::raft::disk::{OpenError, OsEnvironment, RegistryEnvironment};
use crate::raft::wire::{ChannelKind, ClusterId};
use crate::registrations::{DomainClaims, PendingRegistration, Reconciler, RegistrationError};
use crate::service::peer::{PeerGate, PeerServices};
use crate::service::{
    ApiServices, ClusterService, DomainsService, FreshnessCheck, RegistryService, StatusCollector,
};
use crate::table::{Loss, Routes};
use crate::timers::STALL_LIMIT;
use crate::{
    ClusterVersion, DomainKey, Incarnation, InstanceRequest, Name, NewRegistration, NodeId,
    NodeInfo, NodeSecret, PeerAddress, Placement, PrepareDomain, Profile, RegistrationId,
    event_log,
};

/// One node's handle to the registry: reads its copy of the component table and proposes changes.
///
/// Clones refer to the same registry.
#[derive(Clone)]
pub struct Registry {
    pub(crate) core: Core,
    lifecycle: Lifecycle,
    observer: StatusCollector,
    lease: OwnLease,
    reconciler: Reconciler,
    claims: DomainClaims,
    membership: MembershipManager,
    confirm: ReadCoalescer<Result<u64, NoQuorum>>,
    alive: watch::Receiver<Option<Incarnation>>,
    gate: PeerGate,
    registration_time: Histogram,
}

// === opening and closing ===

impl Registry {
    /// Opens or creates the data directory and starts Raft from it. The node stays passive until
    /// [`Self::join`]. Peers reach it through the returned services.
    ///
    /// # Errors
    ///
    /// If the directory cannot be used. It is then left unchanged.
    pub async fn open(config: Config) -> Result<(Self, PeerServices), OpenError> {
        Self::open_in(config, Arc::new(OsEnvironment)).await
    }

    /// Like [`Self::open`], with a custom environment.
    ///
    /// The body of an `async fn` is compiled in the crate that polls it. This function and others
    /// that reach into Raft box their futures, so that the node does not compile openraft again.
    pub fn open_in(
        config: Config,
        environment: Arc<dyn RegistryEnvironment>,
    ) -> BoxFuture<'static, Result<(Self, PeerServices), OpenError>> {
        Box::pin(Self::start(config, environment))
    }

    async fn start(
        config: Config,
        environment: Arc<dyn RegistryEnvironment>,
    ) -> Result<(Self, PeerServices), OpenError> {
        let core = Core::open(config, environment).await?;
        let tasks = core.tasks.clone();
        tasks.spawn(core.store.stall.clone().monitor(tasks.clone()));
        tasks.spawn(cluster::fetch_while_stalled(core.clone()));
        tasks.spawn(core.quorum.clone().monitor(core.tasks.clone()));
        tasks.spawn(cluster::watch_leader(core.clone()));
        tasks.spawn(cluster::run_pre_vote(core.clone()));
        tasks.spawn(cluster::find_moved_members(core.clone()));
        tasks.spawn(fail_if_superseded(core.clone()));
        let state = watch::Sender::new(IncarnationState::default());
        let (alive_tx, alive) = watch::channel(None);
        let (stale_tx, stale) = mpsc::channel(1);
        let reconciler = Reconciler::new(core.clone());
        tasks.spawn(reconciler.clone().run(state.clone(), stale_tx.clone()));
        tasks.spawn(reconciler.clone().follow());
        let claims = DomainClaims::new(core.clone());
        tasks.spawn(claims.clone().publish());
        let lifecycle = Lifecycle::new(core.clone(), state.clone());
        tasks.spawn(lifecycle.clone().rejoin_when_stale(stale));
        let (liveness, lease) = (LeaseManager::new(core.clone()), OwnLease::new());
        let keeper = LeaseKeeper::new(core.clone(), liveness.clone(), lease.clone());
        tasks.spawn(keeper.run(state.subscribe(), alive_tx, stale_tx));
        tasks.spawn(keep_lease_through_stalls(core.clone(), lease.clone()));
        tasks.spawn(liveness.clone().expire_leases());
        let membership = MembershipManager::new(core.clone(), liveness.clone());
        tasks.spawn(expire_holds(core.clone(), liveness.clone()));
        tasks.spawn(event_log::log_events(core.clone(), alive.clone()));

        let gate = PeerGate::new(&core);
        tasks.spawn(maintain_membership(membership.clone()));
        tasks.spawn(rebalance_leadership(membership.clone()));
        let services = PeerServices::new(&core, &gate, &membership, &reconciler, claims.declared());
        let registry = Self {
            lifecycle,
            observer: StatusCollector::new(core.clone(), liveness, lease.clone()),
            lease,
            reconciler,
            claims,
            membership,
            confirm: cluster::quorum_reads(&core, cluster::MIN_CONFIRM_INTERVAL),
            alive,
            gate,
            registration_time: Histogram::new(exponential_buckets(0.001, 2.0, 14)),
            core,
        };
        tasks.spawn(registry.observer.clone().compare_periodically());
        let watched = registry.clone();
        tasks.spawn(cluster::watch_round_trips(
            registry.core.clone(),
            move || watched.suspect_members(),
        ));
        Ok((registry, services))
    }

    /// The members with which replication may be failing. Empty in a healthy cluster.
    fn suspect_members(&self) -> BTreeSet<u64> {
        if !self.lease.is_valid() {
            let members = self.core.membership();
            members.voter_ids().collect()
        } else if self.core.is_leader() {
            self.membership.overdue_members()
        } else {
            BTreeSet::new()
        }
    }

    /// Becomes a member of the cluster and starts an incarnation. If there is no cluster yet, forms
    /// it with the other initial members.
    ///
    /// Has no timeout, and periodically logs what it is waiting for. Cancel safe.
    ///
    /// # Errors
    ///
    /// If joining can never succeed with this configuration.
    pub async fn join(&self) -> Result<Incarnation, JoinError> {
        refuse_if_copy(&self.core).await?;
        self.core.may_campaign.store(true, Ordering::Relaxed);
        become_member(&self.core).await?;
        self.elect_if_sole_voter().await;
        let incarnation = self.lifecycle.begin().await?;
        self.core.check_releases().await?;
        self.core
            .tasks
            .spawn(cluster::fail_beside_old_release(self.core.clone()));
        self.lifecycle.settled(incarnation).await;
        let mut alive = self.incarnation();
        // Fails only after shutdown.
        let _ = alive.wait_for(|alive| *alive >= Some(incarnation)).await;
        // The quorum state lags the election slightly, and registrations fail until it catches up.
        self.core.quorum.until_restored().await;
        Ok(incarnation)
    }

    /// Starts an election at once if this node is the only voter.
    async fn elect_if_sole_voter(&self) {
        let alone = {
            let metrics = self.core.raft.metrics();
            let metrics = metrics.borrow();
            metrics.current_leader.is_none() && cluster::is_sole_voter(&metrics)
        };
        if alone
            && self.core.is_electable().await
            && let Err(error) = self.core.raft.trigger().elect().await
        {
            tracing::debug!(%error, "Cannot stand for election");
        }
    }

    /// Hands leadership to another voter before this node stops, which saves the cluster an
    /// election. Has a timeout.
    ///
    /// Returns false if this node was not the leader or the transfer failed. The log gives the
    /// reason.
    pub async fn transfer_leadership(&self) -> bool {
        self.membership.transfer_leadership().await
    }

    /// Leaves gracefully: removes the node's registrations at once, then calls [`Self::shutdown`].
    /// Has a timeout.
    pub async fn leave(&self) {
        self.lifecycle.end().await;
        self.shutdown().await;
    }

    /// Stops without notifying the cluster, and closes the files unless the disk has stalled.
    pub async fn shutdown(&self) {
        self.core.tasks.end().await;
        let closed = async {
            if let Err(error) = self.core.raft.shutdown().await {
                tracing::debug!(%error, "Raft shutdown failed");
            }
            self.core.store.close().await;
        };
        if timeout(STALL_LIMIT.saturating_sub(self.disk_stall()), closed)
            .await
            .is_err()
        {
            let data_dir = self.core.config.data_dir.display();
            tracing::warn!(event = "close_timed_out", %data_dir, "Stopping without waiting for the stalled disk");
        }
    }

    /// Resolves with the reason when the node must exit: Raft or its storage has failed permanently
    /// (on a full disk, for example), or the node is no longer a member. Never resolves after an
    /// orderly shutdown.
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

    /// Whether this node has learnt that it was removed from the cluster.
    #[must_use]
    pub fn was_removed(&self) -> bool {
        self.core.was_removed.load(Ordering::Relaxed)
    }

    async fn raft_failed(&self) -> String {
        // These close with Raft too, and do not wake this task for each entry.
        let mut rare = self.core.raft.server_metrics();
        while rare.changed().await.is_ok() {}
        match wait_for_raft_exit(self.core.raft.metrics()).await {
            Fatal::Stopped => std::future::pending().await,
            Fatal::StorageError(error) => self.core.storage_failure(error),
            Fatal::Panicked => "Raft has panicked: see the log".to_owned(),
        }
    }
}

/// Waits until Raft has stopped, and returns the reason.
pub(crate) async fn wait_for_raft_exit(
    mut metrics: watch::Receiver<RaftMetrics<u64, RaftMember>>,
) -> Fatal<u64> {
    loop {
        let state = metrics.borrow_and_update().running_state.clone();
        if let Err(fatal) = state {
            return fatal;
        }
        // Raft publishes a reason before it stops, unless it panics.
        if metrics.changed().await.is_err() {
            return Fatal::Panicked;
        }
    }
}

// === registrations ===

impl Registry {
    /// Registers a name. On `Ok`, the registration is committed and applied to this node's table.
    /// If the future is dropped early, call [`Self::unregister`].
    ///
    /// It replaces this node's earlier registration of the name. That one is restored if this one
    /// fails or ends while the earlier one is still registered. The caller decides whether a
    /// newcomer may replace it (contract S8). Conflicts with other nodes are decided in log order,
    /// according to the [`Claim`](crate::Claim).
    ///
    /// With [`OnNoQuorum::AcceptLocal`](crate::OnNoQuorum::AcceptLocal), it also returns `Ok`
    /// without a quorum. The name is then in no table until the quorum returns (contract R6).
    ///
    /// # Errors
    ///
    /// If another node holds the name and either claim is exclusive. If the cluster cannot commit
    /// it within a few seconds, or at once if the quorum is known to be lost; a late commit is
    /// undone.
    pub async fn register(&self, new: NewRegistration) -> Result<(), RegistrationError> {
        let pending = self.request(new, Placement::default(), None)?;
        self.outcome(pending).await
    }

    /// Starts to [register](Self::register) one of several instances, with an instance record if there
    /// is a `request`. [`Self::outcome`] must follow.
    ///
    /// # Errors
    ///
    /// When this node is drained.
    pub fn request(
        &self,
        new: NewRegistration,
        placement: Placement,
        request: Option<InstanceRequest>,
    ) -> Result<PendingRegistration, RegistrationError> {
        // A drained node still registers the names with which it hands over its uplinks.
        if self.core.drain.is_drained() && new.name.domain.is_domain() {
            let reason = "this node is drained".to_owned();
            return Err(RegistrationError::Refused(reason));
        }
        Ok(self.reconciler.request(new, placement, request))
    }

    /// Waits until a [request](Self::request) is decided.
    ///
    /// # Errors
    ///
    /// As [`Self::register`]. Also [`RegistrationError::Taken`] if another instance has a different
    /// policy, or this one cannot be resumed.
    pub async fn outcome(&self, pending: PendingRegistration) -> Result<(), RegistrationError> {
        let start = pending.since;
        self.reconciler.outcome(pending).await?;
        self.registration_time
            .observe(start.elapsed().as_secs_f64());
        Ok(())
    }

    /// Whether `id` is a pending or accepted registration of `name`. False once it has lost the
    /// name to another node (see [`Self::losses`]).
    #[must_use]
    pub fn holds(&self, name: &Name, id: RegistrationId) -> bool {
        self.reconciler.has(name, id)
    }

    /// Subscribes to the registrations that lose their name to another node. A component of this
    /// node that does must be disconnected with `conflict` (contract S8).
    ///
    /// A snapshot can hide losses of other nodes, but not of this one. The channel closes with the
    /// registry.
    #[must_use]
    pub fn losses(&self) -> mpsc::UnboundedReceiver<Loss> {
        self.reconciler.losses()
    }

    /// The number of this node's components that are not in the table yet, because they were
    /// accepted without quorum or are about to be registered again.
    #[must_use]
    pub fn unpublished(&self) -> usize {
        self.reconciler.unpublished()
    }

    /// Releases a name if `id` still holds it (contract R5). Returns at once, and retries in the
    /// background until the change is committed.
    pub fn unregister(&self, name: &Name, id: RegistrationId) {
        self.reconciler.change(|rows| rows.release(name, id));
    }

    /// Performs a quorum read: waits until this node's table has everything committed before the
    /// call, and returns its log index (contract R7). Concurrent callers share one request to the
    /// leader.
    ///
    /// # Errors
    ///
    /// If no majority responds in time (two seconds by default).
    pub async fn confirm(&self) -> Result<u64, NoQuorum> {
        self.confirm.confirm().await
    }

    /// Replaces the set of names that this node expects, each with its hold in milliseconds. While
    /// such a name has no holder, senders wait for it and are never told that it is unknown
    /// (contract P1). A name that leaves the set is released (P3).
    pub fn expect(&self, names: impl IntoIterator<Item = (Name, u32)>) {
        self.claims.expect(names);
    }

    /// Whose the domains without a component are.
    #[must_use]
    pub const fn claims(&self) -> &DomainClaims {
        &self.claims
    }

    /// The names under which components of `domain` register: itself, and its prefixes under hosts
    /// that some node serves (contract R4).
    #[must_use]
    pub fn names_of(&self, domain: &DomainKey) -> Vec<Name> {
        self.core.replica.read(|state| state.table.names_of(domain))
    }

    /// When `domain` lost its routes, and its hold, which may have ended (contract P1, P2). `None`
    /// if the domain is neither expected nor recently seen.
    #[must_use]
    pub fn absence(&self, domain: &DomainKey) -> Option<(Instant, Duration)> {
        let (hold_ms, has_holder) = self.claims.hold_ms(domain)?;
        let since = match has_holder {
            // The routes are about to follow the table.
            true => Instant::now(),
            false => self.routes().left_at(domain.as_ref()),
        };
        Some((since, Duration::from_millis(hold_ms.into())))
    }

    /// The index that routing reads.
    #[must_use]
    pub fn routes(&self) -> &Arc<Routes> {
        self.core.replica.routes()
    }
}

// === node and cluster state ===

impl Registry {
    /// This node's id.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        self.core.id()
    }

    /// This node's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.core.config.node
    }

    /// This node's [`secret`](Config::secret).
    #[must_use]
    pub fn secret(&self) -> &NodeSecret {
        &self.core.config.secret
    }

    /// The [`secret`](Config::secret) of every node.
    #[must_use]
    pub fn secrets(&self) -> Vec<NodeSecret> {
        self.core.replica.read(|state| {
            let nodes = state.table.nodes();
            nodes.map(|(_, row)| row.secret.clone()).collect()
        })
    }

    /// The authorisation check of `cluster.listen`, for other services on that port.
    #[must_use]
    pub fn peer_gate(&self) -> PeerGate {
        self.gate.clone()
    }

    /// The connection to another node's `cluster.listen`, for calls to services other than the
    /// registry's.
    ///
    /// # Errors
    ///
    /// If the node's address is invalid.
    pub fn channel(&self, node: &NodeInfo) -> Result<Channel, Status> {
        let peer = PeerAddress {
            address: node.address.to_string(),
            name: Some(node.name.to_string()),
        };
        self.core.channel(peer, ChannelKind::Operator)
    }

    /// The names of the other members that are not in the table: they have stopped, died or are cut
    /// off. Members that have never joined are left out.
    #[must_use]
    pub fn absent_members(&self) -> Vec<String> {
        let members = self.core.membership();
        let is_absent = |id| {
            let has_joined = self
                .core
                .replica
                .read(|state| state.table.node(id).is_some());
            id != self.node_id()
                && has_joined
                && self.routes().node(id).is_none()
                && !self.core.is_removed(id)
        };
        let absent = members.nodes().filter(|(id, _)| is_absent(NodeId(**id)));
        absent.map(|(_, member)| member.name.clone()).collect()
    }

    /// The index of the Raft log that this node has applied.
    #[must_use]
    pub fn revision(&self) -> u64 {
        *self.core.replica.applied().borrow()
    }

    /// The highest version that all members are known to support, including members that are down.
    ///
    /// It is at least 4, and falls when a member is downgraded. A member that has never joined does not
    /// count. Check it before writing a new format, not before using state that
    /// is already in the table.
    #[must_use]
    pub fn cluster_version(&self) -> ClusterVersion {
        self.core.replica.cluster_version()
    }

    /// The cluster's id, once this node belongs to one.
    #[must_use]
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.core.cluster()
    }

    /// Subscribes to this node's current incarnation. It is `None` while the node is not joined,
    /// cannot renew its lease, or is still registering its components again after being declared
    /// dead.
    #[must_use]
    pub fn incarnation(&self) -> watch::Receiver<Option<Incarnation>> {
        self.alive.clone()
    }

    /// Subscribes to whether the quorum is lost, in which case nothing can be registered.
    #[must_use]
    pub fn quorum_lost(&self) -> watch::Receiver<bool> {
        self.core.quorum.subscribe()
    }

    /// Whether this node's lease is valid, so that it cannot have been declared dead.
    ///
    /// Never true for longer than the leader's side of the lease. It is exact even when
    /// [`Self::incarnation`] lags, as after the process was suspended. Costs one clock read.
    #[must_use]
    pub fn has_valid_lease(&self) -> bool {
        self.lease.is_valid()
    }

    /// Whether an operator has drained this node, so that it accepts no components.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.core.drain.is_drained()
    }

    /// This node's drain state.
    #[must_use]
    pub fn drain(&self) -> &Drain {
        &self.core.drain
    }

    /// Sets the source of this node's version, settings and findings in the cluster status.
    pub fn set_profile(&self, profile: Arc<dyn Profile>) {
        self.core
            .profile
            .send_replace(Some(HashedProfile::new(profile)));
    }

    /// The number of configuration keys that must match across nodes, but differed a few seconds
    /// ago.
    #[must_use]
    pub fn config_differences(&self) -> usize {
        self.observer.differences()
    }

    /// The cluster's status and problems as this node sees them. Queries the other nodes for at
    /// most a second.
    pub async fn status(&self) -> StatusResponse {
        self.observer.describe().await
    }

    /// The gRPC services for `api.listen`. `prepare` normalises the domains in requests.
    #[must_use]
    pub fn api_services(&self, prepare: PrepareDomain) -> ApiServices {
        let core = self.core.clone();
        let cluster_id = move || core.cluster().map_or(0, |id| id.0);
        ApiServices {
            registry: RegistryService::new(
                Arc::clone(&self.core.replica),
                // Callers wait for these, so the only bound is one read at a time.
                cluster::quorum_reads(&self.core, Duration::ZERO),
                FreshnessCheck::new(self.confirm.clone(), cluster_id, &self.core.tasks),
                prepare,
            ),
            cluster: self.cluster_service(),
            domains: DomainsService {
                claims: self.claims.clone(),
                confirm: self.confirm.clone(),
                prepare,
            },
        }
    }

    pub(crate) fn cluster_service(&self) -> ClusterService {
        ClusterService {
            core: self.core.clone(),
            observer: self.observer.clone(),
            membership: self.membership.clone(),
            names: self.reconciler.clone(),
        }
    }
}

// === metrics ===

impl Registry {
    /// This node's Raft state.
    #[must_use]
    pub fn raft_status(&self) -> RaftStatus {
        self.core.raft_status()
    }

    /// Duration of each log append in seconds, including its fsync.
    #[must_use]
    pub fn fsync_time(&self) -> Histogram {
        self.core.store.fsync_time.clone()
    }

    /// Duration of each successful [`Self::register`] in seconds.
    #[must_use]
    pub fn registration_time(&self) -> Histogram {
        self.registration_time.clone()
    }
}
