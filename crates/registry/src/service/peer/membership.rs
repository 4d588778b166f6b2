//! The `Membership` peer service: joins, proposals, reads, lease renewals and operators'
//! changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::JoinError;
use tonic::{Request, Response, Status};

use super::gate::PeerGate;
use crate::caller::Caller;
use crate::cluster::{
    Core, Leader, ReadCoalescer, not_the_leader, proof_of_leadership, write_status,
};
use crate::incarnation::restart_leases;
use crate::joining::{find_occupant, is_member};
use crate::leader::{AddressCheck, MembershipManager, lease_ms};
use crate::pb::peer as pb;
use crate::pb::peer::membership_server;
use crate::raft::InvalidMessage;
use crate::registrations::Reconciler;
use crate::table::{CommandBatch, TableCommand};
use crate::{ClusterId, Incarnation, NodeId};

/// Serves the `Membership` calls of peers. Most need this node to lead.
#[derive(Clone)]
pub(crate) struct MembershipService {
    core: Core,
    membership: MembershipManager,
    names: Reconciler,
    gate: PeerGate,
    addresses: AddressCheck,
    admitting: Arc<Mutex<BTreeSet<String>>>,
    /// Coalesces the leadership checks of concurrent `ReadIndex` calls.
    leadership: ReadCoalescer<Result<u64, Status>>,
}

/// Reserves a node's name during its admission. One attempt per name runs at a time, because each
/// dials an address and queues a membership change.
struct AdmissionGuard {
    name: String,
    all: Arc<Mutex<BTreeSet<String>>>,
}

// === impl AdmissionGuard ===

impl AdmissionGuard {
    fn begin(all: &Arc<Mutex<BTreeSet<String>>>, name: &str) -> Result<Self, Status> {
        // Names in certificates are case-insensitive.
        let name = name.to_ascii_lowercase();
        match all.lock().insert(name.clone()) {
            true => Ok(Self {
                name,
                all: Arc::clone(all),
            }),
            false => Err(Status::unavailable(format!(
                "{name} is already being admitted"
            ))),
        }
    }
}

impl Drop for AdmissionGuard {
    fn drop(&mut self) {
        self.all.lock().remove(&self.name);
    }
}

// === impl MembershipService ===

impl MembershipService {
    pub(super) fn new(
        core: &Core,
        gate: &PeerGate,
        membership: &MembershipManager,
        names: &Reconciler,
    ) -> Self {
        Self {
            core: core.clone(),
            membership: membership.clone(),
            names: names.clone(),
            gate: gate.clone(),
            addresses: AddressCheck::new(core.clone()),
            admitting: Arc::default(),
            leadership: proof_of_leadership(core),
        }
    }

    /// The sender of a request, which must be a member. Fails unless this node leads.
    fn follower(&self, caller: &Caller, header: Option<pb::Header>) -> Result<NodeId, Status> {
        let from = self.gate.member(caller, header)?;
        match self.core.is_leader() {
            true => Ok(from),
            false => Err(not_the_leader()),
        }
    }

    /// A node that assumes a longer lease than the leader would be declared dead too early.
    fn check_lease(&self, theirs: u64) -> Result<(), Status> {
        let own = lease_ms(self.core.config.timings.lease);
        if theirs == 0 || theirs == own {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "cluster.lease is {theirs} here and {own} on the leader: it must be the same everywhere"
        )))
    }

    /// The membership, disclosed only to a member. The caller has checked the name in `hello`.
    fn membership_for(&self, hello: &pb::HelloRequest) -> Option<pb::StoredMembership> {
        let logged = self.core.membership();
        let member = logged.membership().get_node(&hello.id)?;
        (member.name == hello.name).then(|| (&*logged).into())
    }

    fn leader_member(&self) -> Option<pb::Member> {
        let (id, address) = match self.core.leader()? {
            Leader::Me => (self.core.id().0, self.core.config.advertise.clone()),
            Leader::Other { id, address } => (id, address.to_string()),
        };
        Some(pb::Member {
            id,
            name: self.core.name_of(id).unwrap_or_default(),
            address,
        })
    }
}

/// Whether `from` may propose `batch`. A node may change only its own rows, and must keep its
/// member name, or it could take another's place. `Expected` and `ExpireHolds` are open to all
/// members. Only the leader, which writes locally, may end other nodes' incarnations.
fn is_authorised(from: NodeId, name: Option<&str>, batch: &CommandBatch) -> bool {
    batch.0.iter().all(|command| match command {
        TableCommand::NodeJoined {
            node, name: given, ..
        } => *node == from && name == Some(given),
        TableCommand::NodeLeft { node, .. } => *node == from,
        TableCommand::Changes(changes) => changes.node == from,
        TableCommand::Expected(_) | TableCommand::ExpireHolds(_) => true,
        TableCommand::NodeExpired { .. }
        | TableCommand::NodeRemoved { .. }
        | TableCommand::HourPassed => false,
    })
}

