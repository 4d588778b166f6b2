//! What a node tells Prometheus about itself (contract A4).

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use prometheus_client::metrics::info::Info;
use strum::VariantArray;
use switchyard_registry::Registry;

use super::component_ports::ComponentPorts;
use super::service_state::ServiceState;
use crate::api_access::Gate;
use crate::federation::Federation;
use crate::peer::{LinkCounters, LinkStatus, Peers, ReturnReason};
use crate::router::WaitingTotal;
use crate::router::{RouterMetrics, Switch};
use crate::telemetry::meters::{Phase, StreamStatus};
use crate::telemetry::metrics::{Count, Metrics, add_listeners, add_raft};
use crate::tls::expiry::{CertificateFile, CertificateFiles};
use crate::uplink::Connections;

/// So many domains have a value of their own.
const LARGEST: usize = 20;

/// Every metric of the node but those of its listeners and its configuration.
pub(super) fn all(switch: &Switch, registry: &Registry, peers: &Arc<Peers>) -> Metrics {
    let mut metrics = Metrics::new();
    let node = Info::new([("name", registry.name().to_owned())]);
    metrics.register("node", "Name of this node", node);
    add_raft(&mut metrics, registry);
    stanzas(&mut metrics, switch);
    names(&mut metrics, switch, registry);
    links(&mut metrics, peers);
    let compared = registry.clone();
    metrics.gauge(
        "config_differences",
        "Keys in which the configurations of the nodes differ where they must agree; cluster status names them",
        move || compared.config_differences() as u64,
    );
    metrics
}

/// The metrics of the listeners that there are when they are read.
pub(super) fn listeners(metrics: &mut Metrics, ports: &Arc<ComponentPorts>) {
    let outboxes = Arc::clone(ports.outboxes());
    metrics.gauge(
        "outbox_bytes",
        "Memory used by stanzas in the component, s2s and uplink outboxes of this node",
        move || outboxes.held() as u64,
    );
    let ports = Arc::clone(ports);
    add_listeners(metrics, move || {
        let handles = ports.handles().into_iter();
        handles
            .map(|handle| (handle.local_addr(), handle.metrics()))
            .collect()
    });
}

/// The metrics of streams to and from servers of elsewhere.
pub(super) fn remotes(metrics: &mut Metrics, federation: &Arc<Federation>) {
    let streams = Arc::clone(federation);
    let help = "Streams to and from remote servers: open, connecting or recently failed";
    metrics.gauges("remote_streams", help, "state", move || {
        count_by_phase(
            &streams.status(),
            &[Phase::Open, Phase::Connecting, Phase::Failed],
        )
    });
    let waiting = Arc::clone(federation);
    let help = "Bytes queued for a remote domain (largest queues only)";
    metrics.gauges("remote_waiting_bytes", help, "domain", move || {
        let mut queues = HashMap::<_, u64>::new();
        for stream in waiting.status() {
            *queues.entry(stream.endpoints.domain().clone()).or_default() += stream.waiting_bytes;
        }
        let mut queues: Vec<_> = queues.into_iter().filter(|(_, bytes)| *bytes > 0).collect();
        queues.sort_by_key(|(_, bytes)| Reverse(*bytes));
        queues.truncate(LARGEST);
        queues
            .into_iter()
            .map(|(domain, bytes)| (domain.to_string(), bytes))
            .collect()
    });
}

/// The metrics of servers that take the cluster for their component.
pub(super) fn uplinks(metrics: &mut Metrics, uplinks: &Arc<Connections>) {
    let uplinks = Arc::clone(uplinks);
    let help = "Uplinks by their state on this node; each should be open on exactly one node";
    metrics.gauges("uplinks", help, "state", move || {
        let phases = [
            Phase::Standby,
            Phase::Connecting,
            Phase::Open,
            Phase::Failed,
        ];
        count_by_phase(&uplinks.status(), &phases)
    });
}

fn count_by_phase(streams: &[StreamStatus], phases: &[Phase]) -> Vec<(String, u64)> {
    let count = |phase| streams.iter().filter(|it| it.phase == phase).count() as u64;
    phases
        .iter()
        .map(|&phase| (phase.to_string(), count(phase)))
        .collect()
}

