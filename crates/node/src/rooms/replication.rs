//! Copies the record of room joins to the other nodes (contract J4), and leaves them the stanzas that
//! a stopping node cannot send.

use std::convert::Infallible;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::internal::system::HashMap;
use switchyard_listener::{Delivery, jid};
use switchyard_registry::{Caller, NodeEvent, NodeId, NodeInfo, RegistrationId, Registry};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Request, Response, Status};

use super::guards::gate_order::GateOrder;
use super::join::{CrashCount, Exposure, Trial};
use super::presence::{PasswordUse, Protection};
use super::proto::joins_client::JoinsClient;
use super::proto::joins_server::{Joins, JoinsServer};
use super::proto::room_protection::Password;
use super::proto::{MergeRequest, MergeResponse, join};
use super::rejoin::{Rejoin, RoomRouter};
use super::{Join, JoinChange, JoinId, JoinLocation, JoinPhase, Occupant, Presence, proto};
use crate::instances::{InstanceStreamId, millis};
use crate::stanzas::stanzas_in;

/// Changes are added to a request until it reaches this size.
pub(super) const REQUEST_BYTES: usize = 128 * 1024;
const MAX_REQUEST_BYTES: usize = 2 * REQUEST_BYTES;
/// The most that the numbers and field headers of one change take.
const FIELD_BYTES: usize = 192;
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Short, so that a stopping node has time to try the next peer.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);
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

    /// Leaves `removals` to the first other node that takes them (contract J3).
    pub(super) async fn hand_over(&self, mut removals: &[Bytes]) {
        let own = self.registry.node_id();
        for (id, node) in self.registry.routes().nodes() {
            while id != own && !removals.is_empty() {
                let request = MergeRequest {
                    removals: first_part(removals),
                    ..self.empty_request()
                };
                let count = request.removals.len();
                if !self.is_taken(&node, request).await {
                    break;
                }
                removals = &removals[count..];
            }
        }
    }

    /// Leaves `bounces` to the first other node that responds (contract C4). None is sent twice,
    /// because a request that fails may have arrived.
    pub(crate) async fn hand_over_bounces(&self, mut bounces: &[Bytes]) {
        let own = self.registry.node_id();
        for (id, node) in self.registry.routes().nodes() {
            let mut responds = id != own
                && !bounces.is_empty()
                && self.is_taken(&node, self.empty_request()).await;
            while responds && !bounces.is_empty() {
                let request = MergeRequest {
                    bounces: first_part(bounces),
                    ..self.empty_request()
                };
                bounces = &bounces[request.bounces.len()..];
                responds = self.is_taken(&node, request).await;
            }
        }
    }

    fn empty_request(&self) -> MergeRequest {
        MergeRequest {
            node: self.registry.node_id().0,
            ..MergeRequest::default()
        }
    }

    async fn is_taken(&self, node: &NodeInfo, request: MergeRequest) -> bool {
        let response = timeout(HANDOVER_TIMEOUT, self.request(node, request)).await;
        matches!(response, Ok(Ok(())))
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
        let orders: Vec<_> = changes.iter().filter_map(decode_order).collect();
        self.rejoin.with_rooms(&*self.router, |joins| {
            let now = Instant::now();
            for change in changes {
                let known = joins.rooms.record.get(id_of(&change));
                if let Some(change) = decode_update(change, known) {
                    joins.rooms.merge(change, now);
                }
            }
            for (id, order) in orders {
                joins.rooms.merge_order(id, order);
            }
        });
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
        self.merge_all(changes);
        if !removals.is_empty() {
            self.rejoin.with_rooms(&*self.router, |joins| {
                for removal in removals {
                    joins.rooms.restore_removal(removal.into(), Instant::now());
                }
            });
            self.rejoin.changes.raise();
        }
        for bounce in bounces.into_iter().map(Bytes::from) {
            if let [stanza] = stanzas_in(&bounce)[..] {
                let xml = bounce.slice_ref(stanza.span.of(&bounce));
                self.router.send(Delivery::reply(xml, 1));
            }
        }
        Ok(Response::new(MergeResponse {}))
    }
}

/// As many of the first `stanzas` as belong in one request.
fn first_part(stanzas: &[Bytes]) -> Vec<Vec<u8>> {
    let mut bytes = 0;
    let part = stanzas.iter().take_while(|stanza| {
        let has_room = bytes < REQUEST_BYTES;
        bytes += FIELD_BYTES + stanza.len();
        has_room
    });
    part.map(|stanza| stanza.to_vec()).collect()
}

