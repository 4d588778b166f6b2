//! One real router with simulated senders, receivers and peers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::fuzzing::take_next;
use switchyard_listener::{
    CloseReason, ConnectionId, Domain, Outbox, OutboxLimits, RouteSession, Sender, StanzaBatch,
    Tree,
};
use switchyard_registry::{
    DomainKey, Incarnation, InstanceId, InstanceRecord, Name, NodeId, Placement, Policy, Rank,
    Registration, RegistrationId,
};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::sleep;

use super::cluster::{Cluster, Entry, HOLD, OWN};
use crate::config::{Disco, RoutingModule, WaitingLimits};
use crate::entity::Entity;
use crate::instances::{ClusterView, LocalInstance, Requester, Tag};
use crate::peer::proto::reject::Reason;
use crate::peer::{Destination, LinkPeer, PeerLink, PeersConfig, proto};
use crate::router::dispatcher::Dispatcher;
use crate::router::resolver::{Chain, Domains, Resolver};
use crate::router::session::{RouterSession, SessionContext};
use crate::router::worker;
use crate::stanzas::stanzas_in;
use crate::topology::Topology;
use crate::uplink::Uplink;

pub(super) const NODES: u64 = 3;
pub(super) const SENDERS: usize = 3;
pub(super) const SHARE: usize = 128 * 1024;
/// The uplink of sender 0.
pub(super) const UPLINK: &str = "uplink/server/s0.test";
const OUTBOX: OutboxLimits = OutboxLimits {
    soft: 2048,
    hard: 64 * 1024,
};

pub(super) struct World {
    /// For new connections.
    pub(super) policy: Policy,
    /// Whether new instances get instance records, as from cluster version 4 on.
    pub(super) has_records: bool,
    pub(super) cluster: Arc<Cluster>,
    pub(super) dispatcher: Arc<Dispatcher>,
    senders: Vec<(UnboundedSender<Input>, Arc<Outbox>)>,
    pub(super) instances: Vec<SimInstance>,
    /// Counts the events that the policy check orders.
    clock: u64,
    pub(super) receivers: Vec<Receiver>,
    /// By node: its incarnation, and the last sequence number that it took.
    peers: [(u64, u64); NODES as usize],
    /// By node: its last registration id.
    ids: [u64; NODES as usize],
    /// By stanza id.
    pub(super) stanzas: Vec<StanzaRecord>,
    /// Stanza id and receiver, in order of delivery.
    pub(super) deliveries: Vec<(usize, usize)>,
}

/// What a sender's connection does next.
enum Input {
    Read(Bytes),
    /// Takes its queued stanzas back, and sends them again.
    Move,
}

/// An instance, over all its connections.
pub(super) struct SimInstance {
    pub(super) id: InstanceId,
    pub(super) rank: Rank,
    record: Option<InstanceRecord>,
    /// Its last connection.
    pub(super) receiver: usize,
    pub(super) is_awaited: bool,
    pub(super) has_ended: bool,
    /// When this node's table listed it first.
    pub(super) listed_at: Option<u64>,
    /// From then on its traffic may go elsewhere, and its responses may be dropped.
    pub(super) exempt_at: Option<u64>,
    /// When a node last died with stanzas for it in flight.
    pub(super) killed_at: u64,
}

/// A connection.
pub(super) struct Receiver {
    /// Index into [`World::instances`].
    pub(super) instance: usize,
    pub(super) row: Registration,
    pub(super) is_open: bool,
    pub(super) is_stalled: bool,
    /// Used on this node.
    local: Arc<LocalInstance>,
    /// Used on a peer: the batches that it has taken and not written.
    held: VecDeque<(u64, Bytes)>,
}

#[derive(Debug)]
pub(super) struct StanzaRecord {
    pub(super) sender: usize,
    pub(super) user: usize,
    pub(super) to: String,
    /// For an iq response: the instance that sent the request.
    pub(super) requester: Option<usize>,
    pub(super) sent_at: u64,
    pub(super) delivered_at: u64,
    /// "delivered" or an error condition.
    pub(super) outcomes: Vec<String>,
}

impl World {
    pub(super) fn new() -> Self {
        Self::with_pending_budget(WaitingLimits::default().node)
    }

