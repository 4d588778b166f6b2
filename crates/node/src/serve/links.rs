//! Keeps the links in step with the registry.

use std::sync::Arc;

use futures::StreamExt;
use switchyard_registry::{Incarnation, NodeEvent, Registry};

use crate::peer::{LinkPeer, LocalIncarnation, Peers};

/// Opens and closes links as nodes join and leave, until the registry ends.
pub(super) async fn follow_nodes(registry: Registry, peers: Arc<Peers>) {
    let mut nodes = registry.routes().subscribe_nodes();
    let (mut incarnation, mut fitness) = (registry.incarnation(), registry.fitness().changes());
    let mut last = None;
    loop {
        let current = *incarnation.borrow_and_update();
        last = current.or(last);
        if current.is_none() && registry.fitness().is_withdrawn() {
            peers.set_sending_only(local_incarnation(&registry, last));
        } else {
            peers.set_incarnation(local_incarnation(&registry, current));
        }
        tokio::select! {
            event = nodes.recv() => match event {
                Some(NodeEvent::Joined { id, info }) => {
                    peers.node_joined(LinkPeer::new(id, &info), info.address.to_string());
                }
                Some(NodeEvent::Gone { id, incarnation }) => peers.node_gone(id, incarnation),
                None => return,
            },
            changed = incarnation.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            _ = fitness.next() => {}
        }
    }
}

/// The incarnation with the cluster id, which a node knows once it has joined.
fn local_incarnation(
    registry: &Registry,
    incarnation: Option<Incarnation>,
) -> Option<LocalIncarnation> {
    let (cluster, incarnation) = registry.cluster_id().zip(incarnation)?;
    Some(LocalIncarnation {
        cluster_id: cluster.to_string(),
        incarnation,
    })
}
