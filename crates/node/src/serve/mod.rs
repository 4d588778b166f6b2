//! Starts, reloads and stops a node.
//!
//! Owns the ports, the server tasks, signals, readiness, and the order of start and shutdown. It
//! connects the subsystems, so it may call all of them except `cli`. Start at [`run`], then
//! `RunningNode` in `node.rs`.

mod api_server;
mod data_dir;
mod descriptors;
mod draining;
mod links;
mod node;
mod node_metrics;
mod peer_server;
mod ports;
mod readiness;
mod reload;
mod renewal;
mod security;
mod self_check;
mod settings;
mod signals;
mod withdrawal;

use std::path::PathBuf;

use anyhow::Context;
use sha2::{Digest, Sha512};
use switchyard_listener::system;
use switchyard_registry::NodeSecret;

pub(crate) use self::data_dir::FormerSingleNode;
pub(crate) use self::descriptors::raise as raise_file_limit;
pub(crate) use self::node::NodeRemoved;
use self::node::RunningNode;
use self::ports::BoundPorts;
use self::readiness::ServiceManager;
pub(crate) use self::readiness::send_keep_alives;
use self::security::PortSecurity;
pub(crate) use self::signals::Signals;
use crate::api_access::OwnerToken;
use crate::config::NodeConfig;
use crate::logging::Logging;

/// The arguments of [`run`].
pub(crate) struct StartOptions {
    pub(crate) config: NodeConfig,
    /// The configuration file, which is read again on SIGHUP.
    pub(crate) file: PathBuf,
    /// Follows `general.loglevel` and `[log]`.
    pub(crate) logging: Logging,
    /// The signal handlers, which the caller has installed.
    pub(crate) signals: Signals,
}

/// Runs a node until a stop signal or a fatal error.
///
/// # Errors
///
/// When a port or the data directory is unavailable, the cluster refuses the node, or its storage
/// fails. Nothing has been written if a port was in use.
pub(crate) async fn run(start: StartOptions) -> anyhow::Result<()> {
    let StartOptions {
        config,
        file,
        logging,
        mut signals,
    } = start;
    let mut ports = Some(BoundPorts::bind(&config)?);
    let (secret, owner) = fresh_secrets(&config)?;
    let mut security = PortSecurity::new(&config, owner);
    let settings = settings::registry(&config, security.dialer(), secret);
    // A port that accepts and never responds would keep clients from trying another node (contract R8).
    let close_ports = || ports = None;
    let opening = async {
        let opened = data_dir::open(settings, close_ports).await?;
        security.save_owner_token(&config).await.map(|()| opened)
    };
    let (registry, peer_services) = tokio::select! {
        opened = opening => opened?,
        () = signals.stop.wait_and_log() => return Ok(()),
    };
    security.reload(&config);
    let ports = ports.map_or_else(|| BoundPorts::bind(&config), Ok)?;
    ports.log();
    let (mut node, mut reloader) = RunningNode::start(
        config,
        &file,
        logging,
        security,
        ports,
        registry,
        peer_services,
    )
    .await?;
    let manager = ServiceManager::new(node.state());
    let outcome = tokio::select! {
        outcome = node.run() => outcome,
        () = signals.stop.wait_and_log() => Ok(()),
        never = signals.reload.drive(&mut reloader, &manager) => match never {},
        never = manager.run() => match never {},
        never = send_keep_alives() => match never {},
    };
    ServiceManager::stopping(&outcome);
    node.drain().await;
    outcome
}

/// The registry's settings for commands that work on a stopped node.
pub(crate) fn registry_settings(config: &NodeConfig) -> switchyard_registry::Config {
    let dialer = security::offline_dialer(config);
    settings::registry(config, dialer, NodeSecret::default())
}

/// The secrets of this incarnation: the one from which it derives its dialback keys, and its
/// owner's API token. Neither reveals the other.
fn fresh_secrets(config: &NodeConfig) -> anyhow::Result<(NodeSecret, OwnerToken)> {
    let mut seed = [0; 32];
    system::fill_random(&mut seed)
        .context("cannot get random numbers from the operating system")?;
    let secrets = Sha512::digest(seed);
    let (dialback, token) = secrets.split_at(seed.len());
    let owner = OwnerToken::new(token, &config.node.data_dir, config.api.listen);
    Ok((
        NodeSecret::new(dialback),
        owner.context("invalid node.data_dir")?,
    ))
}