    pub(super) fn with_pending_budget(bytes: usize) -> Self {
        let cluster = Arc::<Cluster>::default();
        let resolver = Resolver::new(Domains {
            cluster: ClusterView::new(Arc::default(), RegistrationId(1), cluster.clone()),
            chain: Chain::new(vec![
                RoutingModule::ExternalLocalnode,
                RoutingModule::External,
            ]),
            route_subdomains: false,
        });
        resolver.uplinks.set(&[Arc::new(Uplink {
            domain: Domain::prepare("s0.test").unwrap(),
            spelling: "s0.test".to_owned(),
            server: "server".to_owned(),
            max_stanza_size: usize::MAX,
            check_from: true,
            hold: Duration::from_secs(30),
            required: false,
            needs_cluster: false,
            reset_components: None,
            is_configured: true,
            name: Name::of_domain(DomainKey::prepared(UPLINK)),
            fallback_wait: Default::default(),
        })]);
        let dispatcher = worker::start(
            resolver,
            WaitingLimits {
                node: bytes,
                sender: SHARE,
                ..WaitingLimits::default()
            },
            Arc::default(),
            Arc::default(),
        );
        let context = SessionContext::new(
            dispatcher.clone(),
            Entity::new(Disco::default()),
            Arc::default(),
            Duration::from_secs(10),
        );
        let senders = (0..SENDERS).map(|_| start_sender(&context)).collect();
        let mut world = Self {
            policy: Policy::Local,
            has_records: false,
            instances: Vec::new(),
            clock: 0,
            ids: [0; NODES as usize],
            cluster,
            dispatcher,
            senders,
            receivers: Vec::new(),
            peers: [0, 1, 2].map(|node| (node + 1, 0)),
            stanzas: Vec::new(),
            deliveries: Vec::new(),
        };
        (1..NODES).for_each(|node| world.restart_node(node));
        world
    }

    /// Sends one read's worth of stanzas, each given by its user and its destination domain.
    pub(super) fn send<'a>(
        &mut self,
        sender: usize,
        padding: usize,
        burst: impl IntoIterator<Item = (usize, &'a str)>,
    ) {
        let (mut xml, sent_at) = (String::new(), self.tick());
        for (user, to) in burst {
            let id = self.stanzas.len();
            xml += &format!(
                "<message from='{user}@s{sender}.test' to='{user}@{to}' id='{id}'>{:padding$}</message>",
                ""
            );
            self.stanzas.push(StanzaRecord {
                sender,
                user,
                to: to.to_owned(),
                requester: None,
                sent_at,
                delivered_at: 0,
                outcomes: Vec::new(),
            });
        }
        self.senders[sender]
            .0
            .send(Input::Read(xml.into()))
            .unwrap();
    }

    pub(super) fn move_sender(&self, sender: usize) {
        self.senders[sender].0.send(Input::Move).unwrap();
    }

    /// Advances the clock, and notes which instances the table lists by now.
    fn tick(&mut self) -> u64 {
        self.clock += 1;
        for sim in self
            .instances
            .iter_mut()
            .filter(|it| it.listed_at.is_none())
        {
            let row = &self.receivers[sim.receiver].row;
            let rows = self.cluster.listing(row.name.domain.as_str()).rows;
            sim.listed_at = rows.contains(row).then_some(self.clock);
        }
        self.clock
    }

    pub(super) fn exempt(&mut self, instance: usize) {
        self.instances[instance].exempt_at.get_or_insert(self.clock);
    }

    /// A receiver sends a request, and `sender` responds with the id that it sees.
    pub(super) fn respond(&mut self, sender: usize, requester: usize) {
        let (sent_at, id) = (self.tick(), self.stanzas.len());
        let Receiver {
            row,
            local,
            instance,
            ..
        } = &self.receivers[requester];
        let to = row.name.domain.to_string();
        let xml = format!("<iq type='get' from='s{sender}.test' to='{to}' id='{id}'/>");
        let tag = Tag::new(&Domain::prepare(&to).unwrap(), self.instances[*instance].id);
        let request = local.state.lock().send(
            xml.as_bytes(),
            &stanzas_in(xml.as_bytes()),
            |_| Requester::Tagged(tag),
            tokio::time::Instant::now(),
        );
        let response = str::from_utf8(&request.unwrap().into_parts().0)
            .unwrap()
            .replace("'get'", "'result'");
        self.stanzas.push(StanzaRecord {
            sender,
            user: usize::MAX,
            to,
            requester: Some(*instance),
            sent_at,
            delivered_at: 0,
            outcomes: Vec::new(),
        });
        self.senders[sender]
            .0
            .send(Input::Read(response.into()))
            .unwrap();
    }

