//! The gRPC service of the traffic API, served to API clients and to peers.

use std::cmp::Reverse;
use std::pin::Pin;
use std::sync::Arc;

use futures::{Stream, StreamExt, stream};
use switchyard_listener::{Domain, PingStanding, jid};
use switchyard_registry::{Caller, DomainKey, NodeId, Registry};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::disconnection::Disconnection;
use super::fan_out::{FanOut, truncate_counting};
use super::lister::ConnectionLister;
use super::proto::traffic_client::TrafficClient;
use super::proto::traffic_server::{Traffic, TrafficServer};
use super::proto::{
    Bounce, BouncesRequest, BouncesResponse, ConnectionsRequest, ConnectionsResponse,
    DisconnectRequest, DisconnectResponse, DrainInstanceRequest, DrainInstanceResponse,
    NodeTraffic, Queue, Remote, RemotesRequest, RemotesResponse, TestRequest, TestStep,
    TraceRequest, WaitingRequest, WaitingResponse,
};
use super::terms::Direction;
use super::trace::{ClusterTrace, TraceReports, filter, local_reports};
use crate::api_access::ApiRole;
use crate::federation::{DiagnosisStep, Federation};
use crate::instances::Instances;
use crate::router::Switch;
use crate::task::spawn;
use crate::telemetry::meters::{Endpoints, MAX_BOUNCES, StreamPhase, StreamStatus};
use crate::telemetry::trace::TraceAccess;
use crate::units::millis;
use crate::uplink::UplinkManager;

/// Maximum number of queues in a response.
const MAX_QUEUES: usize = 1000;
/// Maximum number of streams in a response.
const MAX_STREAMS: usize = 10_000;

/// Implements the traffic API for one [`TrafficScope`].
#[derive(Clone)]
pub(crate) struct TrafficService {
    switch: Switch,
    instances: Arc<Instances>,
    federation: Arc<Federation>,
    uplinks: Arc<UplinkManager>,
    registry: Registry,
    lister: Arc<ConnectionLister>,
    scope: TrafficScope,
}

/// Which nodes a response covers, and who may call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrafficScope {
    /// This node only. Served to peers.
    Node,
    /// All nodes. Served to API clients.
    Cluster,
}

impl TrafficService {
    /// Creates the service with [`TrafficScope::Cluster`].
    pub(crate) fn new(
        switch: Switch,
        instances: Arc<Instances>,
        federation: Arc<Federation>,
        uplinks: Arc<UplinkManager>,
        registry: Registry,
    ) -> Self {
        let lister = ConnectionLister::new(
            switch.clone(),
            Arc::clone(&federation),
            Arc::clone(&uplinks),
            registry.clone(),
        );
        Self {
            switch,
            instances,
            federation,
            uplinks,
            registry,
            lister,
            scope: TrafficScope::Cluster,
        }
    }

    /// Returns a gRPC server for `scope`.
    pub(crate) fn server(&self, scope: TrafficScope) -> TrafficServer<Self> {
        TrafficServer::new(Self {
            scope,
            ..self.clone()
        })
    }

    /// Runs the `Connections` call for the whole cluster.
    pub(crate) async fn cluster_connections(
        &self,
        request: ConnectionsRequest,
    ) -> Result<ConnectionsResponse, Status> {
        self.lister.list_cluster(request).await
    }

    /// Returns this node's totals, which are at most a second old.
    pub(crate) fn local_traffic(&self) -> NodeTraffic {
        self.lister.local_traffic()
    }

    /// Lists this node's pending queues.
    fn local_queues(&self, request: &WaitingRequest) -> Result<Vec<Queue>, Status> {
        let domain = request.domain.as_deref().map(prepared).transpose()?;
        let queues = self.switch.queues().into_iter();
        let queues = queues.filter(|queue| domain.as_ref().is_none_or(|it| *it == queue.domain));
        let queues = queues.map(|queue| Queue {
            domain: queue.domain.to_string(),
            node: self.registry.name().to_owned(),
            stanzas: queue.stanzas,
            bytes: queue.bytes as u64,
            waiting_ms: millis(queue.since.elapsed()),
        });
        Ok(queues.collect())
    }

