//! The stored rows of the table: one per node, and one per registration.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::{
    ClusterVersion, DomainKey, Incarnation, InstanceRecord, NodeId, NodeSecret, Placement, Rank,
    RegistrationId,
};

/// The table's record of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeRecord {
    pub(crate) name: Arc<str>,
    pub(crate) address: Arc<str>,
    /// The node's own counter of its incarnations.
    pub(crate) boot: u64,
    /// The current incarnation. `None` after the node has left or expired.
    pub(crate) incarnation: Option<Incarnation>,
    /// Sequence number of the last [`Changes`](super::Changes) in the current incarnation.
    pub(crate) sequence: u64,
    /// The hosts under which its prefixes are reached (contract R4).
    pub(crate) hosts: ServedHosts,
    pub(crate) secret: NodeSecret,
    /// The highest cluster version that the node is known to support.
    pub(crate) version: ClusterVersion,
}

/// A node's `general.hosts`.
pub(crate) type ServedHosts = Arc<BTreeSet<DomainKey>>;

/// One registration of a name by a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ComponentRow {
    pub(crate) node: NodeId,
    pub(crate) id: RegistrationId,
    pub(crate) hidden: bool,
    /// See [`crate::Registration::internal`].
    pub(crate) internal: bool,
    /// See [`crate::Registration::hold_ms`].
    pub(crate) hold_ms: u32,
    /// No other node may hold the name (contract R3, `conflict_scope = "cluster"`).
    pub(crate) exclusive: bool,
    pub(crate) placement: Placement,
    pub(crate) rank: Rank,
    /// Present if the instance can outlive this connection.
    pub(crate) record: Option<InstanceRecord>,
}

impl ComponentRow {
    /// Identifies the row among those of one name, and orders them.
    pub(crate) const fn key(&self) -> (NodeId, RegistrationId) {
        (self.node, self.id)
    }

    /// Whether this row prevents the registration of `new` for the same name.
    pub(super) fn blocks(&self, new: &Self, takes_over: bool) -> bool {
        let excludes = self.exclusive || new.exclusive;
        if self.placement.policy != new.placement.policy {
            true
        } else if self.node != new.node {
            excludes && !takes_over
        } else if self.id > new.id {
            excludes || !self.placement.shares_node
        } else {
            excludes && new.placement.shares_node
        }
    }

    /// Whether the registration of `new` removes this row.
    pub(super) fn is_replaced_by(&self, new: &Self, takes_over: bool) -> bool {
        let is_replaced = self.id == new.id || self.id < new.id && !new.placement.shares_node;
        takes_over || self.node == new.node && is_replaced
    }
}