    pub(super) fn drain(&mut self, index: usize) {
        let Receiver {
            row,
            is_open,
            instance,
            ..
        } = &mut self.receivers[index];
        if *is_open && !std::mem::replace(&mut row.placement.is_draining, true) {
            let (instance, row) = (*instance, row.clone());
            self.cluster
                .log
                .lock()
                .push_back(Entry::Put(row, self.instances[instance].record));
            self.exempt(instance);
        }
    }

    /// Connects a new instance.
    pub(super) fn connect(&mut self, name: &str, node: u64) -> usize {
        let others = self.instances.iter().filter(|it| {
            !it.has_ended && self.receivers[it.receiver].row.name.domain.as_str() == name
        });
        let rank = Rank::after(&others.map(|it| it.rank).collect::<Vec<_>>(), self.policy);
        let id = InstanceId((NodeId(node), RegistrationId(self.ids[node as usize] + 1)));
        let has_record = self.has_records && name != UPLINK;
        self.instances.push(SimInstance {
            id,
            rank,
            record: has_record.then(|| InstanceRecord::new(id, [127, 0, 0, 1].into(), None)),
            receiver: self.receivers.len(),
            is_awaited: false,
            has_ended: false,
            listed_at: None,
            exempt_at: None,
            killed_at: 0,
        });
        self.open(name, node, self.instances.len() - 1)
    }

    /// Gives an awaited instance its next connection.
    pub(super) fn resume(&mut self, instance: usize, node: u64) -> usize {
        let name = self.receivers[self.instances[instance].receiver]
            .row
            .name
            .to_string();
        self.open(&name, node, instance)
    }

    fn open(&mut self, name: &str, node: u64, instance: usize) -> usize {
        self.ids[node as usize] += 1;
        let id = RegistrationId(self.ids[node as usize]);
        let placement = Placement {
            policy: self.policy,
            shares_node: true,
            is_draining: false,
        };
        let (key, outbox) = (
            Name::of_domain(DomainKey::prepared(name)),
            Outbox::new(OUTBOX),
        );
        let local = Arc::new(LocalInstance {
            placement,
            ..LocalInstance::new(key.clone(), ConnectionId(id.0), id, Arc::new(outbox))
        });
        // The hold for an unreachable node may be over already.
        if node != OWN.0 && !self.link(node).is_open() {
            self.exempt(instance);
        }
        let sim = &mut self.instances[instance];
        (sim.receiver, sim.is_awaited) = (self.receivers.len(), false);
        if sim.record.is_some() {
            let tag = Tag::new(&Domain::prepare(name).unwrap(), sim.id);
            local.state.lock().expect_tags([tag]);
        }
        if node == OWN.0 {
            self.dispatcher.cluster.locals.insert(&local);
        }
        let row = Registration {
            node: NodeId(node),
            incarnation: Incarnation(self.peers[node as usize].0),
            id,
            name: key,
            hidden: false,
            internal: false,
            hold_ms: HOLD.as_millis() as u32,
            exclusive: false,
            placement,
            rank: sim.rank,
        };
        self.cluster
            .log
            .lock()
            .push_back(Entry::Put(row.clone(), sim.record));
        self.receivers.push(Receiver {
            instance,
            row,
            is_open: true,
            is_stalled: false,
            local,
            held: VecDeque::new(),
        });
        self.receivers.len() - 1
    }

    /// The component closes a connection. Its unwritten stanzas come back at its next
    /// [`Self::read`].
    pub(super) fn disconnect(&mut self, index: usize) {
        if self.close(index) {
            self.end(self.receivers[index].instance);
        }
    }

    /// The node ends a connection.
    pub(super) fn suspend(&mut self, index: usize) {
        let Receiver { row, instance, .. } = &self.receivers[index];
        let (key, instance) = ((row.node, row.id), *instance);
        if self.instances[instance].record.is_none() || row.placement.is_draining {
            self.disconnect(index);
        } else if self.close(index) {
            self.instances[instance].is_awaited = true;
            self.cluster.log.lock().push_back(Entry::Await(key));
            // A node closes its own connection only when its table has the change.
            while key.0 == OWN && self.cluster.apply() {}
        }
    }

