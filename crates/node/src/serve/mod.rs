//! Runs a node: puts the parts together, and takes them apart in the right order.

mod api_server;
mod descriptors;
mod node;
mod node_metrics;
mod peer_server;
mod ports;
mod readiness;
mod reload;
mod renewal;
mod security;
mod settings;
mod signals;

use std::path::PathBuf;

use anyhow::Context;
use switchyard_registry::{NodeSecret, Registry};

pub(crate) use self::descriptors::raise as raise_file_limit;
pub(crate) use self::node::Removed;
use self::node::RunningNode;
use self::ports::BoundPorts;
use self::readiness::ServiceManager;
use self::security::PortSecurity;
pub(crate) use self::signals::Signals;
use crate::config::Config;
use crate::logging::Logging;

/// What a node is started with.
pub(crate) struct Start {
    /// Its configuration.
    pub(crate) config: Config,
    /// The file that holds it, which is read again on SIGHUP.
    pub(crate) file: PathBuf,
    /// Follows `general.loglevel` and `[log]`.
    pub(crate) logging: Logging,
    /// Taken over before.
    pub(crate) signals: Signals,
}

/// Runs a node until it is told to stop, or cannot go on.
///
/// # Errors
///
/// When a port or the data directory cannot be had, the cluster refuses the node, or its storage
/// fails. Nothing has been written if a port was taken.
pub(crate) async fn run(start: Start) -> anyhow::Result<()> {
    let Start {
        config,
        file,
        logging,
        mut signals,
    } = start;
    let ports = BoundPorts::bind(&config)?;
    let security = PortSecurity::new(&config);
    let secret = fresh_secret()?;
    let settings = settings::registry(&config, security.dialer(), secret);
    let (registry, peer_services) = Registry::open(settings).await?;
    ports.log();
    let (mut node, mut reloader) = RunningNode::start(
        config,
        &file,
        logging,
        security,
        ports,
        registry,
        peer_services,
    )?;
    let manager = ServiceManager::new(node.state());
    let outcome = tokio::select! {
        outcome = node.run() => outcome,
        name = signals.stop.wait() => {
            tracing::info!(event = "stopping", signal = name, "Stopping");
            Ok(())
        }
        never = signals.reload.drive(&mut reloader, &manager) => match never {},
        never = manager.run() => match never {},
    };
    ServiceManager::stopping(&outcome);
    node.drain().await;
    outcome
}

/// What the registry must know of a node that does not run.
pub(crate) fn registry_settings(config: &Config) -> switchyard_registry::Config {
    let dialer = PortSecurity::new(config).dialer();
    settings::registry(config, dialer, NodeSecret::default())
}

/// What this life of the node makes its dialback keys with.
fn fresh_secret() -> anyhow::Result<NodeSecret> {
    let mut secret = [0; 32];
    getrandom::fill(&mut secret).context("cannot get random numbers from the operating system")?;
    Ok(NodeSecret::new(&secret))
}
