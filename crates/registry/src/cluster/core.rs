//! The state that all parts of a node's registry share, and how it is opened.

use std::fmt::Display;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openraft::error::{ClientWriteError, ForwardToLeader, RaftError};
use parking_lot::Mutex;
use tokio::sync::{RwLock, watch};
use tonic::Status;
use tonic::transport::Channel;

use super::drain::Drain;
use super::fitness::Fitness;
use super::quorum::Quorum;
use crate::config::Config;
use crate::dialer::PeerAddress;
use crate::pb::peer as pb;
use crate::pb::peer::membership_client::MembershipClient;
use crate::profile::HashedProfile;
use crate::raft::disk::{
    DataDir, LogStore, OpenError, RegistryEnvironment, StateMachine, corrupted, snapshot_error,
};
use crate::raft::runtime::with_seed;
use crate::raft::wire::{
    Addresses, CallStreams, ChannelKind, Channels, Clearance, EarlyCommit, Network, NodeIdentity,
    Permission, Reachability,
};
use crate::raft::{Raft, RaftMember, Replica, StoredMembership, Vote};
use crate::table::CommandBatch;
use crate::tasks::BackgroundTasks;
use crate::{ClusterId, NodeId};

/// Shared handles to Raft, the replica, storage and peer connections. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Core(Arc<CoreState>);

/// What the clones of a [`Core`] share.
pub(crate) struct CoreState {
    pub(crate) config: Arc<Config>,
    pub(crate) environment: Arc<dyn RegistryEnvironment>,
    pub(crate) identity: Arc<NodeIdentity>,
    /// Ids of the clusters that this one replaced through `cluster recover`.
    pub(crate) former_clusters: Arc<[u64]>,
    /// The number of this node's last incarnation before this process, or 0.
    pub(crate) last_boot: u64,
    /// A random number that tells this process from one that runs on a copy of its data.
    pub(crate) process: u64,
    pub(crate) clearance: Clearance,
    pub(crate) addresses: Arc<Addresses>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) raft: Raft,
    /// Held shared by each write to the log, and exclusively during a leadership transfer.
    pub(crate) writes: Arc<RwLock<()>>,
    pub(crate) channels: Arc<Channels>,
    pub(super) proposals: Arc<CallStreams<pb::ProposeRequest>>,
    pub(super) reads: Arc<CallStreams<pb::ReadIndexRequest>>,
    pub(super) early_commit: Arc<EarlyCommit>,
    pub(crate) store: LogStore,
    pub(super) machine: StateMachine,
    pub(crate) quorum: Quorum,
    pub(crate) tasks: BackgroundTasks,
    /// The leader according to peers, used while Raft knows none or an outdated one.
    pub(crate) hint: Arc<Mutex<Option<LeaderHint>>>,
    /// The latest membership that members have reported. The local log may lag behind it.
    pub(crate) reported_membership: Arc<watch::Sender<StoredMembership>>,
    /// Whether this node may become a candidate. It votes either way.
    pub(crate) may_campaign: Arc<AtomicBool>,
    /// Which peers are unreachable, and why.
    pub(crate) peers: Arc<Reachability>,
    /// Set while a peer is too far away for `cluster.heartbeat`.
    pub(crate) latency_warning: Arc<Mutex<Option<String>>>,
    /// Whether an operator has drained this node.
    pub(crate) drain: Drain,
    pub(crate) fitness: Fitness,
    /// How often this node has promised to start all leases and holds again.
    pub(crate) lease_restarts: Arc<AtomicU64>,
    /// The application's description of this node. `None` until it is set.
    pub(crate) profile: watch::Sender<Option<HashedProfile>>,
    /// Set when the local table shows this node as removed, or the leader refuses it permanently.
    pub(crate) was_removed: Arc<AtomicBool>,
    /// Why the node must stop, other than a Raft failure.
    pub(crate) fatal: Arc<watch::Sender<Option<String>>>,
}

/// Where the leader is, as far as this node knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Leader {
    Me,
    Other { id: u64, address: Arc<str> },
}

/// A leader that a peer has reported.
#[derive(Debug, Clone)]
pub(crate) struct LeaderHint {
    pub(super) id: u64,
    name: String,
    address: Arc<str>,
    /// This node's vote when the hint arrived. A different vote invalidates the hint.
    vote: Vote,
}

// === impl LeaderHint ===

impl LeaderHint {
    fn leader(&self) -> Leader {
        Leader::Other {
            id: self.id,
            address: Arc::clone(&self.address),
        }
    }
}

// === impl Core ===

impl Deref for Core {
    type Target = CoreState;

    fn deref(&self) -> &CoreState {
        &self.0
    }
}

impl Core {
    pub(crate) fn id(&self) -> NodeId {
        self.identity.id()
    }