    /// Lists this node's bounces of a domain, or of a prefix under each served host.
    fn local_bounces(&self, domain: Domain) -> Vec<Bounce> {
        let below = self.switch.hosts().iter();
        let mut domains: Vec<_> = below.map(|host| format!("{domain}.{host}")).collect();
        let names = self.registry.names_of(&DomainKey::prepared(domain));
        domains.extend(names.iter().map(|it| it.domain.to_string()));
        let mut bounces = self.switch.meters().recent_bounces(&domains);
        for bounce in &mut bounces {
            bounce.node = self.registry.name().to_owned();
        }
        bounces
    }

    /// Lists this node's s2s streams and uplinks.
    fn local_remotes(&self, request: &RemotesRequest) -> Result<Vec<Remote>, Status> {
        let domain = request.domain.as_deref().map(prepared).transpose()?;
        let streams = self.federation.status().into_iter();
        Ok(streams
            .chain(self.uplinks.status())
            .filter(|stream| stream.phase != StreamPhase::Standby)
            .filter(|stream| {
                domain
                    .as_ref()
                    .is_none_or(|it| it == stream.endpoints.domain())
            })
            .map(|stream| remote(stream, self.registry.name()))
            .collect())
    }

    /// On the peer port, checks that the caller is the cluster member `node`.
    fn check_peer(&self, caller: &Caller, node: u64) -> Result<(), Status> {
        match self.scope {
            TrafficScope::Cluster => Ok(()),
            TrafficScope::Node => {
                let gate = self.registry.peer_gate();
                gate.check_member(caller, NodeId(node)).map(drop)
            }
        }
    }

    fn includes_this_node(&self, at: Option<&str>) -> bool {
        at.is_none_or(|at| at == self.registry.name())
    }

    /// Selects the peers to call: all of them, or the one named `at`. None in
    /// [`TrafficScope::Node`].
    fn fan_out(&self, at: Option<&str>) -> FanOut<'_> {
        FanOut::new(&self.registry, |node| {
            self.scope == TrafficScope::Cluster && at.is_none_or(|at| at == &*node.name)
        })
    }

    fn begin_trace(
        &self,
        request: Request<TraceRequest>,
        with_payload: bool,
    ) -> Result<Response<TraceReports>, Status> {
        let caller = Caller::of(request.extensions());
        let role = request.extensions().get::<ApiRole>().copied();
        let mut request = request.into_inner();
        self.check_peer(&caller, request.node)?;
        if self.scope == TrafficScope::Cluster {
            request.administrator = role == Some(ApiRole::Admin);
        }
        let access = match (with_payload, request.administrator) {
            (true, _) => TraceAccess::Payloads,
            (false, true) => TraceAccess::Administrator,
            (false, false) => TraceAccess::Reader,
        };
        let trace = self
            .switch
            .meters()
            .tracer()
            .begin(filter(&request)?, access);
        let own = local_reports(trace, self.registry.name().to_owned());
        if self.scope == TrafficScope::Node {
            let gate = self.registry.peer_gate();
            let removed = async move { gate.until_removed(NodeId(request.node)).await };
            return Ok(Response::new(own.take_until(removed).boxed()));
        }
        if with_payload {
            let address = caller.address.map(tracing::field::display);
            let certificate = caller.names.map(|names| names.join(", "));
            tracing::info!(
                event = "admin_payload_trace",
                address,
                certificate,
                from = request.from,
                to = request.to,
                "An administrator started a trace with payloads"
            );
        }
        Ok(Response::new(ClusterTrace::start(
            self.registry.clone(),
            request,
            with_payload,
            own,
        )))
    }
}

fn prepared(domain: &str) -> Result<Domain, Status> {
    let prepared = jid::prepared_domain(domain.as_bytes());
    prepared.map_err(|error| Status::invalid_argument(error.to_string()))
}

#[tonic::async_trait]
impl Traffic for TrafficService {
    type TestStream = Pin<Box<dyn Stream<Item = Result<TestStep, Status>> + Send>>;
    type TraceStream = TraceReports;
    type TracePayloadsStream = TraceReports;

    async fn connections(
        &self,
        request: Request<ConnectionsRequest>,
    ) -> Result<Response<ConnectionsResponse>, Status> {
        self.check_peer(&Caller::of(request.extensions()), request.get_ref().node)?;
        let response = match self.scope {
            TrafficScope::Node if request.get_ref().only_responsiveness => {
                let best = self.instances.best_standing(request.get_ref().domain());
                let known = best.filter(|best| *best != PingStanding::Unknown);
                Ok(ConnectionsResponse {
                    unresponsive: best.is_none(),
                    replies_to_pings: known.map(|best| best == PingStanding::Replying),
                    closing: self.instances.is_closing(),
                    ..ConnectionsResponse::default()
                })
            }
            TrafficScope::Node => self.lister.list_node(request.into_inner().domain).await,
            TrafficScope::Cluster => self.cluster_connections(request.into_inner()).await,
        };
        response.map(Response::new)
    }

