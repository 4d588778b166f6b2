//! Asks other nodes whether they run, and whether their instances respond.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use switchyard_listener::internal::PingStanding;
use switchyard_listener::internal::system::TcpStream;
use switchyard_registry::{DomainKey, NodeId, Registration, Registry};
use tokio::time::timeout;
use tonic::{Code, Response};

use super::lifecycle::NodeHealth;
use super::view::ClusterView;
use crate::telemetry::proto::ConnectionsRequest;
use crate::telemetry::proto::traffic_client::TrafficClient;
use crate::timers::NODE_PROBE_TIMEOUT;

pub(super) async fn probe(
    registry: &Registry,
    cluster: &ClusterView,
    row: &Registration,
) -> NodeHealth {
    // Read once, because the link can open during the probes.
    let was_connected = cluster.is_connected(row);
    // A restarted node responds, but has no link to its old incarnation.
    if was_connected && registry.responds(row.node, NODE_PROBE_TIMEOUT).await {
        return NodeHealth::Alive;
    }
    if let Some(node) = registry.routes().node(row.node)
        && let Ok(Err(error)) =
            timeout(NODE_PROBE_TIMEOUT / 2, TcpStream::connect(&*node.address)).await
        && error.kind() == ErrorKind::ConnectionRefused
    {
        return NodeHealth::Dead;
    }
    // If a link that is still connecting opens in time, its node has just joined.
    let topology = &cluster.topology;
    let Some(link) = (topology.link(row)).filter(|it| !it.is_down() && !was_connected) else {
        return NodeHealth::Silent;
    };
    let phases = &topology.link_events().phases;
    let opened = timeout(NODE_PROBE_TIMEOUT, async {
        while let seen = phases.count()
            && !link.is_open()
        {
            phases.changed(seen).await;
        }
    });
    (opened.await).map_or(NodeHealth::Silent, |()| NodeHealth::Alive)
}

/// Whether one of `nodes` has an instance of its domain with at least the `wanted` standing.
pub(super) async fn is_any_responsive(
    registry: &Registry,
    nodes: &BTreeMap<NodeId, DomainKey>,
    wanted: PingStanding,
) -> bool {
    let queries = nodes
        .iter()
        .map(|(node, domain)| best_standing(registry, *node, domain));
    let responses: FuturesUnordered<_> = queries.collect();
    responses
        .any(|best| std::future::ready(best >= Some(wanted)))
        .await
}

/// An unreachable node has no usable instance. If a node's release lacks this query, its instances
/// count as responsive.
async fn best_standing(
    registry: &Registry,
    node: NodeId,
    domain: &DomainKey,
) -> Option<PingStanding> {
    let node = registry.routes().node(node)?;
    let mut client = TrafficClient::new(registry.channel(&node).ok()?);
    let request = ConnectionsRequest {
        domain: Some(domain.to_string()),
        node: registry.node_id().0,
        only_responsiveness: true,
        ..ConnectionsRequest::default()
    };
    match client.connections(request).await.map(Response::into_inner) {
        Ok(response) if response.unresponsive => None,
        Ok(response) => Some(match response.replies_to_pings {
            Some(false) => PingStanding::Overdue,
            None => PingStanding::Unknown,
            Some(true) => PingStanding::Replying,
        }),
        Err(status) => (status.code() == Code::Unimplemented).then_some(PingStanding::Unknown),
    }
}
