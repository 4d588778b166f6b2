//! Derives the settings of the registry, the router, the listeners and the peer links from the
//! configuration.

use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::{ListenerHandle, OutboxAccount};
use switchyard_registry::{
    DEFAULT_VOTERS, Dialer, DomainKey, InitialMember, NodeSecret, Registry, Timings,
};

use crate::config::{Bootstrap, NodeConfig, list};
use crate::federation::Federation;
use crate::peer::PeersConfig;
use crate::router::{Chain, Switch, SwitchConfig};
use crate::telemetry::meters::Meters;
use crate::tls::ClusterCa;

/// How long a sender waits for a slow destination (contract D3).
const BACKPRESSURE_TIMEOUT: Duration = Duration::from_secs(10);

const MAX_LOGGED_NAMES: usize = 5;

/// The name of a cluster of one.
pub(super) const STANDALONE_NAME: &str = "standalone";

pub(super) fn registry(
    config: &NodeConfig,
    dialer: Arc<dyn Dialer>,
    secret: NodeSecret,
) -> switchyard_registry::Config {
    let cluster = config.cluster.as_ref();
    let (members, seeds) = match cluster.map(|cluster| &cluster.bootstrap) {
        None => (&[][..], None),
        Some(Bootstrap::Members(members)) => (&members[..], None),
        Some(Bootstrap::Seeds(seeds)) => (&[][..], Some(seeds)),
    };
    switchyard_registry::Config {
        cluster: cluster_name(config),
        node: config.node.name.clone(),
        advertise: cluster
            .map(|cluster| cluster.advertise.to_string())
            .unwrap_or_default(),
        hosts: config
            .general
            .hosts
            .iter()
            .cloned()
            .map(DomainKey::prepared)
            .collect(),
        secret,
        members: members
            .iter()
            .map(|member| InitialMember {
                name: member.name.clone(),
                address: member.address.to_string(),
            })
            .collect(),
        seeds: seeds.map(|seeds| seeds.iter().map(ToString::to_string).collect()),
        voters: cluster.map_or(DEFAULT_VOTERS, |cluster| cluster.voters),
        data_dir: config.node.data_dir.clone(),
        timings: cluster.map_or_else(Timings::default, |cluster| cluster.timings),
        dialer,
        on_no_quorum: config.registry.on_no_quorum,
    }
}

pub(super) fn switch(
    config: &NodeConfig,
    federation: Arc<Federation>,
    meters: Arc<Meters>,
    outboxes: Arc<OutboxAccount>,
) -> SwitchConfig {
    let chain = Chain::new(config.general.routing_modules.clone());
    SwitchConfig {
        hosts: config.general.hosts.clone().into(),
        chain,
        backpressure_timeout: BACKPRESSURE_TIMEOUT,
        waiting: config.waiting,
        outboxes,
        federation,
        meters,
        route_subdomains: config.general.route_subdomains,
    }
}

/// Gives the listeners their settings, and the router the declared components of `config`. Corrects
/// both whenever most nodes declare something else (contract L6).
pub(super) fn declare(
    config: &NodeConfig,
    switch: &Switch,
    listeners: impl Iterator<Item = ListenerHandle>,
) {
    let declared = switch.registry().claims().declared();
    let (config, switch, listeners) = (config.clone(), switch.clone(), Vec::from_iter(listeners));
    let key = config.cluster_ca().map(ClusterCa::fingerprint_key);
    declared.declare(config.votes(), key, move |rulings| {
        switch.expect(config.expected_under(rulings));
        let declarations = Arc::new(config.declarations(rulings));
        for listener in &listeners {
            config.configure_listener(listener, &declarations);
        }
        if !rulings.is_empty() {
            tracing::warn!(
                event = "config_overruled",
                domains = list(rulings.keys().take(MAX_LOGGED_NAMES)),
                count = rulings.len(),
                "Most nodes declare these components differently: following them"
            );
        }
    });
}

pub(super) fn peers(
    config: &NodeConfig,
    registry: &Registry,
    dialer: Arc<dyn Dialer>,
    meters: Arc<Meters>,
    outboxes: Arc<OutboxAccount>,
) -> PeersConfig {
    let cluster = cluster_name(config);
    let mut peers = PeersConfig {
        dialer,
        meters,
        outboxes,
        gate: Some(registry.peer_gate()),
        ..PeersConfig::new(cluster, registry.node_id(), config.node.name.clone())
    };
    // A longer backlog on a link would take the memory of outboxes, and delay healthy traffic
    // behind it.
    peers.window.bytes = peers.window.bytes.min(config.node.max_outbox_bytes / 8);
    peers
}

fn cluster_name(config: &NodeConfig) -> String {
    config.cluster.as_ref().map_or_else(
        || STANDALONE_NAME.to_owned(),
        |cluster| cluster.name.clone(),
    )
}