    async fn trace(
        &self,
        request: Request<TraceRequest>,
    ) -> Result<Response<TraceReports>, Status> {
        self.begin_trace(request, false)
    }

    async fn trace_payloads(
        &self,
        request: Request<TraceRequest>,
    ) -> Result<Response<TraceReports>, Status> {
        self.begin_trace(request, true)
    }

    async fn bounces(
        &self,
        request: Request<BouncesRequest>,
    ) -> Result<Response<BouncesResponse>, Status> {
        let caller = Caller::of(request.extensions());
        let mut request = request.into_inner();
        self.check_peer(&caller, request.node)?;
        let (domain, at) = (prepared(&request.domain)?, request.at.clone());
        request.node = self.registry.node_id().0;
        let call = |channel| {
            let request = request.clone();
            async move { TrafficClient::new(channel).bounces(request).await }
        };
        let replies = self.fan_out(at.as_deref()).call(call).await;
        let remote = replies.responses.into_iter().flat_map(|it| it.bounces);
        let mut bounces: Vec<_> = remote.collect();
        if self.includes_this_node(at.as_deref()) {
            bounces.extend(self.local_bounces(domain));
        }
        bounces.sort_by_key(|it| it.time_ms);
        Ok(Response::new(BouncesResponse {
            bounces: bounces.split_off(bounces.len().saturating_sub(MAX_BOUNCES)),
            silent: replies.silent,
        }))
    }

    async fn disconnect(
        &self,
        request: Request<DisconnectRequest>,
    ) -> Result<Response<DisconnectResponse>, Status> {
        let caller = Caller::of(request.extensions());
        let DisconnectRequest { domain, node, at } = request.into_inner();
        self.check_peer(&caller, node)?;
        let domain = prepared(&domain)?;
        let disconnection =
            Disconnection::new(&domain, &self.switch, &self.instances, &self.registry);
        if self.scope == TrafficScope::Node {
            return Ok(Response::new(disconnection.on_this_node()));
        }
        let address = caller.address.map(tracing::field::display);
        let certificate = caller.names.map(|names| names.join(", "));
        tracing::info!(
            event = "admin_disconnect",
            address, certificate, %domain, at,
            "An administrator disconnects a component"
        );
        disconnection
            .in_cluster(at.as_deref())
            .await
            .map(Response::new)
    }

    async fn drain_instance(
        &self,
        request: Request<DrainInstanceRequest>,
    ) -> Result<Response<DrainInstanceResponse>, Status> {
        let caller = Caller::of(request.extensions());
        let request = request.into_inner();
        self.check_peer(&caller, request.node)?;
        let (domain, instance) = (prepared(&request.domain)?, request.instance.clone());
        Disconnection::new(&domain, &self.switch, &self.instances, &self.registry)
            .drain(request)
            .await?;
        if self.scope != TrafficScope::Node {
            let address = caller.address.map(tracing::field::display);
            let certificate = caller.names.map(|names| names.join(", "));
            tracing::info!(
                event = "admin_drain_instance",
                address, certificate, %domain, instance,
                "An administrator drains an instance"
            );
        }
        Ok(Response::new(DrainInstanceResponse {}))
    }

    async fn waiting(
        &self,
        request: Request<WaitingRequest>,
    ) -> Result<Response<WaitingResponse>, Status> {
        let caller = Caller::of(request.extensions());
        let mut request = request.into_inner();
        self.check_peer(&caller, request.node)?;
        let mut response = WaitingResponse::default();
        let at = request.at.clone();
        if self.includes_this_node(at.as_deref()) {
            response.queues = self.local_queues(&request)?;
        }
        request.node = self.registry.node_id().0;
        let call = |channel| {
            let request = request.clone();
            async move { TrafficClient::new(channel).waiting(request).await }
        };
        let replies = self.fan_out(at.as_deref()).call(call).await;
        response.silent = replies.silent;
        for reply in replies.responses {
            response.queues.extend(reply.queues);
            response.omitted += reply.omitted;
        }
        response.queues.sort_by_key(|queue| Reverse(queue.bytes));
        response.omitted += truncate_counting(&mut response.queues, MAX_QUEUES);
        Ok(Response::new(response))
    }

