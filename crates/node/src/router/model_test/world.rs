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
    DomainKey, Incarnation, Name, NodeId, Placement, Policy, Rank, Registration,
};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::sleep;

use super::cluster::{Cluster, HOLD, OWN};
use crate::config::{Disco, RoutingModule, WaitingLimits};
use crate::entity::Entity;
use crate::peer::proto::{self, reject::Reason};
use crate::peer::{Destination, Link, Peer, PeersConfig};
use crate::router::balance::Tag;
use crate::router::components::{Holder, LocalComponents, Replica};
use crate::router::resolver::{Chain, Domains, Resolver};
use crate::router::session::{Context, Session};
use crate::router::{Dispatcher, Uplink, worker};
use crate::stanzas::stanzas_in;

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
    pub(super) cluster: Arc<Cluster>,
    pub(super) dispatcher: Arc<Dispatcher>,
    senders: Vec<(UnboundedSender<Bytes>, Arc<Outbox>)>,
    pub(super) receivers: Vec<Receiver>,
    /// By node: its incarnation, and the last sequence number that it took.
    peers: [(u64, u64); NODES as usize],
    /// By stanza id.
    pub(super) stanzas: Vec<Record>,
    /// Stanza id and receiver, in order of delivery.
    pub(super) deliveries: Vec<(usize, usize)>,
}

pub(super) struct Receiver {
    pub(super) row: Registration,
    pub(super) is_open: bool,
    pub(super) is_stalled: bool,
    /// Used on this node.
    holder: Arc<Holder>,
    /// Used on a peer: the batches that it has taken and not written.
    held: VecDeque<(u64, Bytes)>,
}

#[derive(Debug)]
pub(super) struct Record {
    pub(super) sender: usize,
    pub(super) user: usize,
    pub(super) to: String,
    /// For an iq response: the receiver that sent the request.
    pub(super) requester: Option<usize>,
    /// "delivered" or an error condition.
    pub(super) outcomes: Vec<String>,
}

