//! Copies the record of room joins to the other nodes.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::system::HashMap;
use switchyard_registry::{Caller, NodeEvent, NodeId, NodeInfo, Registry};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::{Request, Response, Status};

use super::encoding::{REQUEST_BYTES, changes_since, merge};
use crate::rooms::driver::{Rejoin, RoomRouter};
use crate::rooms::proto::joins_client::JoinsClient;
use crate::rooms::proto::joins_server::{Joins, JoinsServer};
use crate::rooms::proto::{Change, MergeRequest, MergeResponse};
use crate::rooms::xml::Element;
use crate::stanzas::stanzas_in;

const MAX_REQUEST_BYTES: usize = 2 * REQUEST_BYTES;
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The same for a member without a lease.
const ABSENT_RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Sends this node's changes to each other node, and merges theirs.
#[derive(Clone)]
pub(crate) struct Replication {
    pub(super) rejoin: Arc<Rejoin>,
    pub(super) router: Arc<dyn RoomRouter>,
    pub(super) registry: Registry,
    /// The position up to which each live node has the changes.
    copied: watch::Sender<HashMap<NodeId, u64>>,
}

impl Replication {
    pub(crate) fn new(
        rejoin: Arc<Rejoin>,
        router: Arc<dyn RoomRouter>,
        registry: Registry,
    ) -> Self {
        Self {
            rejoin,
            router,
            registry,
            copied: watch::Sender::default(),
        }
    }

    pub(crate) fn service(&self) -> JoinsServer<Self> {
        JoinsServer::new(self.clone()).max_decoding_message_size(MAX_REQUEST_BYTES)
    }

    /// Runs one sender for each other node. It continues for a member that has lost its lease, which
    /// may still have instances and must learn that their joins have moved.
    pub(crate) async fn run(self) -> Infallible {
        let mut events = self.registry.routes().subscribe_nodes();
        // Dropping a `JoinSet` aborts its task.
        let mut senders = HashMap::default();
        while let Some(event) = events.recv().await {
            match event {
                NodeEvent::Joined { id, .. } if id == self.registry.node_id() => {}
                NodeEvent::Joined { id, info } => {
                    let (incarnation, mut task) = (info.incarnation, JoinSet::new());
                    self.copied.send_modify(|it| _ = it.insert(id, 0));
                    task.spawn(self.clone().send(id, info));
                    senders.insert(id, (incarnation, task));
                }
                NodeEvent::Gone { id, incarnation } => {
                    if senders.get(&id).is_some_and(|it| it.0 == incarnation) {
                        self.copied.send_modify(|it| _ = it.remove(&id));
                    }
                }
            }
        }
        std::future::pending().await
    }

    /// Waits until the other nodes have every change so far.
    pub(crate) async fn flush(&self) {
        let (head, mut copied) = (self.head(), self.copied.subscribe());
        let _ = copied
            .wait_for(|it| it.values().all(|it| *it >= head))
            .await;
    }

    /// The position of the latest change.
    pub(super) fn head(&self) -> u64 {
        self.rejoin.read(|rooms| rooms.cx.record.head)
    }

    /// Waits for a change after `position`.
    pub(super) async fn changed(&self, position: u64) {
        while let seen = self.rejoin.changes.count()
            && self.head() == position
        {
            self.rejoin.changes.changed(seen).await;
        }
    }

    /// Some of the changes after `position`, and the position of the last.
    pub(super) fn changes_since(&self, position: u64) -> (u64, Vec<Change>) {
        self.rejoin
            .read(|rooms| changes_since(&rooms.cx.record, position))
    }

    /// Applies `changes`, and sends the `notices` that a stopping node has left.
    pub(super) fn merge_all(&self, changes: Vec<Change>, notices: &[Bytes]) {
        self.rejoin.with_rooms(&*self.router, |rooms| {
            for change in changes {
                merge(&mut rooms.cx.record, change);
            }
            for notice in notices {
                let stanzas = stanzas_in(notice);
                stanzas
                    .first()
                    .and_then(|it| rooms.repeat_presence(Element(notice, it)));
            }
        });
    }

    pub(super) fn check_caller<T>(&self, request: &Request<T>, node: u64) -> Result<(), Status> {
        let (gate, caller) = (self.registry.peer_gate(), Caller::of(request.extensions()));
        gate.check_member(&caller, NodeId(node)).map(drop)
    }

    async fn send(self, id: NodeId, node: NodeInfo) {
        let mut copied = 0;
        loop {
            self.changed(copied).await;
            let is_live = || self.registry.routes().node(id).is_some();
            // The node can lose or regain its lease between two of these reads.
            if !is_live() && !self.is_absent_member(id, &node) && !is_live() {
                return;
            }
            let (position, changes) = self.changes_since(copied);
            let request = MergeRequest {
                node: self.registry.node_id().0,
                changes,
                ..MergeRequest::default()
            };
            let merged = async {
                JoinsClient::new(self.registry.channel(&node)?)
                    .merge(request)
                    .await
            };
            match timeout(REQUEST_TIMEOUT, merged).await {
                Ok(Ok(_)) => copied = position,
                _ if is_live() => sleep(RETRY_INTERVAL).await,
                _ => sleep(ABSENT_RETRY_INTERVAL).await,
            }
            self.copied
                .send_modify(|it| _ = it.entry(id).and_modify(|it| *it = copied));
        }
    }

    /// False for a removed node, also if a new member has its name.
    fn is_absent_member(&self, id: NodeId, node: &NodeInfo) -> bool {
        self.registry
            .absent_members()
            .iter()
            .any(|name| **name == *node.name)
            && self.registry.members().iter().any(|member| member.id == id)
    }
}

#[tonic::async_trait]
impl Joins for Replication {
    async fn merge(
        &self,
        request: Request<MergeRequest>,
    ) -> Result<Response<MergeResponse>, Status> {
        self.check_caller(&request, request.get_ref().node)?;
        let request = request.into_inner();
        if !request.bounces.is_empty() && !self.router.take_bounces(request.bounces) {
            return Err(Status::failed_precondition("this node is stopping"));
        }
        self.merge_all(request.changes, &request.removals);
        Ok(Response::new(MergeResponse {}))
    }
}
