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

/// Which of a component's instances receives a stanza (contract B1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Display, EnumString, VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum Balance {
    /// The routing modules decide. By default they prefer the node where the stanza enters.
    #[default]
    Local,
    /// A hash of the sender's bare JID.
    Sender,
    /// A hash of the recipient's bare JID.
    Recipient,
    /// The oldest instance.
    Standby,
}