    /// Removes an instance that has no connection.
    pub(super) fn end(&mut self, instance: usize) {
        let sim = &mut self.instances[instance];
        (sim.is_awaited, sim.has_ended) = (false, true);
        let row = &self.receivers[sim.receiver].row;
        self.cluster
            .log
            .lock()
            .push_back(Entry::Remove((row.node, row.id)));
        self.exempt(instance);
    }

    fn close(&mut self, index: usize) -> bool {
        let Receiver {
            row,
            is_open,
            local,
            ..
        } = &mut self.receivers[index];
        if row.node == OWN {
            self.dispatcher.cluster.locals.remove(local);
        }
        local.outbox.close(CloseReason::Ended);
        std::mem::take(is_open)
    }

    fn link(&self, node: u64) -> Arc<PeerLink> {
        self.cluster.links.lock()[&NodeId(node)].clone()
    }

    /// Kills a peer and starts its next incarnation.
    pub(super) fn restart_node(&mut self, node: u64) {
        for index in 0..self.receivers.len() {
            if self.receivers[index].row.node.0 == node {
                self.instances[self.receivers[index].instance].killed_at = self.clock;
                self.suspend(index);
                self.receivers[index].held.clear();
            }
        }
        let incarnation = self.peers[node as usize].0 + NODES;
        self.peers[node as usize] = (incarnation, 0);
        let mut config = PeersConfig::new(String::new(), OWN, String::new());
        config.window.destination_bytes = OUTBOX.soft;
        let peer = LinkPeer {
            node: NodeId(node),
            incarnation: Incarnation(incarnation),
            name: node.to_string(),
        };
        let link = PeerLink::new(
            peer,
            String::new(),
            &config,
            Arc::new(self.dispatcher.clone()),
            Arc::default(),
            self.cluster.events.clone(),
        );
        let former = self
            .cluster
            .links
            .lock()
            .insert(NodeId(node), Arc::new(link));
        former.inspect(|it| it.retire());
        self.heal(node);
    }

    /// Breaks the link to a peer. The second call ends its grace period.
    pub(super) fn cut(&self, node: u64) {
        let link = self.link(node);
        if link.is_open() {
            link.on_disconnect(HOLD)
        } else {
            link.expire_grace()
        }
    }

    pub(super) fn heal(&self, node: u64) {
        let held = self
            .receivers
            .iter()
            .filter(|it| it.row.node.0 == node)
            .flat_map(|it| &it.held);
        let mut unwritten: Vec<_> = held.map(|(seq, _)| range(*seq)).collect();
        unwritten.sort_by_key(|it| it.first);
        let link = self.link(node);
        link.begin_stream(1);
        let welcome = proto::Welcome {
            last_seq: self.peers[node as usize].1,
            unwritten,
            ..Default::default()
        };
        link.on_welcome(&welcome).unwrap();
    }

    /// A peer takes one frame from its link.
    pub(super) fn transmit(&mut self, node: u64) {
        let link = self.link(node);
        let Poll::Ready(Some(frame)) = link.poll_frame(1, 64 * 1024, Waker::noop()) else {
            return;
        };
        for (seq, batch) in (frame.first_seq..).zip(frame.parcels) {
            let id = frame.destinations[batch.destination as usize].registration;
            match self
                .receivers
                .iter_mut()
                .find(|it| (it.row.node.0, it.row.id.0) == (node, id) && it.is_open)
            {
                Some(receiver) => {
                    receiver.held.push_back((seq, batch.stanzas));
                    link.set_congested(&Destination::of(&receiver.row), receiver.held.len() > 3);
                }
                None => reject(&link, seq, Reason::NotHere),
            }
            self.peers[node as usize].1 = seq;
            link.on_ack(&proto::Ack {
                through_seq: seq,
                ..Default::default()
            })
            .unwrap();
        }
    }