    /// The cluster's leader, if one is known.
    pub(crate) fn leader(&self) -> Option<Leader> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let mut hint = self.hint.lock();
        let hinted = |hint: &Option<LeaderHint>| hint.as_ref().map(LeaderHint::leader);
        let Some(id) = metrics.current_leader else {
            return hinted(&hint);
        };
        if id == self.id().0 {
            // A restarted leader considers itself leader until it sees a higher term. If it was
            // removed meanwhile, no peer contacts it, so it depends on the hint.
            return match self.quorum.is_fresh_in(&metrics) {
                true => Some(Leader::Me),
                false => hinted(&hint),
            };
        }
        // A learner never times out its leader, so the hint wins until the vote changes.
        hint.take_if(|hint| hint.vote != metrics.vote || hint.id == id);
        if hint.is_some() {
            return hinted(&hint);
        }
        drop(hint);
        let member = metrics.membership_config.membership().get_node(&id);
        let address = self.address(id, member)?;
        Some(Leader::Other { id, address })
    }

    /// Where a node is dialled. The membership has the address of one that has never joined.
    pub(crate) fn address(&self, id: u64, member: Option<&RaftMember>) -> Option<Arc<str>> {
        let address = self.addresses.get(id);
        address.or_else(|| Some(member?.address.as_str().into()))
    }

    /// The latest membership in the log, committed or not.
    pub(crate) fn membership(&self) -> Arc<StoredMembership> {
        Arc::clone(&self.raft.metrics().borrow().membership_config)
    }

    /// The entry of `id` in [`Self::membership`].
    pub(crate) fn member(&self, id: u64) -> Option<RaftMember> {
        self.membership().membership().get_node(&id).cloned()
    }

    /// The members of the latest membership in the log, each with the address that is dialled.
    pub(crate) fn members(&self) -> Vec<pb::Member> {
        let logged = self.membership();
        let members = logged.nodes().map(|(id, member)| pb::Member {
            id: *id,
            name: member.name.clone(),
            address: self
                .address(*id, Some(member))
                .unwrap_or_default()
                .to_string(),
        });
        members.collect()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.leader() == Some(Leader::Me)
    }

    /// Identifies the period in which this node times leases and holds: it grows with each term and
    /// each restart of them. `None` unless the node leads.
    pub(crate) fn leading_period(&self) -> Option<u64> {
        let applied = self.replica.read(|state| state.applied);
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let is_replaced = applied.is_some_and(|entry| entry.leader_id.term > metrics.current_term);
        let leads = metrics.state.is_leader() && !is_replaced && !self.quorum.is_blocked(&metrics);
        leads.then(|| metrics.current_term + self.lease_restarts.load(Ordering::SeqCst))
    }

    /// A message for operators that lists the voters known to be unreachable.
    pub(crate) fn why_no_quorum(&self) -> String {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        if self.quorum.is_blocked(&metrics) {
            return format!("the disk of {} has stalled", self.config.data_dir.display());
        }
        let membership = metrics.membership_config.membership();
        let unreachable = membership.voter_ids().filter_map(|id| {
            let problem = self.peers.problem(id);
            let name = &membership.get_node(&id)?.name;
            (!problem.is_empty()).then(|| format!("{name}: {problem}"))
        });
        let unreachable: Vec<String> = unreachable.collect();
        match unreachable[..] {
            [] => "a majority of the voters is unreachable".to_owned(),
            _ => format!(
                "a majority of the voters is unreachable ({})",
                unreachable.join("; ")
            ),
        }
    }

    /// Records a reported leader, to be used until Raft has newer information.
    pub(crate) fn hint_leader(&self, leader: &pb::Member) {
        let vote = self.raft.metrics().borrow().vote;
        *self.hint.lock() = Some(LeaderHint {
            id: leader.id,
            name: leader.name.clone(),
            address: leader.address.as_str().into(),
            vote,
        });
    }

    /// Records a membership that a member reported, unless a later one is known.
    pub(crate) fn note_membership(&self, membership: StoredMembership) {
        self.reported_membership.send_if_modified(|latest| {
            let is_newer = membership.log_id() >= latest.log_id() && membership != *latest;
            if is_newer {
                *latest = membership;
            }
            is_newer
        });
    }

    /// True if the quorum is lost and no peer has reported a leader.
    pub(super) fn should_fail_fast(&self) -> bool {
        self.quorum.is_lost() && self.hint.lock().is_none()
    }

    /// A `Membership` client for the member `id`.
    pub(crate) fn member_client(&self, id: u64) -> Result<MembershipClient<Channel>, Status> {
        let member = self.member(id);
        let address = self.address(id, member.as_ref());
        let address = address.ok_or_else(|| Status::unavailable("its address is unknown"))?;
        let name = member.map(|it| it.name).or_else(|| self.name_of(id));
        self.client_named(id, name, &address)
    }

    /// A `Membership` client for the node `id`, which need not be a known member.
    pub(crate) fn client_named(
        &self,
        id: u64,
        name: Option<String>,
        address: &str,
    ) -> Result<MembershipClient<Channel>, Status> {
        Ok(MembershipClient::new(
            self.channel_named(id, name, address)?,
        ))
    }

    pub(super) fn channel_named(
        &self,
        id: u64,
        name: Option<String>,
        address: &str,
    ) -> Result<Channel, Status> {
        if name.is_none() && self.config.dialer.proves_names() {
            // Without a name to verify, any certificate would be accepted.
            let reason = format!("the name of node {id} is not known yet");
            return Err(Status::unavailable(reason));
        }
        let address = address.to_owned();
        self.channel(PeerAddress { address, name }, ChannelKind::Control)
    }

    /// A node's name, from the replica or the leader hint.
    pub(crate) fn name_of(&self, id: u64) -> Option<String> {
        let hinted = || {
            let hint = self.hint.lock();
            let hint = hint.as_ref().filter(|hint| hint.id == id)?;
            Some(hint.name.clone()).filter(|name| !name.is_empty())
        };
        self.replica.name_of(NodeId(id)).or_else(hinted)
    }

    /// A `Membership` client on the control lane.
    pub(crate) fn client(&self, peer: PeerAddress) -> Result<MembershipClient<Channel>, Status> {
        let client = MembershipClient::new(self.channel(peer, ChannelKind::Control)?);
        Ok(client.max_encoding_message_size(usize::MAX))
    }

    /// The pooled connection to `peer` on `lane`.
    pub(crate) fn channel(&self, peer: PeerAddress, lane: ChannelKind) -> Result<Channel, Status> {
        let channel = self.channels.get(peer, lane);
        channel.map_err(|error| Status::unavailable(error.to_string()))
    }

    /// True if `id` was removed. Removal is permanent.
    pub(crate) fn is_removed(&self, id: NodeId) -> bool {
        self.replica.read(|state| state.table.is_removed(id))
    }

    /// The error to return to the removed node `id`.
    pub(crate) fn removed(&self, id: NodeId) -> Status {
        if id == self.id() {
            return removed(&self.config.node, id);
        }
        let name = self.replica.read(|state| {
            let mut removed = state.table.removed();
            removed.find_map(|(removed, name)| (removed == id).then(|| name.to_string()))
        });
        removed(&name.unwrap_or_default(), id)
    }

    /// The message for operators when the data directory cannot be read or written.
    pub(crate) fn storage_failure(&self, error: impl Display) -> String {
        let dir = self.config.data_dir.display();
        format!(
            "the data directory {dir} cannot be used any more: {error}; check whether its disk is full, \
             read-only or failing, then restart the node"
        )
    }

    /// Reports a fatal error, which stops the node.
    pub(crate) fn fail(&self, reason: impl Into<String>) {
        self.fatal.send_replace(Some(reason.into()));
    }

    /// Appends `batch` to the log as leader. Returns its log index once it is committed.
    pub(crate) async fn write(&self, batch: CommandBatch) -> Result<u64, RaftWriteError> {
        if self.check_disk().is_err() {
            return Err(RaftError::APIError(ForwardToLeader::empty().into()));
        }
        let _shared = self.writes.read().await;
        let written = self.raft.client_write(batch).await;
        Ok(written?.log_id.index)
    }

    /// The id of this node's cluster, once it belongs to one.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.identity.cluster()
    }
}

