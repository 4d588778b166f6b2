//! The Prometheus metrics of a node's subsystems (contract A4).

use std::cmp::Reverse;
use std::sync::Arc;

use prometheus_client::metrics::info::Info;
use strum::VariantArray;
use switchyard_listener::system::HashMap;
use switchyard_registry::Registry;

use super::ports::ComponentPorts;
use super::readiness::ServiceState;
use crate::api_access::ApiGate;
use crate::federation::Federation;
use crate::instances::Instances;
use crate::peer::{LinkStatus, Peers, ReturnReason};
use crate::router::Switch;
use crate::telemetry::meters::{StreamPhase, StreamStatus};
use crate::telemetry::metrics::{MetricsRegistry, Scrape, add_raft, scrape_listeners};
use crate::tls::expiry::{CertificateFile, CertificateFiles};
use crate::uplink::UplinkManager;

/// Per-domain gauges list only this many of the largest queues.
const MAX_LABELLED_DOMAINS: usize = 20;

pub(super) fn add_registry(metrics: &mut MetricsRegistry, registry: &Registry) {
    let node = Info::new([("name", registry.name().to_owned())]);
    metrics.register("node", "Name of this node", node);
    add_raft(metrics, registry);
    metrics.collect_from(registry, |registry, scrape| {
        let help = "Names of this node's components that the cluster does not know yet";
        scrape.gauge("unpublished_names", help, registry.unpublished() as u64);
        let help = "Whole seconds for which the running write of the Raft log has waited for the disk";
        scrape.gauge("disk_stall_seconds", help, registry.disk_stall().as_secs());
        let help = "Raft log index of this node's current incarnation; 0: not joined";
        let incarnation = *registry.incarnation().borrow();
        scrape.gauge("incarnation", help, incarnation.map_or(0, |it| it.0));
        let (help, count) = ("Registrations on all nodes", registry.routes().count());
        scrape.gauge("cluster_registrations", help, count as u64);
        let help = "Keys in which the configurations of the nodes differ where they must agree; cluster status names them";
        let differences = registry.config_differences();
        scrape.gauge("config_differences", help, differences as u64);
    });
}

pub(super) fn listeners(ports: &Arc<ComponentPorts>, scrape: &mut Scrape<'_>) {
    let help = "Memory used by stanzas in the component, s2s and uplink outboxes of this node";
    scrape.gauge("outbox_bytes", help, ports.outboxes().held() as u64);
    let handles = ports.handles().into_iter();
    let listeners: Vec<_> = handles.map(|it| (it.local_addr(), it.metrics())).collect();
    scrape_listeners(scrape, &listeners);
}

pub(super) fn remotes(federation: &Arc<Federation>, scrape: &mut Scrape<'_>) {
    let streams = federation.status();
    let help = "Streams to and from remote servers: open, connecting or recently failed";
    let counts = [
        StreamPhase::Open,
        StreamPhase::Connecting,
        StreamPhase::Failed,
    ]
    .map(counter(&streams));
    scrape.gauges("remote_streams", help, "state", counts);
    let mut queues = HashMap::<_, u64>::default();
    for stream in streams.iter().filter(|it| it.waiting_bytes > 0) {
        *queues.entry(stream.endpoints.domain()).or_default() += stream.waiting_bytes;
    }
    let mut queues: Vec<_> = queues.into_iter().collect();
    queues.sort_by_key(|(_, bytes)| Reverse(*bytes));
    queues.truncate(MAX_LABELLED_DOMAINS);
    let help = "Bytes queued for a remote domain (largest queues only)";
    scrape.gauges("remote_waiting_bytes", help, "domain", queues);
}

pub(super) fn uplinks(uplinks: &Arc<UplinkManager>, scrape: &mut Scrape<'_>) {
    use StreamPhase::{Connecting, Failed, Open, Standby};
    let help = "Uplinks by their state on this node; each should be open on exactly one node";
    let counts = [Standby, Connecting, Open, Failed].map(counter(&uplinks.status()));
    scrape.gauges("uplinks", help, "state", counts);
}

/// Counts the `streams` in a phase.
fn counter(streams: &[StreamStatus]) -> impl Fn(StreamPhase) -> (StreamPhase, u64) {
    |phase| {
        (
            phase,
            streams.iter().filter(|it| it.phase == phase).count() as u64,
        )
    }
}

pub(super) fn readiness(state: &ServiceState, scrape: &mut Scrape<'_>) {
    let help = "1 while this node is ready to accept components, as reported by /readyz";
    scrape.gauge("ready", help, state.readiness().is_ready().into());
}

/// When the certificates expire (contract A6).
pub(super) fn certificates(certificates: &CertificateFiles, scrape: &mut Scrape<'_>) {
    let mut export = |name, help, read: fn(&CertificateFile) -> u64| {
        let samples = certificates.list().into_iter().map(|it| {
            let (file, value) = (it.file.display().to_string(), read(&it));
            let labels = vec![("key", it.key), ("file", file), ("subject", it.subject)];
            (labels, value)
        });
        scrape.labelled_gauges(name, help, samples);
    };
    let help = "Unix time at which a certificate that this node uses expires";
    export("certificate_expiry_timestamp_seconds", help, |it| {
        it.not_after
    });
    let help = "Length of the validity period of a certificate that this node uses";
    export("certificate_lifetime_seconds", help, |it| it.lifetime);
}

