use crate::ClusterId;
use crate::cluster::OldRelease;

/// Why a node cannot join its cluster. Retrying with the same configuration does not help.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    /// Another initial member has a different `cluster.members`.
    #[error("{address} has another list of cluster.members: {theirs}; here: {ours}")]
    FoundersDiffer {
        /// The address of that member.
        address: String,
        /// Its list.
        theirs: String,
        /// This node's list.
        ours: String,
    },
    /// The address of an initial member or a seed leads to a node of another cluster.
    #[error("{address} belongs to cluster {theirs:?}, not {ours:?}")]
    OtherCluster {
        /// The address that was dialled.
        address: String,
        /// The name of its cluster.
        theirs: String,
        /// The name of this node's cluster.
        ours: String,
    },
    /// The address of an initial member leads to a node of another name.
    #[error("{address} is node {found:?}, not {expected:?}: cluster.members is wrong")]
    OtherNode {
        /// The address that was dialled.
        address: String,
        /// The name of the node there.
        found: String,
        /// The name it has in `cluster.members`.
        expected: String,
    },
    /// The seeds lead to different clusters of the same name.
    #[error(
        "cluster.seeds lead to two clusters of the same name: {first_id} at {first}, \
         {second_id} at {second}"
    )]
    TwoClusters {
        /// A seed.
        first: String,
        /// The id of its cluster.
        first_id: ClusterId,
        /// Another seed.
        second: String,
        /// The id of its cluster.
        second_id: ClusterId,
    },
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
