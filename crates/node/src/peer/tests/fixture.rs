//! A test node: its links, and a link server on a loopback port.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use switchyard_listener::{Delivery, Domain, Receipt};
use switchyard_registry::{DomainKey, Incarnation, Name, NodeId, RegistrationId};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;

use crate::peer::{
    DeliveryOutcome, Destination, InstanceSetHash, LinkBatch, LinkPeer, LocalDelivery,
    LocalIncarnation, PeerLink, Peers, PeersConfig, ReturnReason, ReturnSink, SendError,
    configure_server,
};

/// Far longer than anything here takes, so only a failing test waits for it.
const TIMEOUT: Duration = Duration::from_secs(20);

/// One of a few destinations.
pub(super) fn destination(n: u8) -> Destination {
    let name = Name {
        domain: DomainKey::prepared(format!("d{n}.example")),
        is_subdomain: n % 2 == 1,
    };
    Destination {
        name,
        registration: RegistrationId(1),
    }
}

/// The length of each stanza but the last in a batch.
pub(super) const STANZA: usize = 8;

/// A batch of `bytes` bytes that starts with `id`.
pub(super) fn batch(to: Destination, id: u64, bytes: usize) -> LinkBatch {
    batch_of(to, id, bytes, 1)
}

/// A batch of `count` stanzas, each of which starts with `id`.
pub(super) fn batch_of(to: Destination, id: u64, bytes: usize, count: u32) -> LinkBatch {
    let mut stanzas = id.to_be_bytes().repeat(count as usize);
    stanzas.resize(bytes.max(stanzas.len()), b'x');
    let delivery = Delivery::reply(Bytes::from(stanzas), count);
    let domain = Domain::prepare(to.name.domain.as_str()).expect("a domain");
    LinkBatch::new(to, domain, InstanceSetHash::default(), delivery)
}

/// The id that a batch starts with.
pub(super) fn id(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(
        *bytes
            .first_chunk()
            .expect("batches start with their number"),
    )
}

/// An incarnation in the test cluster.
pub(super) fn local_incarnation(incarnation: u64) -> LocalIncarnation {
    LocalIncarnation {
        cluster_id: "id".to_owned(),
        incarnation: Incarnation(incarnation),
    }
}

/// Records delivered and returned batches.
#[derive(Debug)]
pub(super) struct Ledger {
    seen: watch::Sender<Seen>,
    /// The outcome for each destination. The default is `Accepted`.
    outcomes: Mutex<HashMap<Destination, watch::Sender<DeliveryOutcome>>>,
    /// Receipts of unwritten batches. If `None`, batches are written at once.
    unwritten: Mutex<Option<Vec<Receipt>>>,
    /// The node's incarnation, while its lease is valid.
    alive: Mutex<Option<Incarnation>>,
}

/// What a node has seen so far.
#[derive(Debug, Default, Clone)]
pub(super) struct Seen {
    /// Ids of the batches delivered on this node, in order.
    pub(super) delivered: Vec<u64>,
    /// Ids of the batches returned to this node, in order.
    pub(super) returned: Vec<(u64, ReturnReason)>,
    /// The number of stanzas in the returned batches.
    pub(super) returned_stanzas: u32,
}

impl Ledger {
    pub(super) fn set_outcome(&self, to: Destination, outcome: DeliveryOutcome) {
        let mut outcomes = self.outcomes.lock();
        let entry = outcomes.entry(to);
        entry
            .or_insert_with(|| watch::Sender::new(outcome))
            .send_replace(outcome);
    }

    /// From now on components do not read.
    pub(super) fn stop_writing(&self) {
        *self.unwritten.lock() = Some(Vec::new());
    }

    /// Takes the receipts of the unwritten batches, in order of arrival.
    pub(super) fn take_unwritten(&self) -> Vec<Receipt> {
        let mut unwritten = self.unwritten.lock();
        unwritten.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Sets the incarnation that has a valid lease, if any.
    pub(super) fn set_alive(&self, incarnation: Option<Incarnation>) {
        *self.alive.lock() = incarnation;
    }
}

impl LocalDelivery for Ledger {
    fn deliver(&self, _: NodeId, to: &Destination, mut delivery: Delivery) -> DeliveryOutcome {
        let outcomes = self.outcomes.lock();
        let outcome = outcomes
            .get(to)
            .map_or(DeliveryOutcome::Accepted, |o| *o.borrow());
        drop(outcomes);
        if matches!(
            outcome,
            DeliveryOutcome::Accepted | DeliveryOutcome::Congested
        ) {
            let receipt = delivery.receipt.take().expect("batches have receipts");
            match &mut *self.unwritten.lock() {
                Some(unwritten) => unwritten.push(receipt),
                None => receipt.written(),
            }
            self.seen
                .send_modify(|seen| seen.delivered.push(id(&delivery.bytes)));
        } else {
            delivery.refuse();
        }
        outcome
    }