/// The result of a spawned task, which keeps running if the caller cancels.
fn task_result<T>(outcome: Result<Option<Result<T, Status>>, JoinError>) -> Result<T, Status> {
    let outcome = outcome.map_err(|error| Status::internal(error.to_string()))?;
    outcome.unwrap_or_else(|| Err(Status::unavailable("this node is about to stop")))
}

#[tonic::async_trait]
impl membership_server::Membership for MembershipService {
    async fn hello(
        &self,
        request: Request<pb::HelloRequest>,
    ) -> Result<Response<pb::HelloResponse>, Status> {
        let own = self.core.hello();
        let caller = Caller::of(request.extensions());
        let hello = request.into_inner();
        self.gate.check_name(&caller, &hello.name)?;
        let is_other =
            own.cluster_id != 0 && hello.cluster_id != 0 && hello.cluster_id != own.cluster_id;
        if is_other || hello.cluster != own.cluster {
            let theirs = ClusterId(hello.cluster_id);
            let identity = &self.core.identity;
            identity.warn_of_other_cluster(&hello.name, &hello.cluster, theirs);
        }
        self.core.check_disk()?;
        let is_member = is_member(&self.core).await;
        let is_member = is_member.map_err(|error| Status::unavailable(error.to_string()))?;
        let cluster = self.core.cluster().filter(|_| is_member);
        let membership = self.membership_for(&hello);
        let (mut addresses, mut occupant) = (Vec::new(), None);
        if membership.is_some() && !is_other {
            self.core.addresses.note_claimed(hello.id, &hello.address);
            addresses = self.core.members();
            if hello.asks_for_occupant {
                occupant = find_occupant(&self.core, hello.id).await;
            }
        }
        Ok(Response::new(pb::HelloResponse {
            cluster: own.cluster,
            id: own.id,
            name: own.name,
            founders: own.founders,
            cluster_id: cluster.map_or(0, |cluster| cluster.0),
            leader: self.leader_member(),
            address: self.core.config.advertise.clone(),
            membership,
            hears_leader: self.core.hears_leader().await,
            supersedes: self.core.former_clusters.contains(&hello.cluster_id),
            process: self.core.process,
            last_boot: self.core.last_boot,
            addresses,
            occupant,
        }))
    }

    async fn join(
        &self,
        request: Request<pb::JoinRequest>,
    ) -> Result<Response<pb::JoinResponse>, Status> {
        let caller = Caller::of(request.extensions());
        let request = request.into_inner();
        if request.cluster != self.core.config.cluster {
            return Err(Status::permission_denied(format!(
                "this node belongs to cluster {:?}",
                self.core.config.cluster
            )));
        }
        if request.to != self.core.id().0 {
            // Peers keep reporting a dead leader for a while, and its address may have passed to
            // another node, even the caller.
            return Err(Status::unavailable("connected to the wrong node"));
        }
        let node = request
            .node
            .ok_or_else(|| Status::invalid_argument("the request has no node"))?;
        self.gate.check_name(&caller, &node.name)?;
        if let Some(name) = self.core.name_of(node.id) {
            self.gate.check_name(&caller, &name)?;
        }
        self.membership.check_certificate(&caller, &node.name)?;
        if !self.core.is_leader() {
            return Err(not_the_leader());
        }
        let admitting = AdmissionGuard::begin(&self.admitting, &node.name)?;
        self.addresses.check_new(&node).await?;
        // Spawned, so that the membership change completes if the caller cancels.
        let membership = self.membership.clone();
        let admitted = self.core.tasks.spawn(async move {
            let _admitting = admitting;
            membership.admit_on_request(&caller, node).await
        });
        task_result(admitted.await)?;
        let cluster = self.core.cluster().ok_or_else(not_the_leader)?;
        Ok(Response::new(pb::JoinResponse {
            cluster_id: cluster.0,
        }))
    }

    async fn propose(
        &self,
        request: Request<pb::ProposeRequest>,
    ) -> Result<Response<pb::ProposeResponse>, Status> {
        let caller = Caller::of(request.extensions());
        let request = request.into_inner();
        let from = self.follower(&caller, request.header)?;
        let batch: CommandBatch = request
            .batch
            .unwrap_or_default()
            .try_into()
            .map_err(|error: InvalidMessage| Status::invalid_argument(error.to_string()))?;
        let name = self.core.name_of(from.0);
        if !is_authorised(from, name.as_deref(), &batch) {
            return Err(Status::permission_denied(
                "a node may change only its own registrations",
            ));
        }
        self.addresses.check(&batch).await?;
        if batch
            .0
            .iter()
            .any(|it| matches!(it, TableCommand::NodeJoined { .. }))
        {
            let checked = self.core.check_release(from).await;
            checked.map_err(|error| Status::invalid_argument(error.to_string()))?;
        }
        let written = self.core.write(batch).await.map_err(write_status);
        Ok(Response::new(pb::ProposeResponse { index: written? }))
    }

