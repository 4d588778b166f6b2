//! Lets the stanzas that wait on an uplink's former holder go first (contract B4).

use switchyard_registry::UplinkTopic;
use tokio::time::Instant;

use crate::instances::ClusterView;
use crate::router::route::Targets;
use crate::timers::BACKLOG_HEAD_START;
use crate::uplink::UplinkGroup;

/// Until when stanzas for the domain of `group` must wait, if they must.
///
/// The time runs only while the former holder can deliver. While one instance is away, the others
/// are not delayed. It starts again with a new connection, because the last may have been on a dead node.
pub(super) fn end(
    cluster: &ClusterView,
    group: &UplinkGroup,
    targets: Option<&Targets>,
    now: Instant,
) -> Option<Instant> {
    let backlog = group.all.iter().find_map(|uplink| {
        let rows = cluster
            .topology
            .lookup(uplink.row_name(UplinkTopic::Backlog).domain.as_str())?;
        let row = rows.first()?;
        (row.node != cluster.topology.own_node() && cluster.is_connected(row))
            .then_some((row.incarnation, row.id))
    })?;
    let instances = targets.into_iter().flat_map(Targets::components);
    let active = Vec::from_iter(instances.filter(|instance| instance.is_active));
    let can_deliver = !active.is_empty()
        && active
            .iter()
            .all(|instance| instance.held.is_none() && instance.sink.is_some());
    let rows = Vec::from_iter(
        active
            .iter()
            .map(|instance| instance.connection)
            .chain([backlog]),
    );
    let mut head_start = group.head_start.lock();
    head_start.take_if(|(known, _)| *known != rows || !can_deliver);
    let latest = now + BACKLOG_HEAD_START;
    can_deliver
        .then(|| head_start.get_or_insert((rows, latest)).1)
        .filter(|until| now < *until)
}