    fn is_alive(&self, incarnation: Incarnation) -> bool {
        *self.alive.lock() == Some(incarnation)
    }

    fn until_uncongested(&self, to: &Destination) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let outcome = self.outcomes.lock().get(to).map(watch::Sender::subscribe);
        Box::pin(async move {
            if let Some(mut outcome) = outcome {
                let relieved = outcome.wait_for(|outcome| *outcome == DeliveryOutcome::Accepted);
                relieved.await.expect("the ledger outlives its peers");
            }
        })
    }
}

impl ReturnSink for Ledger {
    fn returned(&self, _: &LinkPeer, batches: Vec<LinkBatch>, reason: ReturnReason) {
        let ids = batches.iter().map(|batch| id(&batch.delivery.bytes));
        let stanzas = batches.iter().map(|batch| batch.delivery.count);
        self.seen.send_modify(|seen| {
            seen.returned.extend(ids.map(|id| (id, reason)));
            seen.returned_stanzas += stanzas.sum::<u32>();
        });
    }
}

/// A test node.
pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) peers: Peers,
    pub(super) ledger: Arc<Ledger>,
    pub(super) address: SocketAddr,
    server: JoinHandle<()>,
}

impl Node {
    /// Node `id` in incarnation 10 × `id`, with settings changed by `tune_config`.
    pub(super) async fn start(id: u64, tune_config: impl FnOnce(&mut PeersConfig)) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        Self::start_on(id, listener, tune_config)
    }

    pub(super) fn start_on(
        id: u64,
        listener: TcpListener,
        tune_config: impl FnOnce(&mut PeersConfig),
    ) -> Self {
        let mut config = PeersConfig::new("c".to_owned(), NodeId(id), format!("node{id}"));
        config.timings.backoff_min = Duration::from_millis(2);
        config.timings.backoff_max = Duration::from_millis(20);
        config.timings.refused = Duration::from_millis(20);
        // Tests that depend on the grace period set it themselves.
        config.timings.grace = TIMEOUT * 2;
        tune_config(&mut config);
        let ledger = Arc::new(Ledger {
            seen: watch::Sender::default(),
            outcomes: Mutex::default(),
            unwritten: Mutex::default(),
            alive: Mutex::new(Some(Incarnation(id * 10))),
        });
        let local = Arc::clone(&ledger);
        let returns = Arc::clone(&ledger);
        let peers = Peers::new(config, local, returns).expect("random numbers");
        peers.set_incarnation(Some(local_incarnation(id * 10)));
        let address = listener.local_addr().expect("it is bound");
        let service = peers.service();
        let server = tokio::spawn(async move {
            configure_server(Server::builder())
                .add_service(service)
                .serve_with_incoming(TcpListenerStream::new(listener))
                .await
                .expect("the server serves");
        });
        Self {
            id: NodeId(id),
            peers,
            ledger,
            address,
            server,
        }
    }

    /// Opens a link to an incarnation of `other` at `address`.
    pub(super) fn join(
        &self,
        other: NodeId,
        incarnation: u64,
        address: SocketAddr,
    ) -> Arc<PeerLink> {
        let incarnation = Incarnation(incarnation);
        let peer = LinkPeer {
            node: other,
            incarnation,
            name: format!("node{other}"),
        };
        self.peers.node_joined(peer, address.to_string());
        self.peers.link(other, incarnation).expect("it joined")
    }

    /// Waits until what this node has seen satisfies `reached`.
    pub(super) async fn wait(&self, reached: impl FnMut(&Seen) -> bool) -> Seen {
        let mut seen = self.ledger.seen.subscribe();
        let result = timeout(TIMEOUT, seen.wait_for(reached)).await;
        match result {
            Ok(seen) => seen.expect("the ledger is held").clone(),
            Err(_) => panic!("never reached, but: {:?}", self.ledger.seen.borrow()),
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.server.abort();
    }
}

/// Sends as a component's connection would: waits while there is no room.
pub(super) async fn send(link: &PeerLink, mut batch: LinkBatch) {
    let sending = async {
        loop {
            match link.try_send(batch) {
                Ok(()) => return,
                Err(SendError::Full(back)) => {
                    link.wait_for_room(&back.to).await;
                    batch = back;
                }
                Err(SendError::Unreachable(_)) => panic!("the peer is unreachable"),
            }
        }
    };
    timeout(TIMEOUT, sending)
        .await
        .expect("there is room at last");
}

/// Waits until `link` is, or is not, open.
pub(super) async fn until_open(link: &PeerLink, open: bool) {
    let changed = async {
        while link.status().open != open {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(TIMEOUT, changed).await.expect("the link turns");
}
