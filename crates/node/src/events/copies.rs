//! Pulls the other nodes' copies of the events, and serves this node's.
//!
//! An event normally comes straight from the node that noticed it. Whole copies are exchanged when
//! that may not work: after a start, while a node does not respond, and when one is gone.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message;
use switchyard_listener::system::{self, HashMap};
use switchyard_registry::{Caller, NodeEvent, NodeId, NodeInfo, Registry};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::{Request, Response, Status};

use super::log::{EventLog, pause_for};
use super::proto::event_copies_client::EventCopiesClient;
use super::proto::event_copies_server::{EventCopies, EventCopiesServer};
use super::proto::{PullRequest, PullResponse};
use super::timeline::Scope;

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
    cursors: Arc<Mutex<Cursors>>,
    may_lack_events: Arc<Notify>,
}

/// The process and the position of each node's last response for a scope.
type Cursors = HashMap<(NodeId, Scope), (u64, u64)>;

impl EventCopier {
    pub(crate) fn new(log: EventLog, registry: Registry) -> Self {
        Self {
            log,
            registry,
            process: system::random().max(1),
            cursors: Arc::default(),
            may_lack_events: Arc::default(),
        }
    }

    pub(crate) fn service(&self) -> EventCopiesServer<Self> {
        EventCopiesServer::new(self.clone())
    }

    pub(crate) async fn run(self) -> Infallible {
        let catching_up = async {
            loop {
                self.may_lack_events.notified().await;
                tokio::join!(self.refresh(), sleep(RETRY_INTERVAL));
            }
        };
        tokio::select! {
            never = self.follow_nodes() => never,
            never = catching_up => never,
        }
    }

    /// Follows each other node while it is joined.
    async fn follow_nodes(&self) -> Infallible {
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
                        self.cursors.lock().retain(|(node, _), _| *node != id);
                        self.may_lack_events.notify_one();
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
            let pulled = timeout(REFRESH_TIMEOUT, self.pull_from(id, &node, Scope::All)).await;
            (!matches!(pulled, Ok(Ok(_)))).then(|| node.name.to_string())
        });
        let silent = futures::future::join_all(calls).await.into_iter().flatten();
        let mut silent: Vec<_> = silent.chain(self.registry.absent_members()).collect();
        silent.sort();
        silent
    }

    async fn follow(self, id: NodeId, node: NodeInfo) {
        let mut scope = Scope::All;
        loop {
            let pulled = timeout(PULL_TIMEOUT, self.pull_from(id, &node, scope)).await;
            scope = if let Ok(Ok(bytes)) = pulled {
                sleep(PAUSE.max(pause_for(bytes))).await;
                Scope::Own
            } else {
                self.may_lack_events.notify_one();
                sleep(RETRY_INTERVAL).await;
                Scope::All
            };
        }
    }

    /// For [`Scope::Own`], it waits for a change. Returns the size of the response.
    async fn pull_from(&self, id: NodeId, node: &NodeInfo, scope: Scope) -> Result<usize, Status> {
        let cursor = self.cursors.lock().get(&(id, scope)).copied();
        let (process, position) = cursor.unwrap_or_default();
        let request = PullRequest {
            node: self.registry.node_id().0,
            process,
            position,
            wait: scope == Scope::Own,
            only_own: scope == Scope::Own,
        };
        let mut client = EventCopiesClient::new(self.registry.channel(node)?);
        let response = client.pull(request).await?.into_inner();
        let bytes = response.encoded_len();
        self.log.merge(response.events);
        let cursor = (response.process, response.position);
        self.cursors.lock().insert((id, scope), cursor);
        Ok(bytes)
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
        let scope = match request.only_own {
            true => Scope::Own,
            false => Scope::All,
        };
        if request.wait {
            let _unchanged = timeout(WAIT, self.log.changed(after, scope)).await;
            gate.check_member(&caller, NodeId(request.node))?;
        }
        let (position, events) = self.log.since(after, scope);
        Ok(Response::new(PullResponse {
            events: events.into_iter().map(Arc::unwrap_or_clone).collect(),
            process: self.process,
            position,
        }))
    }
}
