//! Adds the remedy to the error of a data directory that does not match the configuration.

use anyhow::anyhow;
use switchyard_registry::OpenError;

use super::settings::STANDALONE_NAME;

/// The configuration has `[cluster]`, but the data is that of a single node. A restart would fail
/// the same way.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0}: this machine has run as a single node; to join the cluster, empty that directory and start \
     the node again (components register again when they connect)"
)]
pub(crate) struct FormerSingleNode(OpenError);

pub(super) fn with_remedy(error: OpenError) -> anyhow::Error {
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