    async fn read_index(
        &self,
        request: Request<pb::ReadIndexRequest>,
    ) -> Result<Response<pb::ReadIndexResponse>, Status> {
        let caller = Caller::of(request.extensions());
        let request = request.into_inner();
        let from = self.follower(&caller, request.header)?;
        if let Some(vote) = request.vote
            && let Some(index) = self.core.read_index_with(from, vote.into()).await
        {
            return Ok(Response::new(pb::ReadIndexResponse { index }));
        }
        let index = self.leadership.read().await.ok_or_else(not_the_leader)??;
        Ok(Response::new(pb::ReadIndexResponse { index }))
    }

    async fn renew(
        &self,
        request: Request<pb::RenewRequest>,
    ) -> Result<Response<pb::RenewResponse>, Status> {
        let caller = Caller::of(request.extensions());
        let request = request.into_inner();
        if let Some(from) = self.gate.removed_member(&caller, request.header)? {
            return Ok(Response::new(pb::RenewResponse {
                renewed: false,
                removed: true,
                still_votes: !self.core.is_leader() || self.membership.may_need(from),
                committed: 0,
            }));
        }
        let from = self.follower(&caller, request.header)?;
        self.check_lease(request.lease_ms)?;
        let incarnation = Incarnation(request.incarnation);
        let liveness = &self.membership.liveness;
        let renewal = liveness.renew(from, incarnation, request.drained);
        renewal.await.map(Response::new)
    }

    async fn fetch(
        &self,
        request: Request<pb::FetchRequest>,
    ) -> Result<Response<pb::FetchResponse>, Status> {
        let caller = Caller::of(request.extensions());
        let request = request.into_inner();
        let from = self.follower(&caller, request.header)?;
        let entries = self.core.serve_fetch(from, request.applied).await?;
        let entries = entries.iter().map(Into::into).collect();
        Ok(Response::new(pb::FetchResponse { entries }))
    }

    async fn restart_leases(
        &self,
        request: Request<pb::RestartLeasesRequest>,
    ) -> Result<Response<pb::RestartLeasesResponse>, Status> {
        let caller = Caller::of(request.extensions());
        self.gate.member(&caller, request.into_inner().header)?;
        restart_leases(&self.core).map(Response::new)
    }

    async fn change(
        &self,
        request: Request<pb::ChangeRequest>,
    ) -> Result<Response<pb::ChangeResponse>, Status> {
        let caller = Caller::of(request.extensions());
        let request = request.into_inner();
        let from = self.follower(&caller, request.header)?;
        let change = request
            .change
            .ok_or_else(|| Status::invalid_argument("the request has no change"))?;
        // Spawned, so that the step completes if the caller cancels.
        let membership = self.membership.clone();
        let step = async move { membership.step(from, change).await };
        let step = self.core.tasks.spawn(step).await;
        Ok(Response::new(task_result(step)?))
    }

    async fn timeout_now(
        &self,
        request: Request<pb::TimeoutNowRequest>,
    ) -> Result<Response<pb::TimeoutNowResponse>, Status> {
        let caller = Caller::of(request.extensions());
        let from = self.gate.member(&caller, request.into_inner().header)?;
        if self.core.raft.metrics().borrow().current_leader != Some(from.0) {
            return Err(Status::permission_denied(
                "only the leader may request an election",
            ));
        }
        let elected = self.core.raft.trigger().elect().await;
        elected.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(pb::TimeoutNowResponse {}))
    }

    async fn reach(
        &self,
        request: Request<pb::ReachRequest>,
    ) -> Result<Response<pb::ReachResponse>, Status> {
        let caller = Caller::of(request.extensions());
        self.gate.member(&caller, request.into_inner().header)?;
        let members = self.membership.reached().await.into_iter().collect();
        Ok(Response::new(pb::ReachResponse { members }))
    }

    async fn drain(
        &self,
        request: Request<pb::DrainRequest>,
    ) -> Result<Response<pb::DrainResponse>, Status> {
        let caller = Caller::of(request.extensions());
        self.gate.member(&caller, request.into_inner().header)?;
        Ok(Response::new(self.core.drain.drain(self.names.count())))
    }

    async fn undrain(
        &self,
        request: Request<pb::UndrainRequest>,
    ) -> Result<Response<pb::UndrainResponse>, Status> {
        let caller = Caller::of(request.extensions());
        self.gate.member(&caller, request.into_inner().header)?;
        self.core.drain.undrain().await.map(Response::new)
    }

    async fn report(
        &self,
        request: Request<pb::ReportRequest>,
    ) -> Result<Response<pb::ReportResponse>, Status> {
        let caller = Caller::of(request.extensions());
        let request = request.into_inner();
        let from = self.gate.member(&caller, request.header)?;
        Ok(Response::new(
            self.core.report(from, &request.known_settings),
        ))
    }

    async fn progress(
        &self,
        request: Request<pb::ProgressRequest>,
    ) -> Result<Response<pb::ProgressResponse>, Status> {
        let caller = Caller::of(request.extensions());
        self.follower(&caller, request.into_inner().header)?;
        let progress = self.membership.liveness.progress();
        let nodes = progress.ok_or_else(not_the_leader)?;
        Ok(Response::new(pb::ProgressResponse { nodes }))
    }
}
