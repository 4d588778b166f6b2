//! Copies the record of room joins to the other nodes (contract J4).

mod encoding;
mod handover;

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use switchyard_listener::internal::system::HashMap;
use switchyard_registry::{Caller, NodeEvent, NodeId, NodeInfo, Registry};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Request, Response, Status};

pub(super) use self::encoding::{decode, encode};
use self::encoding::{decode_order, decode_update, id_of};
use super::proto::joins_client::JoinsClient;
use super::proto::joins_server::{Joins, JoinsServer};
use super::proto::{MergeRequest, MergeResponse};
use super::rejoin::{Rejoin, RoomRouter};
use super::{JoinChange, proto};

/// Changes are added to a request until it reaches this size.
pub(super) const REQUEST_BYTES: usize = 128 * 1024;
const MAX_REQUEST_BYTES: usize = 2 * REQUEST_BYTES;
/// The most that the numbers and field headers of one change take.
const FIELD_BYTES: usize = 192;
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The same for a member without a lease.
const ABSENT_RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Sends this node's changes to each other node, and merges theirs.
#[derive(Clone)]
pub(crate) struct Replication {
    pub(super) rejoin: Arc<Rejoin>,
    pub(super) router: Arc<dyn RoomRouter>,
    registry: Registry,
    /// The position up to which each live node has the changes.
    copied: watch::Sender<HashMap<NodeId, u64>>,
    is_exiting: Arc<AtomicBool>,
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
            is_exiting: Arc::default(),
        }
    }

    pub(crate) fn service(&self) -> JoinsServer<Self> {
        JoinsServer::new(self.clone()).max_decoding_message_size(MAX_REQUEST_BYTES)
    }

    pub(crate) async fn run(self) -> Infallible {
        self.run_senders().await
    }

    /// Runs one sender for each other node. It continues for a member that has lost its lease, which
    /// may still have instances and must learn that their joins have moved.
    async fn run_senders(&self) -> Infallible {
        let mut events = self.registry.routes().subscribe_nodes();
        // Dropping a `JoinSet` aborts its task.
        let mut senders = HashMap::default();
        let mut has_joined = false;
        while let Some(event) = events.recv().await {
            match event {
                NodeEvent::Joined { id, .. } if id == self.registry.node_id() => {
                    if std::mem::replace(&mut has_joined, true) {
                        *self.rejoin.returned_at.lock() = Some(Instant::now());
                    }
                }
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
        let head = self.head();
        let mut copied = self.copied.subscribe();
        let _ = copied
            .wait_for(|it| it.values().all(|it| *it >= head))
            .await;
    }

    fn empty_request(&self) -> MergeRequest {
        MergeRequest {
            node: self.registry.node_id().0,
            ..MergeRequest::default()
        }
    }

    async fn request(&self, node: &NodeInfo, request: MergeRequest) -> Result<(), Status> {
        let mut client = JoinsClient::new(self.registry.channel(node)?);
        client.merge(request).await.map(drop)
    }

    /// The position of the latest change.
    pub(super) fn head(&self) -> u64 {
        self.rejoin.state.lock().rooms.head()
    }

    /// Waits for a change after `position`.
    pub(super) async fn changed(&self, position: u64) {
        while let seen = self.rejoin.changes.count()
            && self.head() == position
        {
            self.rejoin.changes.changed(seen).await;
        }
    }

    pub(super) fn merge_all(&self, changes: Vec<proto::Change>) {
        self.rejoin.merge_changes(&*self.router, changes);
    }

    async fn send(self, id: NodeId, node: NodeInfo) {
        let mut copied = 0;
        loop {
            let seen = self.rejoin.changes.count();
            let (position, changes) = self.changes_since(copied, true);
            if changes.is_empty() {
                self.rejoin.changes.changed(seen).await;
                continue;
            }
            let is_live = || self.registry.routes().node(id).is_some();
            // The node can lose or regain its lease between two of these reads.
            if !is_live() && !self.is_absent_member(id, &node) && !is_live() {
                return;
            }
            let newest = changes.iter().map(|change| change.time).fold(0, u64::max);
            let request = MergeRequest {
                changes,
                ..self.empty_request()
            };
            copied = match timeout(REQUEST_TIMEOUT, self.request(&node, request)).await {
                Ok(Ok(())) => position,
                Ok(Err(status)) if status.code() == Code::Unimplemented => {
                    return self.copied.send_modify(|it| _ = it.remove(&id));
                }
                _ => {
                    sleep(if is_live() {
                        RETRY_INTERVAL
                    } else {
                        ABSENT_RETRY_INTERVAL
                    })
                    .await;
                    continue;
                }
            };
            self.rejoin
                .copied_until
                .fetch_max(newest, Ordering::Relaxed);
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

    /// The next request's changes, and the position of its last.
    pub(super) fn changes_since(
        &self,
        copied: u64,
        with_orders: bool,
    ) -> (u64, Vec<proto::Change>) {
        let (mut last, mut changes, mut bytes) = (copied, Vec::new(), 0);
        let rooms = &self.rejoin.state.lock().rooms;
        for (position, change) in rooms.since(copied) {
            bytes += FIELD_BYTES;
            if let JoinChange::Put(join, _) = &change {
                bytes += join.text_len();
            }
            let mut change = encode(change);
            if with_orders {
                change.accepted_moves = rooms.record.accepted_moves(id_of(&change));
            }
            if with_orders
                && let Some(order) = rooms.gates.orders.get(&id_of(&change))
                && let Some(join) = &mut change.join
            {
                bytes += size_of_val(&order.checksums[..]);
                (join.waited, join.waited_moves) = (order.checksums.clone(), order.moves);
            }
            last = position;
            changes.push(change);
            if bytes >= REQUEST_BYTES {
                break;
            }
        }
        (last, changes)
    }
}

impl Rejoin {
    fn merge_changes(&self, router: &dyn RoomRouter, changes: Vec<proto::Change>) {
        let orders: Vec<_> = changes.iter().filter_map(decode_order).collect();
        let accepted = changes.iter().filter(|change| change.accepted_moves > 0);
        let accepted = Vec::from_iter(accepted.map(|it| (id_of(it), it.accepted_moves)));
        self.with_rooms(router, |joins| {
            joins.rooms.merge_remote(
                changes,
                |rooms, change| {
                    let known = rooms.record.get(id_of(&change));
                    decode_update(change, known)
                },
                Instant::now(),
            );
            for (id, order) in orders {
                joins.rooms.merge_order(id, order);
            }
            for (id, moves) in accepted {
                joins.rooms.gates.stranded.unmark(id, moves);
            }
        });
    }
}

#[tonic::async_trait]
impl Joins for Replication {
    async fn merge(
        &self,
        request: Request<MergeRequest>,
    ) -> Result<Response<MergeResponse>, Status> {
        let caller = Caller::of(request.extensions());
        let MergeRequest {
            node,
            changes,
            removals,
            bounces,
        } = request.into_inner();
        let gate = self.registry.peer_gate();
        gate.check_member(&caller, NodeId(node))?;
        if !bounces.is_empty() && self.is_exiting.load(Ordering::Acquire) {
            return Err(Status::failed_precondition("this node is stopping"));
        }
        self.merge_all(changes);
        self.take_over(removals, bounces);
        Ok(Response::new(MergeResponse {}))
    }
}
