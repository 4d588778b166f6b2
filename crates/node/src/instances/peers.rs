//! Asks other nodes whether they run, and whether their instances respond.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use switchyard_listener::PingStanding;
use switchyard_listener::system::is_refused;
use switchyard_registry::{DomainKey, Name, NodeId, Registration, Registry};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::lifecycle::NodeHealth;
use super::view::ClusterView;
use crate::telemetry::proto::traffic_client::TrafficClient;
use crate::telemetry::proto::{ConnectionsRequest, ConnectionsResponse};
use crate::timers::NODE_PROBE_TIMEOUT;

pub(super) async fn probe(
    registry: &Registry,
    cluster: &ClusterView,
    row: &Registration,
) -> NodeHealth {
    // Read once, because the link can open during the probes.
    let was_connected = cluster.is_connected(row);
    // A restarted node responds, but has no link to its old incarnation.
    if was_connected {
        let (responds, is_closing) = tokio::join!(
            registry.responds(row.node, NODE_PROBE_TIMEOUT),
            timeout(NODE_PROBE_TIMEOUT, is_closing(registry, cluster, row))
        );
        if is_closing == Ok(true) {
            return NodeHealth::Unavailable;
        } else if responds {
            return NodeHealth::Alive;
        }
    }
    if refuses_connections(registry, row.node, NODE_PROBE_TIMEOUT / 2).await {
        return NodeHealth::Dead;
    }
    // If a link that is still connecting opens in time, its node has just joined.
    let topology = &cluster.topology;
    let Some(link) = (topology.link(row)).filter(|it| !it.is_down() && !was_connected) else {
        return NodeHealth::Unavailable;
    };
    let phases = &topology.link_events().phases;
    let opened = timeout(NODE_PROBE_TIMEOUT, async {
        while let seen = phases.count()
            && !link.is_open()
        {
            phases.changed(seen).await;
        }
    });
    (opened.await).map_or(NodeHealth::Unavailable, |()| NodeHealth::Alive)
}

/// Whether the node of `row` says that it ends its connections. The table can show that only later.
async fn is_closing(registry: &Registry, cluster: &ClusterView, row: &Registration) -> bool {
    let Some(channel) = channel_to(registry, cluster, row) else {
        return false;
    };
    // Without a domain, the node looks at no instance.
    let response = ask_responsiveness(registry, channel, None).await;
    response.is_ok_and(|response| response.closing)
}

/// Whether the peer port of `node` refuses a connection within `limit`. A timeout proves nothing.
pub(crate) async fn refuses_connections(
    registry: &Registry,
    node: NodeId,
    limit: Duration,
) -> bool {
    let Some(address) = registry.member_address(node) else {
        return false;
    };
    is_refused(&address, limit).await
}

/// Whether this node has lost its lease, while enough other voters for a quorum may be running.
pub(crate) async fn may_be_cut_off(registry: &Registry) -> bool {
    !registry.has_valid_lease()
        && registry.is_isolated()
        && may_others_have_quorum(registry, NODE_PROBE_TIMEOUT / 2).await
        && !registry.has_valid_lease()
}

/// False if so many voters refuse a connection within `limit` that the rest need this node.
async fn may_others_have_quorum(registry: &Registry, limit: Duration) -> bool {
    let mut voters = registry.members();
    voters.retain(|member| member.is_voter);
    // One that has left can have started again without this node's knowledge.
    let may_run =
        async |id| id != registry.node_id() && !refuses_connections(registry, id, limit).await;
    let probes = join_all(voters.iter().map(|voter| may_run(voter.id))).await;
    probes.into_iter().filter(|may_run| *may_run).count() > voters.len() / 2
}

/// Whether one of `nodes` has an instance of its domain with at least the `wanted` standing.
pub(super) async fn is_any_responsive(
    registry: &Registry,
    cluster: &ClusterView,
    name: &Name,
    nodes: &BTreeMap<NodeId, DomainKey>,
    wanted: PingStanding,
) -> bool {
    let rows = registry.view(|table| table.rows(name));
    let queries = nodes.iter().filter_map(|(node, domain)| {
        let mut rows = rows.iter().filter(|row| row.registration.node == *node);
        let channel = rows.find_map(|row| channel_to(registry, cluster, &row.registration))?;
        Some(best_standing(registry, channel, domain))
    });
    let responses: FuturesUnordered<_> = queries.collect();
    responses
        .any(|best| std::future::ready(best >= Some(wanted)))
        .await
}

/// An unreachable node has no usable instance.
async fn best_standing(
    registry: &Registry,
    channel: Channel,
    domain: &DomainKey,
) -> Option<PingStanding> {
    let response = ask_responsiveness(registry, channel, Some(domain))
        .await
        .ok()?;
    (!response.unresponsive).then_some(match response.replies_to_pings {
        Some(false) => PingStanding::Overdue,
        None => PingStanding::Unknown,
        Some(true) => PingStanding::Replying,
    })
}

async fn ask_responsiveness(
    registry: &Registry,
    channel: Channel,
    domain: Option<&DomainKey>,
) -> Result<ConnectionsResponse, Status> {
    let request = ConnectionsRequest {
        domain: Some(domain.map(DomainKey::to_string).unwrap_or_default()),
        node: registry.node_id().0,
        only_responsiveness: true,
        ..ConnectionsRequest::default()
    };
    let response = TrafficClient::new(channel).connections(request).await;
    response.map(Response::into_inner)
}

/// The route that the link to the node of `row` takes.
fn channel_to(registry: &Registry, cluster: &ClusterView, row: &Registration) -> Option<Channel> {
    let relayed = (cluster.topology.link(row)).and_then(|link| link.relayed_channel());
    relayed.or_else(|| registry.channel(&registry.routes().node(row.node)?).ok())
}
