use strum::{Display, EnumString, VariantNames};

/// What happens when a name is taken already (contract S8).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Display, EnumString, VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum ConflictBehaviour {
    /// The newcomer gets `conflict`.
    #[default]
    Disconnect,
    /// The connection that holds the name gets `conflict`, the newcomer is accepted.
    KickOld,
}

/// Where a name may be taken once (contract R3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Display, EnumString, VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum ConflictScope {
    /// Once on each node.
    #[default]
    Node,
    /// Once in the cluster.
    Cluster,
}