pub(super) fn api(gate: &Arc<ApiGate>, scrape: &mut Scrape<'_>) {
    let help = "API calls refused by access control or by a quota";
    scrape.counters("api_refused", help, "reason", gate.refused());
    let help = "API calls in progress, including watches and unread responses";
    scrape.gauge("api_calls", help, gate.calls() as u64);
    let help = "Bytes of API responses waiting to be sent";
    scrape.gauge("api_unsent_bytes", help, gate.unsent() as u64);
}

pub(super) fn router((switch, instances): &(Switch, Arc<Instances>), scrape: &mut Scrape<'_>) {
    let (counts, rejoin) = (switch.metrics(), &switch.dispatcher.rejoin);
    let help = "Stanzas handed to components of this node";
    scrape.counter("stanzas_to_local", help, counts.to_local.get());
    let help = "Stanzas handed to links to other nodes";
    scrape.counter("stanzas_to_peer", help, counts.to_peer.get());
    let help = "Stanzas of other nodes handed to components here";
    scrape.counter("stanzas_from_peer", help, counts.from_peer.get());
    let help = "Stanzas for the router's own entity";
    scrape.counter("stanzas_to_entity", help, counts.to_entity.get());
    let help = "Undeliverable stanzas that were dropped because they must not be bounced";
    scrape.counter("stanzas_dropped", help, counts.dropped.get());
    let help = "Stanzas queued for remote servers";
    scrape.counter("stanzas_to_remote", help, counts.to_remote.get());
    let help = "Stanzas that strict listeners withheld from components";
    scrape.counter("stanzas_filtered", help, counts.filtered.get());
    let help = "Stanzas bounced to their sender";
    scrape.counters("stanzas_bounced", help, "reason", counts.bounces());
    let help = "Unknown domains confirmed with the registry";
    scrape.counter("route_confirmations", help, counts.confirmations.get());

    let [replayed, lost, unrecorded] = &rejoin.counts;
    let help = "Room joins replayed to instances of this node";
    scrape.counter("room_joins_replayed", help, replayed.get());
    let help = "Room joins that no instance took; their users were told";
    scrape.counter("room_joins_lost", help, lost.get());
    let help = "Room joins that did not fit into the record";
    scrape.counter("room_joins_unrecorded", help, unrecorded.get());
    let help = "Room joins of the whole cluster in this node's record";
    let joins = rejoin.recorded_joins();
    scrape.gauge("room_joins", help, joins as u64);
    let (bytes, is_full) = rejoin.usage();
    let help = "Memory charged to node.max_join_bytes";
    scrape.gauge("room_record_bytes", help, bytes as u64);
    let help = "1 while the record of room joins is full";
    scrape.gauge("room_record_full", help, u64::from(is_full));

    let waiting = switch.queue_totals();
    let help = "Stanzas in pending queues for absent or slow components";
    scrape.gauge("waiting_stanzas", help, waiting.stanzas);
    let help = "Bytes in pending queues";
    scrape.gauge("waiting_bytes", help, waiting.bytes as u64);
    let help = "Domains with a pending queue";
    scrape.gauge("waiting_domains", help, waiting.domains as u64);
    let help = "Time since a domain's pending queue was last empty (largest queues only)";
    let queues = switch.queues().into_iter().take(MAX_LABELLED_DOMAINS);
    let ages = queues.map(|it| (it.domain, it.since.elapsed().as_secs()));
    scrape.gauges("waiting_seconds", help, "domain", ages);

    let (damped_kicks, names_lost) = instances.conflicts();
    let help = "Connections that waited to kick another";
    scrape.counter("damped_kicks", help, damped_kicks);
    let help = "Components closed because another node has their name";
    scrape.counter("names_lost", help, names_lost);
    let help = "Names held by components of this node";
    scrape.gauge("local_names", help, switch.local_components() as u64);
}

pub(super) fn links(peers: &Arc<Peers>, scrape: &mut Scrape<'_>) {
    let links = peers.status();
    let mut by_peer = |name, help, read: fn(&LinkStatus) -> usize| {
        let values = links.iter().map(|it| (&it.peer.name, read(it) as u64));
        scrape.gauges(name, help, "peer", values);
    };
    let help = "1 while the link to a peer is connected";
    by_peer("link_open", help, |it| it.open.into());
    let help = "Stanza batches that a peer has not accepted yet";
    by_peer("link_parcels", help, |it| it.batches);
    let help = "Bytes that a peer has not accepted yet";
    by_peer("link_bytes", help, |it| it.bytes);
    let help = "Stanza batches that a peer has accepted and not written to components yet";
    by_peer("link_held_parcels", help, |it| it.held_batches);
    let help = "Bytes that a peer has accepted and not written to components yet, kept in case the peer fails";
    by_peer("link_held_bytes", help, |it| it.held_bytes);

    let counts = peers.counters();
    let help = "Peer links opened, including reconnects";
    scrape.counter("links_opened", help, counts.opened.get());
    let help = "Stanzas sent to peers, including retransmissions";
    scrape.counter("link_stanzas_sent", help, counts.sent.stanzas.get());
    let help = "Bytes of stanzas sent to peers";
    scrape.counter("link_bytes_sent", help, counts.sent.bytes.get());
    let help = "Stanzas from peers, including retransmissions";
    scrape.counter("link_stanzas_received", help, counts.received.stanzas.get());
    let help = "Bytes of stanzas received from peers";
    scrape.counter("link_bytes_received", help, counts.received.bytes.get());
    let help = "Stanzas returned by peer links, to be rerouted or bounced";
    let reasons = ReturnReason::VARIANTS.iter();
    let returned = reasons.map(|it| (it, counts.returned[*it as usize].get()));
    scrape.counters("link_stanzas_returned", help, "reason", returned);
}