impl World {
    pub(super) fn new() -> Self {
        let cluster = Arc::<Cluster>::default();
        let resolver = Resolver::new(Domains {
            hosts: Arc::default(),
            chain: Chain::new(vec![
                RoutingModule::ExternalLocalnode,
                RoutingModule::External,
            ]),
            route_subdomains: false,
            locals: LocalComponents::new(Arc::default()),
            topology: cluster.clone(),
        });
        resolver.uplinks.set(&[Arc::new(Uplink {
            domain: Domain::prepare("s0.test").unwrap(),
            spelling: "s0.test".to_owned(),
            server: "server".to_owned(),
            max_stanza_size: usize::MAX,
            check_from: true,
            name: Name::of_domain(DomainKey::prepared(UPLINK)),
        })]);
        let dispatcher = worker::start(
            resolver,
            WaitingLimits {
                sender: SHARE,
                ..WaitingLimits::default()
            },
            Arc::default(),
        );
        let context = Context::new(
            dispatcher.clone(),
            Entity::new(Disco::default()),
            Arc::default(),
            Duration::from_secs(10),
        );
        let senders = (0..SENDERS).map(|_| start_sender(&context)).collect();
        let mut world = Self {
            policy: Policy::Local,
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
        let mut xml = String::new();
        for (user, to) in burst {
            let id = self.stanzas.len();
            xml += &format!(
                "<message from='{user}@s{sender}.test' to='{user}@{to}' id='{id}'>{:padding$}</message>",
                ""
            );
            self.stanzas.push(Record {
                sender,
                user,
                to: to.to_owned(),
                requester: None,
                outcomes: Vec::new(),
            });
        }
        self.senders[sender].0.send(xml.into()).unwrap();
    }

    /// Sends the response to a tagged request of a receiver.
    pub(super) fn respond(&mut self, sender: usize, requester: usize) {
        let (row, id) = (&self.receivers[requester].row, self.stanzas.len());
        let to = row.name.domain.to_string();
        let (xml, mut tagged) = (
            format!("<iq type='result' from='s{sender}.test' to='{to}' id='{id}'/>"),
            Vec::new(),
        );
        let tag = Tag::new(&Domain::prepare(&to).unwrap(), row.node, row.id);
        let requests = &self.receivers[requester].holder.replica.requests;
        requests.lock().sent(
            Some(tag),
            id.to_string().as_bytes(),
            tokio::time::Instant::now(),
        );
        tag.write(xml.as_bytes(), &stanzas_in(xml.as_bytes())[0], &mut tagged);
        self.stanzas.push(Record {
            sender,
            user: usize::MAX,
            to,
            requester: Some(requester),
            outcomes: Vec::new(),
        });
        self.senders[sender].0.send(tagged.into()).unwrap();
    }

    pub(super) fn drain(&mut self, index: usize) {
        let Receiver { row, is_open, .. } = &mut self.receivers[index];
        if *is_open && !std::mem::replace(&mut row.placement.is_draining, true) {
            self.cluster.log.lock().push_back(row.clone());
        }
    }

    pub(super) fn connect(&mut self, name: &str, node: u64) -> usize {
        let locals = &self.dispatcher.resolver.domains.locals;
        let (name, id) = (
            Name::of_domain(DomainKey::prepared(name)),
            locals.next_registration(),
        );
        let placement = Placement {
            policy: self.policy,
            shares_node: true,
            is_draining: false,
        };
        let others = self
            .receivers
            .iter()
            .filter(|it| it.is_open && it.row.name == name);
        let rank = Rank::after(
            &others.map(|it| it.row.rank).collect::<Vec<_>>(),
            self.policy,
        );
        let holder = Arc::new(Holder {
            replica: Replica::new(placement),
            name: name.clone(),
            connection: ConnectionId(id.0),
            registration: id,
            outbox: Arc::new(Outbox::new(OUTBOX)),
        });
        if node == OWN.0 {
            locals.take(&holder).unwrap();
        }
        let incarnation = Incarnation(self.peers[node as usize].0);
        let row = Registration {
            node: NodeId(node),
            incarnation,
            id,
            name,
            hidden: false,
            internal: false,
            hold_ms: HOLD.as_millis() as u32,
            exclusive: false,
            placement,
            rank,
        };
        self.cluster.log.lock().push_back(row.clone());
        self.receivers.push(Receiver {
            row,
            is_open: true,
            is_stalled: false,
            holder,
            held: VecDeque::new(),
        });
        self.receivers.len() - 1
    }

    /// Ends a connection. Its unwritten stanzas come back at its next [`Self::read`].
    pub(super) fn disconnect(&mut self, index: usize) {
        let Receiver {
            row,
            is_open,
            holder,
            ..
        } = &mut self.receivers[index];
        if std::mem::take(is_open) {
            self.dispatcher
                .resolver
                .domains
                .locals
                .release(&row.name, holder.connection);
            holder.outbox.close(CloseReason::Ended);
            self.cluster.log.lock().push_back(row.clone());
        }
    }

    fn link(&self, node: u64) -> Arc<Link> {
        self.cluster.links.lock()[&NodeId(node)].clone()
    }

    /// Kills a peer and starts its next incarnation.
    pub(super) fn restart_node(&mut self, node: u64) {
        for index in 0..self.receivers.len() {
            if self.receivers[index].row.node.0 == node {
                self.disconnect(index);
                self.receivers[index].held.clear();
            }
        }
        let incarnation = self.peers[node as usize].0 + NODES;
        self.peers[node as usize] = (incarnation, 0);
        let mut config = PeersConfig::new(String::new(), OWN, String::new());
        config.window.destination_bytes = OUTBOX.soft;
        let peer = Peer {
            node: NodeId(node),
            incarnation: Incarnation(incarnation),
            name: node.to_string(),
        };
        let link = Link::new(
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
            link.lose(HOLD)
        } else {
            link.give_up()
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
        link.begin(1);
        link.welcome(&proto::Welcome {
            last_seq: self.peers[node as usize].1,
            unwritten,
            ..Default::default()
        })
        .unwrap();
    }

    /// A peer takes one frame from its link.
    pub(super) fn transmit(&mut self, node: u64) {
        let link = self.link(node);
        let Poll::Ready(Some(frame)) = link.poll_batch(1, 64 * 1024, Waker::noop()) else {
            return;
        };
        for (seq, parcel) in (frame.first_seq..).zip(frame.parcels) {
            let id = frame.destinations[parcel.destination as usize].registration;
            match self
                .receivers
                .iter_mut()
                .find(|it| it.row.id.0 == id && it.is_open)
            {
                Some(receiver) => {
                    receiver.held.push_back((seq, parcel.stanzas));
                    link.set_congested(&Destination::of(&receiver.row), receiver.held.len() > 3);
                }
                None => reject(&link, seq, Reason::NotHere),
            }
            self.peers[node as usize].1 = seq;
            link.ack(&proto::Ack {
                through_seq: seq,
                ..Default::default()
            })
            .unwrap();
        }
    }

    /// A receiver reads what is queued for it, or an ended connection returns that.
    pub(super) fn read(&mut self, index: usize) {
        let receiver = &mut self.receivers[index];
        let (outbox, mut written) = (&receiver.holder.outbox, Vec::new());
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
                    .for_each(|it| self.dispatcher.take_back_unwritten(it));
                outbox.settle();
            }
            Some(link) if link.is_open() => {
                for (seq, bytes) in receiver.held.drain(..) {
                    if receiver.is_open {
                        link.ack(&proto::Ack {
                            written: vec![range(seq)],
                            ..Default::default()
                        })
                        .unwrap();
                        written.push(bytes);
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
    pub(super) async fn settle(&mut self, is_due: impl Fn(&Record) -> bool) {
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

fn start_sender(context: &Arc<Context>) -> (UnboundedSender<Bytes>, Arc<Outbox>) {
    let outbox = Arc::new(Outbox::new(OUTBOX));
    let mut session = Session::new(context.clone(), Sender::new(outbox.clone()));
    let (socket, mut reads) = unbounded_channel::<Bytes>();
    tokio::spawn(async move {
        while let Some(bytes) = reads.recv().await {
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
        (
            str::from_utf8(it.id.unwrap().of(bytes))
                .unwrap()
                .rsplit('-')
                .next()
                .unwrap()
                .parse()
                .unwrap(),
            it.span.of(bytes),
        )
    })
}

fn range(seq: u64) -> proto::Range {
    proto::Range {
        first: seq,
        last: seq,
    }
}

fn reject(link: &Link, seq: u64, reason: Reason) {
    link.reject(&proto::Reject {
        seq,
        reason: reason.into(),
        ..Default::default()
    })
    .unwrap();
}