    async fn remotes(
        &self,
        request: Request<RemotesRequest>,
    ) -> Result<Response<RemotesResponse>, Status> {
        let caller = Caller::of(request.extensions());
        let mut request = request.into_inner();
        self.check_peer(&caller, request.node)?;
        let mut response = RemotesResponse::default();
        let at = request.at.clone();
        if self.includes_this_node(at.as_deref()) {
            response.streams = self.local_remotes(&request)?;
        }
        request.node = self.registry.node_id().0;
        let call = |channel| {
            let request = request.clone();
            async move { TrafficClient::new(channel).remotes(request).await }
        };
        let replies = self.fan_out(at.as_deref()).call(call).await;
        response.silent = replies.silent;
        for reply in replies.responses {
            response.streams.extend(reply.streams);
            response.omitted += reply.omitted;
        }
        let key = |it: &Remote| {
            (
                it.domain.clone(),
                it.node.clone(),
                Reverse(it.direction.clone()),
            )
        };
        response.streams.sort_by_cached_key(key);
        response.omitted += truncate_counting(&mut response.streams, MAX_STREAMS);
        Ok(Response::new(response))
    }

    async fn test(
        &self,
        request: Request<TestRequest>,
    ) -> Result<Response<Self::TestStream>, Status> {
        if self.scope == TrafficScope::Node {
            return Err(Status::permission_denied(
                "this call is available only at api.listen",
            ));
        }
        let request = request.into_inner();
        let remote = prepared(&request.domain)?;
        let wanted = request.from.as_deref().map(prepared).transpose()?;
        // Without `from`, only the outbound path is tested. Any local domain serves for that, even
        // one that is not in DNS.
        let checks_reverse_path = wanted.is_some();
        let own = self
            .switch
            .federated_source(wanted)
            .map_err(Status::failed_precondition)?;
        if let Some(connected) = self.switch.uplinks.server_of(&own) {
            let step = uplink_test_step(connected, &own, &remote);
            return Ok(Response::new(Box::pin(stream::once(async { Ok(step) }))));
        }
        let (steps, results) = mpsc::channel(1);
        let federation = Arc::clone(&self.federation);
        let (from, to) = (own.clone(), remote.clone());
        spawn(async move {
            federation
                .diagnose(from, to, checks_reverse_path, steps)
                .await
        });
        let responses =
            ReceiverStream::new(results).map(move |step| Ok(test_step(&step, &own, &remote)));
        Ok(Response::new(Box::pin(responses)))
    }
}

fn remote(stream: StreamStatus, node: &str) -> Remote {
    let (own, domain) = stream.endpoints.names();
    let (direction, address) = match stream.endpoints {
        Endpoints::Outgoing { .. } => (Direction::To, String::new()),
        Endpoints::Incoming { address, .. } => (Direction::From, address),
        Endpoints::Uplink { .. } => (Direction::Uplink, String::new()),
    };
    Remote {
        domain,
        direction: direction.to_string(),
        own,
        node: node.to_owned(),
        state: stream.phase.to_string(),
        state_ms: millis(stream.duration),
        proof: stream
            .proof
            .map(|proof| proof.to_string())
            .unwrap_or_default(),
        address,
        stanzas: stream.written,
        waiting_bytes: stream.waiting_bytes,
        failure: stream.failure.unwrap_or_default(),
        retry_ms: stream.retry_in.map(millis).unwrap_or_default(),
    }
}

/// The only test step for a domain with an uplink, which carries all its remote traffic.
fn uplink_test_step(connected: Result<String, String>, own: &Domain, remote: &Domain) -> TestStep {
    let failed = connected.is_err();
    let (text, remedy) = match connected {
        Ok(server) => (
            format!("stanzas from {own} to {remote} use the uplink to {server}"),
            String::new(),
        ),
        Err(servers) => (
            format!("no node is connected to {servers}, the uplink server of {own}"),
            "\"switchyard s2s status\" says why".to_owned(),
        ),
    };
    TestStep {
        step: "uplink".to_owned(),
        failed,
        text,
        remedy,
    }
}

fn test_step(step: &DiagnosisStep, own: &Domain, remote: &Domain) -> TestStep {
    TestStep {
        step: step.name.to_owned(),
        failed: step.outcome.is_err(),
        text: match &step.outcome {
            Ok(found) => found.clone(),
            Err(failure) => failure.to_string(),
        },
        remedy: step.remedy(own, remote).unwrap_or_default(),
    }
}
