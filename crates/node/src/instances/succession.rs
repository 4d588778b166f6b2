//! Finds the instance that a plain connection continues while the table still lists its old
//! connection (contract C2).

use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use switchyard_registry::{Name, RegisteredInstance, Registration, Succession};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::context::InstanceContext;
use super::local_instance::LocalInstance;
use crate::task::spawn;

/// A timeout makes the new connection a pending successor, which costs little if the node is merely
/// slow.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a pending successor probes the node of its predecessor.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// Which listed instance, if any, a connection from `source` continues.
pub(super) async fn find(cx: &InstanceContext, name: &Name, source: IpAddr) -> Succession {
    let mut records = records_of(cx, name);
    records.retain(|it| {
        !it.is_awaited
            && it.seat.is_open_to(source)
            && it.registration.node != cx.registry.node_id()
    });
    // Probe each node once, for its latest connection.
    records.sort_by_key(|it| std::cmp::Reverse(it.key()));
    records.dedup_by_key(|it| it.registration.node);
    records.sort_by_key(|it| it.registration.rank.order);
    let probes = records.iter().map(|it| async {
        if is_alive(cx, &it.registration).await {
            Succession::Any
        } else if refuses_connections(cx, &it.registration).await {
            Succession::Replaces(it.key())
        } else if link_opens(cx, &it.registration).await {
            Succession::Any
        } else {
            Succession::HeirTo(it.key())
        }
    });
    let mut found = join_all(probes).await.into_iter();
    let found = found.find(|it| *it != Succession::Any);
    found.unwrap_or(Succession::Any)
}

/// Makes a pending successor an independent instance if its predecessor's node recovers and keeps
/// the old connection.
pub(super) fn watch_predecessor(cx: &InstanceContext, successor: Arc<LocalInstance>) {
    let cx = cx.clone();
    spawn(async move {
        let (registry, name) = (&cx.registry, &successor.name);
        let mut was_alive = false;
        while let Some(key) = registry
            .instance_record(name, successor.registration)
            .and_then(|it| it.heir_to)
        {
            let records = records_of(&cx, name);
            let is_alive = match records.iter().find(|it| it.key() == key) {
                Some(predecessor) => is_alive(&cx, &predecessor.registration).await,
                None => false,
            };
            // Between two probes, the node has had time to notice if the old connection is closed.
            if is_alive && was_alive {
                return registry.cancel_succession(name, successor.registration);
            }
            was_alive = is_alive;
            sleep(PROBE_INTERVAL).await;
        }
    });
}

fn records_of(cx: &InstanceContext, name: &Name) -> Vec<RegisteredInstance> {
    let Some(domain) = name.domains(cx.hosts()).into_iter().next() else {
        return Vec::new();
    };
    let records = cx.registry.routes().listing(domain.as_str()).seats;
    let matching = records.iter().filter(|it| it.registration.name == *name);
    matching.cloned().collect()
}

/// A restarted node responds, but has no link to its old incarnation.
async fn is_alive(cx: &InstanceContext, row: &Registration) -> bool {
    cx.cluster.is_connected(row) && cx.registry.responds(row.node, PROBE_TIMEOUT).await
}

/// Whether a link that is still connecting opens in time. Its node has just joined, and is not
/// silent.
async fn link_opens(cx: &InstanceContext, row: &Registration) -> bool {
    let topology = &cx.cluster.topology;
    let Some(link) = topology.link(row).filter(|it| !it.is_down()) else {
        return false;
    };
    let (phases, was_open) = (&topology.link_events().phases, link.is_open());
    let opened = async {
        while let seen = phases.count()
            && !link.is_open()
        {
            phases.changed(seen).await;
        }
    };
    !was_open && timeout(PROBE_TIMEOUT, opened).await.is_ok()
}

async fn refuses_connections(cx: &InstanceContext, row: &Registration) -> bool {
    let Some(node) = cx.registry.routes().node(row.node) else {
        return false;
    };
    let connected = timeout(PROBE_TIMEOUT / 2, TcpStream::connect(&*node.address)).await;
    matches!(connected, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}