/// What `/readyz` says.
pub(super) fn readiness(metrics: &mut Metrics, state: ServiceState) {
    let help = "1 while this node is ready to accept components, as reported by /readyz";
    metrics.gauge("ready", help, move || state.readiness().is_ready().into());
}

/// When the certificates expire (contract A6).
pub(super) fn certificates(metrics: &mut Metrics, certificates: &CertificateFiles) {
    let mut export = |name, help, read: fn(&CertificateFile) -> u64| {
        let certificates = certificates.clone();
        let sample = move |it: CertificateFile| {
            let (file, value) = (it.file.display().to_string(), read(&it));
            (
                vec![("key", it.key), ("file", file), ("subject", it.subject)],
                value,
            )
        };
        metrics.labelled_gauges(name, help, move || {
            certificates.list().into_iter().map(sample).collect()
        });
    };
    export(
        "certificate_expiry_timestamp_seconds",
        "Unix time at which a certificate that this node uses expires",
        |it| it.not_after,
    );
    export(
        "certificate_lifetime_seconds",
        "Length of the validity period of a certificate that this node uses",
        |it| it.lifetime,
    );
}

pub(super) fn api(metrics: &mut Metrics, gate: &Arc<Gate>) {
    let refusing = Arc::clone(gate);
    let help = "API calls refused by access control or by a quota";
    metrics.counters("api_refused", help, "reason", move || refusing.refused());
    let calling = Arc::clone(gate);
    let help = "API calls in progress, including watches and unread responses";
    metrics.gauge("api_calls", help, move || calling.calls() as u64);
    let answering = Arc::clone(gate);
    let help = "Bytes of API responses waiting to be sent";
    metrics.gauge("api_unsent_bytes", help, move || answering.unsent() as u64);
}

fn stanzas(metrics: &mut Metrics, switch: &Switch) {
    let mut count = |name, help, read: fn(&RouterMetrics) -> &Count| {
        let switch = switch.clone();
        metrics.counter(name, help, move || read(switch.metrics()).get());
    };
    count(
        "stanzas_to_local",
        "Stanzas handed to components of this node",
        |m| &m.to_local,
    );
    count(
        "stanzas_to_peer",
        "Stanzas handed to links to other nodes",
        |m| &m.to_peer,
    );
    count(
        "stanzas_from_peer",
        "Stanzas of other nodes handed to components here",
        |m| &m.from_peer,
    );
    count(
        "stanzas_to_entity",
        "Stanzas for the router's own entity",
        |m| &m.to_entity,
    );
    count(
        "stanzas_dropped",
        "Undeliverable stanzas that were dropped because they must not be bounced",
        |m| &m.dropped,
    );
    count(
        "stanzas_to_remote",
        "Stanzas queued for remote servers",
        |m| &m.to_remote,
    );
    count(
        "stanzas_filtered",
        "Stanzas that strict listeners withheld from components",
        |m| &m.filtered,
    );
    count(
        "room_joins_replayed",
        "Room joins replayed to instances of this node",
        |m| &m.joins_replayed,
    );
    count(
        "room_joins_lost",
        "Room joins that no instance took; their users were told",
        |m| &m.joins_lost,
    );
    count(
        "room_joins_unrecorded",
        "Room joins that did not fit into the record",
        |m| &m.joins_unrecorded,
    );
    let dispatcher = Arc::clone(&switch.dispatcher);
    metrics.gauge(
        "room_joins",
        "Room joins of the whole cluster in this node's record",
        move || dispatcher.recorded_joins() as u64,
    );
    let mut waits = |name, help, read: fn(WaitingTotal) -> u64| {
        let switch = switch.clone();
        metrics.gauge(name, help, move || read(switch.waiting()));
    };
    waits(
        "waiting_stanzas",
        "Stanzas in pending queues for absent or slow components",
        |crowd| crowd.stanzas,
    );
    waits("waiting_bytes", "Bytes in pending queues", |crowd| {
        crowd.bytes as u64
    });
    waits("waiting_domains", "Domains with a pending queue", |crowd| {
        crowd.domains as u64
    });
    let waiting = switch.clone();
    metrics.gauges(
        "waiting_seconds",
        "Time since a domain's pending queue was last empty (largest queues only)",
        "domain",
        move || {
            let queues = waiting.queues().into_iter().take(LARGEST);
            queues
                .map(|queue| (queue.domain.to_string(), queue.since.elapsed().as_secs()))
                .collect()
        },
    );
    let mut count = |name, help, read: fn(&RouterMetrics) -> &Count| {
        let switch = switch.clone();
        metrics.counter(name, help, move || read(switch.metrics()).get());
    };
    count(
        "route_confirmations",
        "Unknown domains confirmed with the registry",
        |m| &m.confirmations,
    );
    count(
        "damped_kicks",
        "Connections that waited to kick another",
        |m| &m.damped_kicks,
    );
    count(
        "names_lost",
        "Components closed because another node has their name",
        |m| &m.names_lost,
    );
    let switch = switch.clone();
    let bounces = move || {
        let bounces = switch.metrics().bounces();
        bounces
            .map(|(why, count)| (why.to_string(), count))
            .collect()
    };
    metrics.counters(
        "stanzas_bounced",
        "Stanzas bounced to their sender",
        "reason",
        bounces,
    );
}

