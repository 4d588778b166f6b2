//! Pulls the other nodes' copies of the events, and serves this node's.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use switchyard_listener::system::{self, HashMap};
use switchyard_registry::{Caller, NodeEvent, NodeId, NodeInfo, Registry};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::{Request, Response, Status};

use super::log::EventLog;
use super::proto::event_copies_client::EventCopiesClient;
use super::proto::event_copies_server::{EventCopies, EventCopiesServer};
use super::proto::{PullRequest, PullResponse};

/// How long a request waits for a change.
const WAIT: Duration = Duration::from_secs(10);
const PULL_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a listing waits for another node.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);
/// Bounds the requests that a flapping component causes.
const PAUSE: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Keeps this node's events equal to those of the other nodes.
#[derive(Clone)]
pub(crate) struct EventCopier {
    log: EventLog,
    registry: Registry,
    /// Tells the positions of this process from those of an earlier one.
    process: u64,
    /// The process and the position of each node's last response.
    cursors: Arc<Mutex<HashMap<NodeId, (u64, u64)>>>,
}

impl EventCopier {
    pub(crate) fn new(log: EventLog, registry: Registry) -> Self {
        Self {
            log,
            registry,
            process: system::random().max(1),
            cursors: Arc::default(),
        }
    }

    pub(crate) fn service(&self) -> EventCopiesServer<Self> {
        EventCopiesServer::new(self.clone())
    }

    /// Follows each other node while it is joined.
    pub(crate) async fn run(self) -> Infallible {
        let mut nodes = self.registry.routes().subscribe_nodes();
        // Dropping a `JoinSet` aborts its task.
        let mut followers = HashMap::default();
        while let Some(change) = nodes.recv().await {
            match change {
                NodeEvent::Joined { id, .. } if id == self.registry.node_id() => {}
                NodeEvent::Joined { id, info } => {
                    let (incarnation, mut task) = (info.incarnation, JoinSet::new());
                    task.spawn(self.clone().follow(id, info));
                    followers.insert(id, (incarnation, task));
                }
                NodeEvent::Gone { id, incarnation } => {
                    if followers.get(&id).is_some_and(|it| it.0 == incarnation) {
                        followers.remove(&id);
                        self.cursors.lock().remove(&id);
                    }
                }
            }
        }
        std::future::pending().await
    }

    /// Fetches what the other nodes have now. Returns the names of those that did not respond.
    pub(crate) async fn refresh(&self) -> Vec<String> {
        let mut nodes = self.registry.routes().nodes();
        nodes.retain(|(id, _)| *id != self.registry.node_id());
        let calls = nodes.into_iter().map(|(id, node)| async move {
            let pulled = timeout(REFRESH_TIMEOUT, self.pull_from(id, &node, false)).await;
            (!matches!(pulled, Ok(Ok(())))).then(|| node.name.to_string())
        });
        let silent = futures::future::join_all(calls).await.into_iter().flatten();
        let mut silent: Vec<_> = silent.chain(self.registry.absent_members()).collect();
        silent.sort();
        silent
    }

    async fn follow(self, id: NodeId, node: NodeInfo) {
        loop {
            match timeout(PULL_TIMEOUT, self.pull_from(id, &node, true)).await {
                Ok(Ok(())) => sleep(PAUSE).await,
                _ => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    async fn pull_from(&self, id: NodeId, node: &NodeInfo, wait: bool) -> Result<(), Status> {
        let (process, position) = self.cursors.lock().get(&id).copied().unwrap_or_default();
        let request = PullRequest {
            node: self.registry.node_id().0,
            process,
            position,
            wait,
        };
        let mut client = EventCopiesClient::new(self.registry.channel(node)?);
        let response = client.pull(request).await?.into_inner();
        self.log.merge(response.events);
        let cursor = (response.process, response.position);
        self.cursors.lock().insert(id, cursor);
        Ok(())
    }
}

#[tonic::async_trait]
impl EventCopies for EventCopier {
    async fn pull(&self, request: Request<PullRequest>) -> Result<Response<PullResponse>, Status> {
        let (caller, gate) = (Caller::of(request.extensions()), self.registry.peer_gate());
        let request = request.into_inner();
        gate.check_member(&caller, NodeId(request.node))?;
        let after = match request.process == self.process {
            true => request.position,
            false => 0,
        };
        if request.wait {
            let _unchanged = timeout(WAIT, self.log.changed(after)).await;
            gate.check_member(&caller, NodeId(request.node))?;
        }
        let (position, events) = self.log.since(after);
        Ok(Response::new(PullResponse {
            events,
            process: self.process,
            position,
        }))
    }
}
