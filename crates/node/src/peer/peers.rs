//! The set of a node's links, kept in step with cluster membership.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use switchyard_listener::system;
use switchyard_registry::{Incarnation, NodeId};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::hello::LinkPeer;
use super::proto::link_server::LinkServer;
use super::receiving::{LinkReceivers, LinkService};
use super::sending::{LinkDriver, LinkEvents, LinkStatus, Links, PeerLink, responds};
use super::{LinkCounters, LocalDelivery, LocalIncarnation, PeersConfig, ReturnSink};
use crate::telemetry::meters::ConnectionKind;

/// How often a stopping node looks for links that have gone down.
const LOST_LINK_INTERVAL: Duration = Duration::from_millis(50);

/// The links from this node to all others, and the receiving ends of theirs.
pub(crate) struct Peers {
    config: Arc<PeersConfig>,
    incarnation: watch::Sender<Option<LocalIncarnation>>,
    /// The incarnation in which links are opened. It can be one that has ended.
    sender: watch::Sender<Option<LocalIncarnation>>,
    links: Arc<Links>,
    /// Links to incarnations that newer ones have replaced. Some are still returning batches.
    superseded: Mutex<Vec<Arc<PeerLink>>>,
    receivers: Arc<LinkReceivers>,
    local: Arc<dyn LocalDelivery>,
    returns: Arc<dyn ReturnSink>,
    counters: Arc<LinkCounters>,
    events: Arc<LinkEvents>,
    process: u64,
    attempts: Arc<AtomicU64>,
    tasks: TaskTracker,
    closed: CancellationToken,
}

impl Peers {
    /// Starts without links. Nothing is sent or received before [`Self::set_incarnation`].
    ///
    /// # Errors
    ///
    /// If the operating system provides no random numbers.
    pub(crate) fn new(
        config: PeersConfig,
        local: Arc<dyn LocalDelivery>,
        returns: Arc<dyn ReturnSink>,
    ) -> Result<Self, getrandom::Error> {
        let mut process = [0; 8];
        system::fill_random(&mut process)?;
        Ok(Self {
            config: Arc::new(config),
            incarnation: watch::Sender::new(None),
            sender: watch::Sender::new(None),
            links: Arc::default(),
            superseded: Mutex::default(),
            receivers: Arc::default(),
            local,
            returns,
            counters: Arc::default(),
            events: Arc::default(),
            process: u64::from_le_bytes(process),
            attempts: Arc::default(),
            tasks: TaskTracker::new(),
            closed: CancellationToken::new(),
        })
    }

    /// Sets this node's incarnation after it joins or rejoins. `None` means that it may have been
    /// declared dead, and accepts no more stanzas from peers.
    ///
    /// Outgoing links reconnect and resume in the new incarnation. Incoming links to the old one
    /// end.
    pub(crate) fn set_incarnation(&self, incarnation: Option<LocalIncarnation>) {
        publish(&self.incarnation, incarnation.clone());
        publish(&self.sender, incarnation);
    }

    /// Accepts no more stanzas from peers, but still opens links in the `last` incarnation. A node
    /// that cannot rejoin has no other way to pass on its stanzas and their bounces (contract R8).
    pub(crate) fn set_sending_only(&self, last: Option<LocalIncarnation>) {
        publish(&self.incarnation, None);
        publish(&self.sender, last);
    }

    /// Records that a peer has joined or changed its address. Retires the link to an earlier
    /// incarnation of it.
    ///
    /// Must be called within a tokio runtime.
    pub(crate) fn node_joined(&self, peer: LinkPeer, address: String) {
        if peer.node == self.config.node {
            return;
        }
        let mut links = self.links.write();
        // `shutdown` cancels before it closes the existing links.
        if self.closed.is_cancelled() {
            return;
        }
        if let Some(link) = links.get(&peer.node) {
            if link.peer().incarnation > peer.incarnation {
                return;
            }
            if link.peer().incarnation == peer.incarnation {
                return link.set_address(address);
            }
        }
        let link = Arc::new(PeerLink::new(
            peer,
            address,
            &self.config,
            Arc::clone(&self.returns),
            Arc::clone(&self.counters),
            Arc::clone(&self.events),
        ));
        let previous = links.insert(link.peer().node, Arc::clone(&link));
        // A caller that finds the new link must find the old one too, since the batches that it
        // returns are older.
        let mut superseded = self.superseded.lock();
        superseded.retain(|link| link.is_busy());
        superseded.extend(previous.clone());
        drop(superseded);
        drop(links);
        self.drive(link);
        if let Some(previous) = previous {
            previous.retire();
        }
    }

    /// Retires the link to an incarnation that the registry reports as ended: the peer left,
    /// rejoined, or its lease expired. The link returns its remaining batches.
    pub(crate) fn node_gone(&self, node: NodeId, incarnation: Incarnation) {
        let is_over = |link: &&Arc<PeerLink>| link.peer().incarnation <= incarnation;
        let link = self.links.read().get(&node).filter(is_over).cloned();
        if let Some(link) = link {
            // The link stays in the map while it returns batches ([`PeerLink::prepare_reroute`]).
            link.retire();
            let mut links = self.links.write();
            if links
                .get(&node)
                .is_some_and(|current| Arc::ptr_eq(current, &link))
            {
                links.remove(&node);
            }
        }
        self.receivers.node_gone(node, incarnation);
    }

