//! Registrations, and the ids of nodes and incarnations that they refer to.

use std::fmt;

use crate::{Claim, Name, Placement, Rank};

/// A node's id in Raft, chosen at random when its data directory is created. It is never reused: a
/// node that lost its data rejoins with a new one.
///
/// Below 2^53, so that every JSON reader keeps it exact.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NodeId(pub u64);

/// One period of a node's service, numbered by the Raft log index at which it joined. Larger is
/// later.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Incarnation(pub u64);

/// Distinguishes the registrations of one node, which assigns them in increasing order. Of two for
/// the same name, the table keeps the later. The API calls it the component's `connection`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RegistrationId(pub u64);

/// A request to register a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewRegistration {
    /// The name at which the component is reached.
    pub name: Name,
    /// Unique within the node's incarnation. Larger is later.
    pub id: RegistrationId,
    /// Left out of disco#items for users (contract H2).
    pub hidden: bool,
    /// Unreachable from outside the cluster (contract F2).
    pub internal: bool,
    /// How long senders wait for the component after its connection ends, in milliseconds (contract
    /// P2).
    pub hold_ms: u32,
    /// How it treats other nodes that hold the name (contract R3).
    pub claim: Claim,
}

/// A row of the component table: one node's registration of one name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    /// The registered name.
    pub name: Name,
    /// The node the component is connected to.
    pub node: NodeId,
    /// The node's incarnation in which it registered.
    pub incarnation: Incarnation,
    /// Its id within that incarnation.
    pub id: RegistrationId,
    /// Left out of disco#items for users (contract H2).
    pub hidden: bool,
    /// Unreachable from outside the cluster (contract F2).
    pub internal: bool,
    /// How long senders wait for the component after its connection ends, in milliseconds (contract
    /// P2).
    pub hold_ms: u32,
    /// No other node may hold the name (contract R3, `conflict_scope = "cluster"`).
    pub exclusive: bool,
    /// How it shares the name with other instances.
    pub placement: Placement,
    /// Its position among them.
    pub rank: Rank,
}

impl Registration {
    /// The id by which operators refer to this instance. `node` is the name of its node.
    #[must_use]
    pub fn instance_id(&self, node: &str) -> String {
        format!("{node}/{}", self.id)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "N{}", self.0)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "I{}", self.0)
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for RegistrationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "R{}", self.0)
    }
}

impl fmt::Display for RegistrationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
