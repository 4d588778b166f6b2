//! Follows the other nodes' symptoms, and serves this node's. Only changes are sent, so an idle
//! cluster exchanges nothing for each domain.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use switchyard_listener::system::HashMap;
use switchyard_registry::{Caller, NodeEvent, NodeId, NodeInfo, Registry};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::{Request, Response, Status};

use super::observer::Observer;
use super::report::{ClusterReports, NodeReport};
use crate::admin::traffic::{MAX_RESPONSE_BYTES, PEER_TIMEOUT};
use crate::admin::verdict::proto::symptoms_client::SymptomsClient;
use crate::admin::verdict::proto::symptoms_server::Symptoms;
use crate::admin::verdict::proto::{PollRequest, PollResponse};

/// How long a request waits for a change.
const WAIT: Duration = Duration::from_secs(2);
/// Older symptoms no longer count.
const LIFETIME: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The pause between surveys: a fixed part, and a part per instance (contract G3).
const PAUSE: Duration = Duration::from_millis(20);
const PAUSE_PER_INSTANCE: Duration = Duration::from_micros(25);

pub(crate) struct Exchange {
    registry: Registry,
    pub(super) observer: Observer,
    /// Each with the time at which its symptoms expire.
    peers: Mutex<BTreeMap<NodeId, (NodeReport, Instant)>>,
    /// When the last survey began, and whether it was completed.
    last_survey: tokio::sync::Mutex<(Instant, bool)>,
}

impl Exchange {
    pub(super) fn new(registry: Registry, observer: Observer) -> Arc<Self> {
        Arc::new(Self {
            registry,
            observer,
            peers: Mutex::default(),
            last_survey: tokio::sync::Mutex::new((Instant::now(), false)),
        })
    }

    /// The latest reports, without waiting.
    pub(super) fn reports(&self) -> ClusterReports {
        let (own, peers) = (self.observer.report(), self.peers.lock());
        let peers = peers.iter().map(|(id, (report, expiry))| {
            let mut report = report.clone();
            report.symptoms.take_if(|_| *expiry <= Instant::now());
            (*id, report)
        });
        ClusterReports {
            own,
            peers: peers.collect(),
        }
    }

    /// Follows each other node while it is joined.
    pub(super) async fn run(self: &Arc<Self>) -> Infallible {
        let mut nodes = self.registry.routes().subscribe_nodes();
        // Dropping a `JoinSet` aborts its task.
        let mut followers = HashMap::default();
        while let Some(change) = nodes.recv().await {
            match change {
                NodeEvent::Joined { id, .. } if id == self.registry.node_id() => {}
                NodeEvent::Joined { id, info } => {
                    let mut task = JoinSet::new();
                    task.spawn(Arc::clone(self).follow(id, info));
                    followers.insert(id, task);
                }
                NodeEvent::Gone { id, .. } => {
                    followers.remove(&id);
                    self.peers.lock().remove(&id);
                }
            }
        }
        std::future::pending().await
    }

    /// Makes all nodes look again, and fetches the machines of their instances. Concurrent callers
    /// share one round, which takes at most [`PEER_TIMEOUT`].
    pub(super) async fn survey(&self) {
        let requested_at = Instant::now();
        let mut last = self.last_survey.lock().await;
        let (began, is_complete) = *last;
        if is_complete && began >= requested_at {
            return;
        }
        let routes = self.registry.routes();
        sleep_until(began + PAUSE + PAUSE_PER_INSTANCE.mul_f64(routes.count() as f64)).await;
        *last = (Instant::now(), false);
        let mut nodes = routes.nodes();
        nodes.retain(|(id, _)| *id != self.registry.node_id());
        let calls = nodes.iter().map(|(id, node)| self.fetch(*id, node, true));
        join_all(calls.map(|call| timeout(PEER_TIMEOUT, call))).await;
        // A node that has been silent throughout may have frozen since its last report.
        for (_, expiry) in self.peers.lock().values_mut() {
            if *expiry < last.0 + LIFETIME {
                *expiry = last.0;
            }
        }
        self.observer.look();
        last.1 = true;
    }

    async fn follow(self: Arc<Self>, id: NodeId, node: NodeInfo) {
        loop {
            let fetched = timeout(LIFETIME, self.fetch(id, &node, false)).await;
            if !matches!(fetched, Ok(Ok(()))) {
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Updates the report of a node.
    async fn fetch(&self, id: NodeId, node: &NodeInfo, survey: bool) -> Result<(), Status> {
        let known = self.peers.lock().get(&id).map(|(report, _)| report.clone());
        let known = known.unwrap_or_default();
        // Configurations are usually equal, and then none is sent.
        let assumed = known
            .configuration
            .or_else(|| self.observer.report().configuration);
        let request = PollRequest {
            node: self.registry.node_id().0,
            version: known.version,
            configuration: assumed.as_ref().map_or(0, |file| file.digest),
            survey,
        };
        let client = SymptomsClient::new(self.registry.channel(node)?);
        let mut client = client.max_decoding_message_size(MAX_RESPONSE_BYTES);
        let response = client.poll(request).await?.into_inner();
        let mut report = NodeReport {
            version: response.version,
            symptoms: response.symptoms.map(Arc::new).or(known.symptoms),
            configuration: response.configuration.map(Arc::new).or(assumed),
            machines: Arc::new(response.machines),
        };
        let mut peers = self.peers.lock();
        if let Some((earlier, _)) = peers.get(&id).filter(|_| !survey) {
            report.machines = Arc::clone(&earlier.machines);
        }
        if self.registry.routes().node(id).is_some() {
            peers.insert(id, (report, Instant::now() + LIFETIME));
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl Symptoms for Exchange {
    async fn poll(&self, request: Request<PollRequest>) -> Result<Response<PollResponse>, Status> {
        let (caller, gate) = (Caller::of(request.extensions()), self.registry.peer_gate());
        let request = request.into_inner();
        gate.check_member(&caller, NodeId(request.node))?;
        let machines = if request.survey {
            self.observer.look();
            self.observer.machines()
        } else {
            let _unchanged = timeout(WAIT, self.observer.changed(request.version)).await;
            gate.check_member(&caller, NodeId(request.node))?;
            BTreeMap::new()
        };
        let report = self.observer.report();
        let symptoms = report
            .symptoms
            .filter(|_| report.version != request.version);
        let file = report
            .configuration
            .filter(|file| file.digest != request.configuration);
        Ok(Response::new(PollResponse {
            version: report.version,
            symptoms: symptoms.map(Arc::unwrap_or_clone),
            configuration: file.map(Arc::unwrap_or_clone),
            machines,
        }))
    }
}