fn names(metrics: &mut Metrics, switch: &Switch, registry: &Registry) {
    let switch = switch.clone();
    metrics.gauge(
        "local_names",
        "Names held by components of this node",
        move || switch.local_components() as u64,
    );
    let registrar = registry.clone();
    metrics.gauge(
        "unpublished_names",
        "Names of this node's components that the cluster does not know yet",
        move || registrar.unpublished() as u64,
    );
    let incarnation = registry.incarnation();
    metrics.gauge(
        "incarnation",
        "Raft log index of this node's current incarnation; 0: not joined",
        move || incarnation.borrow().map_or(0, |incarnation| incarnation.0),
    );
    let routes = Arc::clone(registry.routes());
    metrics.gauge(
        "cluster_registrations",
        "Registrations on all nodes",
        move || routes.count() as u64,
    );
}

fn links(metrics: &mut Metrics, peers: &Arc<Peers>) {
    let mut by_peer = |name, help, read: fn(&LinkStatus) -> u64| {
        let peers = Arc::clone(peers);
        metrics.gauges(name, help, "peer", move || {
            peers
                .status()
                .iter()
                .map(|link| (link.peer.name.clone(), read(link)))
                .collect()
        });
    };
    by_peer(
        "link_open",
        "1 while the link to a peer is connected",
        |link| u64::from(link.open),
    );
    by_peer(
        "link_parcels",
        "Stanza batches that a peer has not accepted yet",
        |link| link.parcels as u64,
    );
    by_peer(
        "link_bytes",
        "Bytes that a peer has not accepted yet",
        |link| link.bytes as u64,
    );
    by_peer(
        "link_held_parcels",
        "Stanza batches that a peer has accepted and not written to components yet",
        |link| link.held_parcels as u64,
    );
    by_peer(
        "link_held_bytes",
        "Bytes that a peer has accepted and not written to components yet, kept in case the peer fails",
        |link| link.held_bytes as u64,
    );
    let counters = Arc::clone(peers);
    metrics.counter(
        "links_opened",
        "Peer links opened, including reconnects",
        move || counters.counters().opened.get(),
    );
    let mut traffic = |name, help, read: fn(&LinkCounters) -> &Count| {
        let counters = Arc::clone(peers.counters());
        metrics.counter(name, help, move || read(&counters).get());
    };
    traffic(
        "link_stanzas_sent",
        "Stanzas sent to peers, including retransmissions",
        |c| &c.sent.stanzas,
    );
    traffic("link_bytes_sent", "Bytes of stanzas sent to peers", |c| {
        &c.sent.bytes
    });
    traffic(
        "link_stanzas_received",
        "Stanzas from peers, including retransmissions",
        |c| &c.received.stanzas,
    );
    traffic(
        "link_bytes_received",
        "Bytes of stanzas received from peers",
        |c| &c.received.bytes,
    );
    let counters = Arc::clone(peers);
    let returned = move || {
        let of = |reason| counters.counters().returned[reason as usize].get();
        ReturnReason::VARIANTS
            .iter()
            .map(|&reason| (reason.to_string(), of(reason)))
            .collect()
    };
    let help = "Stanzas returned by peer links, to be rerouted or bounced";
    metrics.counters("link_stanzas_returned", help, "reason", returned);
}