    /// The link to an incarnation of a peer, unless it has ended.
    pub(crate) fn link(&self, node: NodeId, incarnation: Incarnation) -> Option<Arc<PeerLink>> {
        let links = self.links.read();
        links
            .get(&node)
            .filter(|link| link.peer().incarnation == incarnation)
            .cloned()
    }

    /// The links that have batches in flight or are returning some.
    pub(crate) fn busy_links(&self) -> Vec<Arc<PeerLink>> {
        let links = self.links.read();
        let superseded = self.superseded.lock();
        let busy = links.values().chain(superseded.iter());
        let busy = busy.filter(|link| link.is_busy());
        busy.cloned().collect()
    }

    /// Whether any link is open or within its grace period.
    pub(crate) fn reaches_any(&self) -> bool {
        self.links.read().values().any(|link| !link.is_down())
    }

    /// The status of each link, ordered by node id.
    pub(crate) fn status(&self) -> Vec<LinkStatus> {
        let links: Vec<_> = self.links.read().values().cloned().collect();
        let mut status: Vec<_> = links.iter().map(|link| link.status()).collect();
        status.sort_unstable_by_key(|link| link.peer.node);
        status
    }

    /// Totals over all links.
    pub(crate) fn counters(&self) -> &Arc<LinkCounters> {
        &self.counters
    }

    pub(crate) fn events(&self) -> &LinkEvents {
        &self.events
    }

    /// The gRPC service that accepts links, for the server on `cluster.listen`. That server should
    /// be configured with [`super::configure_server`].
    pub(crate) fn service(&self) -> LinkServer<LinkService> {
        let service = LinkService {
            config: Arc::clone(&self.config),
            incarnation: self.incarnation.subscribe(),
            links: Arc::clone(&self.links),
            receivers: Arc::clone(&self.receivers),
            local: Arc::clone(&self.local),
            counters: Arc::clone(&self.counters),
            closed: self.closed.clone(),
        };
        LinkServer::new(service)
            .max_decoding_message_size(usize::MAX)
            .max_encoding_message_size(usize::MAX)
    }

    /// Runs `stopping`, and returns the batches of each link that is down before or during it. Those
    /// then bounce while their senders can still be reached, perhaps through the same peer.
    pub(crate) async fn return_lost_batches_during(&self, stopping: impl Future<Output = ()>) {
        let mut stopping = pin!(stopping);
        loop {
            for link in self.busy_links() {
                link.give_up_sent();
            }
            if timeout(LOST_LINK_INTERVAL, &mut stopping).await.is_ok() {
                return;
            }
        }
    }

    /// Closes the links whose peers have not taken everything by `deadline`, or have been lost with
    /// batches, so that the bounces can leave on the others. True if there were any.
    pub(crate) async fn close_stuck_links(&self, deadline: Instant) -> bool {
        let links: Vec<_> = self.links.read().values().cloned().collect();
        let closing = links.into_iter().map(|link| async move {
            let _may_time_out = timeout_at(deadline, link.flushed()).await;
            // A peer that has died in the last few seconds still looks connected.
            if link.status().held_batches > 0
                && timeout_at(deadline, responds(&self.config, &link)).await != Ok(true)
            {
                link.on_disconnect(Duration::ZERO);
            }
            let is_stuck = link.is_stuck();
            if is_stuck {
                link.close();
            }
            is_stuck
        });
        join_all(closing).await.contains(&true)
    }

    /// Waits until peers have taken everything or `deadline` passes, then closes all links in both
    /// directions.
    ///
    /// The remaining batches are returned before this completes. Peers become responsible for those
    /// that they have taken.
    pub(crate) async fn shutdown(&self, deadline: Instant) {
        let links: Vec<_> = self.links.read().values().cloned().collect();
        for link in &links {
            if timeout_at(deadline, link.flushed()).await.is_err() {
                break;
            }
        }
        self.closed.cancel();
        let links: Vec<_> = self.links.write().drain().map(|(_, link)| link).collect();
        for link in links {
            link.close();
        }
        self.tasks.close();
        self.tasks.wait().await;
    }

    fn drive(&self, link: Arc<PeerLink>) {
        self.config
            .meters
            .add(ConnectionKind::Link, &link.peer().name, None, &link);
        let (receivers, peer) = (Arc::clone(&self.receivers), link.peer());
        let (node, incarnation) = (peer.node, peer.incarnation);
        let driver = LinkDriver {
            link,
            links: Arc::clone(&self.links),
            config: Arc::clone(&self.config),
            incarnation: self.sender.subscribe(),
            process: self.process,
            attempts: Arc::clone(&self.attempts),
            on_peer_closing: Box::new(move || receivers.node_closing(node, incarnation)),
        };
        self.tasks.spawn(driver.run());
    }
}

fn publish<T: PartialEq>(channel: &watch::Sender<T>, value: T) {
    channel.send_if_modified(|current| std::mem::replace(current, value) != *current);
}
