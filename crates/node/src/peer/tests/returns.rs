//! A return in progress is visible, so that newer stanzas cannot overtake it.

use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use switchyard_registry::{Incarnation, NodeId};

use super::fixture::{Node, batch, destination};
use crate::peer::{LinkBatch, LinkPeer, Peers, PeersConfig, ReturnReason, ReturnSink};

/// Records the number of busy links at each return.
#[derive(Default)]
struct Observer {
    peers: OnceLock<Weak<Peers>>,
    busy: Mutex<Vec<usize>>,
}

impl ReturnSink for Observer {
    fn returned(&self, _: &LinkPeer, _: Vec<LinkBatch>, _: ReturnReason) {
        let peers = self.peers.get().and_then(Weak::upgrade);
        let busy = peers.map_or(0, |peers| peers.busy_links().len());
        self.busy.lock().push(busy);
    }
}

#[tokio::test]
async fn contract_d2_a_link_stays_busy_while_returning_batches_after_the_peer_rejoins() {
    let other = Node::start(2, |_| {}).await;
    let observer = Arc::new(Observer::default());
    let config = PeersConfig::new("c".to_owned(), NodeId(1), "node1".to_owned());
    let peers = Peers::new(config, other.ledger.clone(), observer.clone());
    let peers = Arc::new(peers.expect("random numbers"));
    let _ = observer.peers.set(Arc::downgrade(&peers));
    let join = |incarnation| {
        let peer = LinkPeer {
            node: NodeId(2),
            incarnation: Incarnation(incarnation),
            name: "node2".to_owned(),
        };
        peers.node_joined(peer, other.address.to_string());
    };
    join(20);
    let link = peers.link(NodeId(2), Incarnation(20)).expect("it joined");
    link.try_send(batch(destination(0), 1, 100))
        .expect("there is room");
    join(30);
    assert_eq!(*observer.busy.lock(), [1]);
}
