use crate::cluster::OldRelease;

/// Why a node cannot join its cluster. Retrying with the same configuration does not help.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    /// An initial member or a seed is not the node, or not in the cluster, that the configuration
    /// says.
    #[error("{0}")]
    Misconfigured(String),
    /// The cluster refuses to admit this node.
    #[error("the cluster refuses this node: {0}")]
    Refused(String),
    /// Another node is too old.
    #[error(transparent)]
    OldRelease(#[from] OldRelease),
    /// Another process with this node's identity has joined later.
    #[error("another process has joined with this node's identity")]
    Superseded,
    /// Another process runs with this node's identity.
    #[error(
        "{node} is already running at {address}, so this data_dir is a copy of its own: to add a node, give it \
         another name and an empty data_dir; to move {node}, stop it first"
    )]
    Copied {
        /// The name of the node.
        node: String,
        /// Where the other process responds.
        address: String,
    },
    /// The node is leaving.
    #[error("the node is leaving the cluster")]
    Leaving,
    /// The disk or Raft has failed.
    #[error("the registry's storage has failed: {0}")]
    Storage(String),
}