/// The error for a request that only the leader can serve.
pub(crate) fn not_the_leader() -> Status {
    Status::unavailable("this node does not lead the cluster")
}

/// openraft's error for a failed write.
pub(crate) type RaftWriteError = RaftError<u64, ClientWriteError<u64, RaftMember>>;

/// Converts a failed write to a gRPC status.
pub(crate) fn write_status(error: RaftWriteError) -> Status {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => not_the_leader(),
        error => Status::unavailable(error.to_string()),
    }
}

/// The error to return to a removed node.
pub(crate) fn removed(name: &str, id: NodeId) -> Status {
    Status::permission_denied(format!(
        "{name} (node {id}) was removed from the cluster or replaced: to rejoin as a new node, stop it and \
         empty its data_dir"
    ))
}

impl Core {
    /// Opens the data directory and starts Raft from it, without standing for election.
    pub(crate) async fn open(
        config: Config,
        environment: Arc<dyn RegistryEnvironment>,
    ) -> Result<Self, OpenError> {
        let path = config.data_dir.clone();
        let io_error = |error| OpenError::Io {
            path: path.clone(),
            error,
        };
        environment.disk_ready().await;
        // Blocking I/O is harmless here: the registry runs no other task yet.
        let dir = DataDir::open(
            &path,
            &config.cluster,
            &config.node,
            Arc::clone(&environment),
        )?;
        let saved = dir.log.cluster();
        let saved = saved.map_err(|error| corrupted(&path, error.to_string()))?;
        let cluster = Arc::new(AtomicU64::new(saved.unwrap_or(0)));
        let former = dir.log.former_clusters();
        let former = former.map_err(|error| corrupted(&path, error.to_string()))?;
        let last_boot = dir.log.last_boot();
        let last_boot = last_boot.map_err(|error| corrupted(&path, error.to_string()))?;
        let purged = dir.log.purged();
        let replica = Arc::new(Replica::with_hosts(Arc::new(config.hosts.clone())));
        let machine = StateMachine::open(
            Arc::clone(&replica),
            dir.snapshot,
            Arc::clone(&cluster),
            Arc::clone(&environment),
        )
        .map_err(|error| snapshot_error(&path, error))?;
        if purged > replica.read(|state| state.applied) {
            let detail = "it is older than the log, or missing";
            return Err(corrupted(&path.join("snapshot"), detail));
        }
        let store = if environment.has_threads() {
            LogStore::start(dir.log, dir.lock).map_err(io_error)?
        } else {
            LogStore::start_task(dir.log, dir.lock, Arc::clone(&environment))
        };
        let identity = Arc::new(NodeIdentity::new(dir.node, cluster, store.clone()));
        let channels = Arc::new(Channels::new(Arc::clone(&config.dialer)));
        let addresses = Arc::new(Addresses::new(Arc::clone(&replica)));
        let clearance = Clearance::default();
        if saved.is_none() {
            // It has neither voted nor acknowledged anything.
            clearance.grant(Permission::Request);
        }
        let early_commit = Arc::new(EarlyCommit::new(Arc::clone(&replica)));
        let network = Network::new(
            Arc::clone(&channels),
            Arc::clone(&identity),
            Arc::clone(&addresses),
            clearance.clone(),
            Arc::clone(&early_commit),
        );
        let peers = network.peers();
        let raft_config = raft_config(&config).map_err(|detail| OpenError::Start {
            path: path.clone(),
            detail,
        })?;
        let raft = Raft::new(
            dir.node.0,
            raft_config,
            network,
            store.clone(),
            machine.clone(),
        );
        let raft = with_seed(environment.random().map_err(io_error)?, raft).await;
        let raft = raft.map_err(|error| OpenError::Start {
            path: path.clone(),
            detail: error.to_string(),
        })?;
        // Wait until the metrics reflect the log. Before that, a node with data looks like a new
        // one.
        let read = raft.is_initialized().await;
        read.map_err(|error| OpenError::Start {
            path: path.clone(),
            detail: error.to_string(),
        })?;
        Ok(Self(Arc::new(CoreState {
            identity,
            former_clusters: former.into(),
            last_boot,
            process: environment.random().map_err(io_error)?.max(1),
            clearance,
            addresses,
            replica,
            quorum: Quorum::new(
                raft.clone(),
                config.timings,
                Arc::clone(&peers),
                store.stall.clone(),
            ),
            config: Arc::new(config),
            environment,
            raft,
            writes: Arc::default(),
            channels,
            proposals: Arc::default(),
            reads: Arc::default(),
            early_commit,
            store,
            machine,
            hint: Arc::default(),
            reported_membership: Arc::default(),
            may_campaign: Arc::default(),
            peers,
            latency_warning: Arc::default(),
            tasks: BackgroundTasks::default(),
            drain: Drain::default(),
            fitness: Fitness::default(),
            lease_restarts: Arc::default(),
            profile: watch::Sender::default(),
            was_removed: Arc::default(),
            fatal: Arc::default(),
        })))
    }
}

/// A member that lacks more entries than this would delay commits as a voter.
const MAX_NEW_VOTER_LAG: u64 = 100;

fn raft_config(config: &Config) -> Result<Arc<openraft::Config>, String> {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let timings = config.timings;
    let raft = openraft::Config {
        cluster_name: config.cluster.clone(),
        heartbeat_interval: millis(timings.heartbeat),
        election_timeout_min: millis(timings.election_min),
        election_timeout_max: millis(timings.election_max),
        install_snapshot_timeout: millis(timings.snapshot),
        snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(timings.snapshot_entries),
        max_in_snapshot_log_to_keep: timings.snapshot_entries / 5,
        // This only ends the wait of `add_learner`, before a new member becomes a voter.
        replication_lag_threshold: MAX_NEW_VOTER_LAG,
        // See `run_pre_vote`.
        enable_elect: false,
        ..openraft::Config::default()
    };
    raft.validate()
        .map(Arc::new)
        .map_err(|error| error.to_string())
}