    /// A receiver reads what is queued for it, or an ended connection returns that.
    pub(super) fn read(&mut self, index: usize) {
        let now = self.clock;
        let receiver = &mut self.receivers[index];
        let (outbox, mut written) = (&receiver.local.outbox, Vec::new());
        let link = self.cluster.links.lock().get(&receiver.row.node).cloned();
        match link {
            _ if receiver.is_open && receiver.is_stalled => {}
            None if receiver.is_open => {
                written.extend(take_next(outbox).into_iter().map(|it| it.bytes))
            }
            None => {
                outbox
                    .finish()
                    .into_iter()
                    .for_each(|it| self.dispatcher.take_back_unwritten(it, outbox));
                outbox.settle();
            }
            Some(link) if link.is_open() => {
                for (seq, bytes) in receiver.held.drain(..) {
                    if receiver.is_open {
                        link.on_ack(&proto::Ack {
                            written: vec![range(seq)],
                            ..Default::default()
                        })
                        .unwrap();
                        let mut delivery = switchyard_listener::Delivery::reply(bytes, 1).into();
                        receiver.local.receive(&mut delivery);
                        written.push(delivery.into_delivery().bytes);
                    } else {
                        reject(&link, seq, Reason::Lost);
                    }
                }
                link.set_congested(&Destination::of(&receiver.row), false);
            }
            Some(_) => {}
        }
        for (id, _) in written.iter().flat_map(|it| parse(it)) {
            self.stanzas[id].outcomes.push("delivered".to_owned());
            self.stanzas[id].delivered_at = now;
            self.deliveries.push((id, index));
        }
    }

    pub(super) fn read_bounces(&mut self) {
        for delivery in self
            .senders
            .iter()
            .flat_map(|(_, outbox)| take_next(outbox))
        {
            for (id, xml) in parse(&delivery.bytes) {
                self.stanzas[id].outcomes.push(
                    Tree::read(xml).unwrap().children[0].children[0]
                        .name()
                        .to_owned(),
                );
            }
        }
    }

    /// Runs everything that is not stalled or cut, until each stanza that `is_due` has an outcome.
    pub(super) async fn settle(&mut self, is_due: impl Fn(&StanzaRecord) -> bool) {
        for _ in 0..3000 {
            sleep(Duration::from_millis(20)).await;
            while self.cluster.apply() {}
            (1..NODES).for_each(|node| self.transmit(node));
            (0..self.receivers.len()).for_each(|index| self.read(index));
            self.read_bounces();
            if self
                .stanzas
                .iter()
                .all(|it| !is_due(it) || !it.outcomes.is_empty())
            {
                return;
            }
        }
        panic!(
            "stanzas have no outcome; queued: {:?}",
            self.dispatcher.pending.queues()
        );
    }
}

fn start_sender(context: &Arc<SessionContext>) -> (UnboundedSender<Input>, Arc<Outbox>) {
    let outbox = Arc::new(Outbox::new(OUTBOX));
    let mut session = RouterSession::new(context.clone(), Sender::new(outbox.clone()));
    let (socket, mut reads) = unbounded_channel();
    tokio::spawn(async move {
        while let Some(input) = reads.recv().await {
            let bytes = match input {
                Input::Read(bytes) => bytes,
                Input::Move => {
                    session.flush().await;
                    session.checkpoint();
                    let recalled = session.recall().await;
                    recalled.into_iter().flat_map(|it| it.bytes).collect()
                }
            };
            session
                .feed(StanzaBatch {
                    bytes: &bytes,
                    stanzas: &stanzas_in(&bytes),
                })
                .await;
            // Routes can change while stanzas are being coalesced.
            sleep(Duration::from_millis(1)).await;
            if reads.is_empty() {
                session.flush().await;
            }
        }
    });
    (socket, outbox)
}

/// The id and the XML of each stanza.
fn parse(bytes: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    stanzas_in(bytes).into_iter().map(|it| {
        let id = str::from_utf8(it.id.unwrap().of(bytes)).unwrap();
        (id.parse().expect("the id has no tag"), it.span.of(bytes))
    })
}

fn range(seq: u64) -> proto::Range {
    proto::Range {
        first: seq,
        last: seq,
    }
}

fn reject(link: &PeerLink, seq: u64, reason: Reason) {
    link.on_reject(&proto::Reject {
        seq,
        reason: reason.into(),
        ..Default::default()
    })
    .unwrap();
}