pub(super) fn encode(change: JoinChange) -> proto::Change {
    let (id, stream, join) = match change {
        JoinChange::End(id, stream) => (id, stream, None),
        JoinChange::Put(join, protection) => {
            (join.id, join.location.stream, Some((join, protection)))
        }
    };
    let join = join.map(|(it, protection)| proto::Join {
        room: it.occupant.room.to_string(),
        user: it.occupant.user.to_string(),
        edits: it.edit.0,
        editor: it.edit.1.0,
        phase: i32::from(match it.phase {
            JoinPhase::Requested => join::Phase::Requested,
            JoinPhase::Replayed => join::Phase::Replayed,
            JoinPhase::Joined => join::Phase::Joined,
            JoinPhase::Refused => join::Phase::Refused,
        }),
        presence: it.presence.bytes().clone(),
        moves: it.location.moves,
        node: it.location.connection.0.0,
        registration: it.location.connection.1.0,
        revision: it.location.revision,
        hold_ms: millis(it.location.hold),
        crashes: it.location.crashes.immediate.into(),
        short_runs: it.location.crashes.short_runs.into(),
        crash_delay_ms: (it.location.crashes.delay_ms).map_or(0, NonZeroU32::get),
        same_delays: it.location.crashes.same_delays.into(),
        failures: it.location.crashes.failures.into(),
        has_failed: it.location.crashes.has_failed,
        ended_after_ms: (it.location.crashes.ended_after_ms).map_or(0, NonZeroU32::get),
        survivors: it.location.crashes.survivors.into(),
        trial: i32::from(match it.location.crashes.trial {
            Trial::None => join::Trial::None,
            Trial::Immediate => join::Trial::Immediate,
            Trial::Delayed => join::Trial::Delayed,
        }),
        waited: Vec::new(),
        waited_moves: 0,
        exposure: i32::from(match it.exposure {
            Exposure::Sent => join::Exposure::Sent,
            Exposure::Unsent => join::Exposure::Unsent,
            Exposure::Answered => join::Exposure::Answered,
        }),
        protection: (protection != Protection::default()).then(|| proto::RoomProtection {
            version: protection.version,
            password: i32::from(match protection.password {
                PasswordUse::None => Password::None,
                PasswordUse::Offered => Password::Offered,
                PasswordUse::Required => Password::Required,
            }),
            members_only: protection.is_members_only,
            advertised: protection.is_advertised,
        }),
    });
    proto::Change {
        time: id.time,
        first_node: id.node.0,
        stream_high: stream.0,
        stream_low: stream.1,
        join,
    }
}

const fn id_of(change: &proto::Change) -> JoinId {
    JoinId {
        time: change.time,
        node: NodeId(change.first_node),
    }
}

fn decode_order(change: &proto::Change) -> Option<(JoinId, GateOrder)> {
    let join = change
        .join
        .as_ref()
        .filter(|join| !join.waited.is_empty())?;
    let order = GateOrder {
        moves: join.waited_moves,
        checksums: join.waited.clone(),
    };
    Some((id_of(change), order))
}

/// `None` for a change that this release does not understand.
pub(super) fn decode(change: proto::Change) -> Option<JoinChange> {
    decode_update(change, None)
}

/// Like [`decode`], but does not parse again what the `known` version of the join already has.
fn decode_update(change: proto::Change, known: Option<&Join>) -> Option<JoinChange> {
    let id = id_of(&change);
    let stream = InstanceStreamId(change.stream_high, change.stream_low);
    let Some(it) = change.join else {
        return Some(JoinChange::End(id, stream));
    };
    let room = it.protection.unwrap_or_default();
    let protection = Protection {
        version: room.version,
        password: match room.password() {
            Password::None => PasswordUse::None,
            Password::Offered => PasswordUse::Offered,
            Password::Required => PasswordUse::Required,
        },
        is_members_only: room.members_only,
        is_advertised: room.advertised,
    };
    let trial = match it.trial() {
        join::Trial::None => Trial::None,
        join::Trial::Immediate => Trial::Immediate,
        join::Trial::Delayed => Trial::Delayed,
    };
    let join = Join {
        id,
        exposure: match it.exposure() {
            join::Exposure::Sent => Exposure::Sent,
            join::Exposure::Unsent => Exposure::Unsent,
            join::Exposure::Answered => Exposure::Answered,
        },
        phase: match it.phase() {
            join::Phase::Unspecified => return None,
            join::Phase::Requested => JoinPhase::Requested,
            join::Phase::Replayed => JoinPhase::Replayed,
            join::Phase::Joined => JoinPhase::Joined,
            join::Phase::Refused => JoinPhase::Refused,
        },
        occupant: match known.map(|join| &join.occupant) {
            Some(known) if *known.room == it.room && *known.user == it.user => Arc::clone(known),
            _ => Arc::new(Occupant {
                domain: jid::prepared_domain(it.room.as_bytes()).ok()?,
                room: it.room.into(),
                user: it.user.into(),
            }),
        },
        edit: (it.edits, NodeId(it.editor)),
        presence: match known.map(|join| &join.presence) {
            Some(known) if *known.bytes() == it.presence => known.clone(),
            // A slice would keep its whole request.
            _ => Presence::stored(Bytes::copy_from_slice(&it.presence)),
        },
        location: JoinLocation {
            moves: it.moves,
            stream,
            connection: (NodeId(it.node), RegistrationId(it.registration)),
            revision: it.revision,
            hold: Duration::from_millis(it.hold_ms.into()),
            crashes: CrashCount {
                immediate: it.crashes.try_into().unwrap_or(u8::MAX),
                short_runs: it.short_runs.try_into().unwrap_or(u8::MAX),
                delay_ms: NonZeroU32::new(it.crash_delay_ms),
                same_delays: it.same_delays.try_into().unwrap_or(u8::MAX),
                failures: it.failures.try_into().unwrap_or(u8::MAX),
                has_failed: it.has_failed,
                ended_after_ms: NonZeroU32::new(it.ended_after_ms),
                survivors: it.survivors.try_into().unwrap_or(u8::MAX),
                trial,
            },
        },
    };
    Some(JoinChange::Put(join, protection))
}
