//! Opens the data directory, and explains why that fails.

use anyhow::anyhow;
use std::time::Duration;

use switchyard_registry::{Config, OpenError, PeerServices, Registry};
use tokio::time::timeout;

const WARNING_INTERVAL: Duration = Duration::from_secs(10);

use super::settings::STANDALONE_NAME;
use crate::process::open_registry;

/// The configuration has `[cluster]`, but the data is that of a single node. A restart would fail
/// the same way.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0}: this machine has run as a single node; to join the cluster, empty that directory and start \
     the node again (components register again when they connect)"
)]
pub(crate) struct FormerSingleNode(OpenError);

fn with_remedy(error: OpenError) -> anyhow::Error {
    let undo = match &error {
        OpenError::OtherCluster { found, .. } if found == STANDALONE_NAME => {
            return FormerSingleNode(error).into();
        }
        OpenError::OtherCluster { expected, .. } if expected == STANDALONE_NAME => {
            "restore the [cluster] section"
        }
        OpenError::OtherCluster { .. } => "correct cluster.name",
        OpenError::OtherNode { .. } => "correct node.name",
        OpenError::Version { .. } => "run the version that wrote it",
        _ => return error.into(),
    };
    anyhow!("{error}; {undo}, or empty the data directory to start as a new node")
}

/// Opens the registry on another thread, so that a node can be stopped while its disk stalls.
/// Calls `on_stall` with each warning about that.
pub(super) async fn open(
    config: Config,
    mut on_stall: impl FnMut(),
) -> anyhow::Result<(Registry, PeerServices)> {
    let data_dir = config.data_dir.display().to_string();
    let mut opening = open_registry(config);
    loop {
        match timeout(WARNING_INTERVAL, &mut opening).await {
            Ok(opened) => return opened?.map_err(with_remedy),
            Err(_) => tracing::warn!(event = "waiting_for_disk", data_dir, "Waiting for the disk"),
        }
        on_stall();
    }
}
