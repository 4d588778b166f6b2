use std::fmt;

use crate::{Claim, Name, Placement, Rank};

/// A node's identity in Raft, chosen at random when its data directory is made and never used
/// again by another: a node whose data were lost comes back with another one.
///
/// Below 2^53, so that every JSON reader keeps it exact.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NodeId(pub u64);

/// One life of a node's process: the Raft log index at which it joined. Larger is later.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Incarnation(pub u64);

/// Tells the registrations of a node apart. The node numbers them: of two of one name the
/// table keeps the later one. The API calls it the component's `connection`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RegistrationId(pub u64);

/// A name that is asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewRegistration {
    /// What the component is to be reached by.
    pub name: Name,
    /// What tells this registration from others of this life: larger is later.
    pub id: RegistrationId,
    /// Left out of disco#items for users (contract H2).
    pub hidden: bool,
    /// Not to be reached from outside the cluster (contract F2).
    pub internal: bool,
    /// How long its senders wait for its return once its connection has ended, in milliseconds (contract P2).
    pub hold_ms: u32,
    /// How it deals with other nodes that hold the name (contract R3).
    pub claim: Claim,
}

/// A row of the component table: this node holds this name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    /// What is held.
    pub name: Name,
    /// The node the component is connected to.
    pub node: NodeId,
    /// The node's life in which it registered.
    pub incarnation: Incarnation,
    /// Which registration of that life it is.
    pub id: RegistrationId,
    /// Left out of disco#items for users (contract H2).
    pub hidden: bool,
    /// Not to be reached from outside the cluster (contract F2).
    pub internal: bool,
    /// How long its senders wait for its return once its connection has ended, in milliseconds (contract P2).
    pub hold_ms: u32,
    /// Nobody else may hold the name (contract R3, `conflict_scope = "cluster"`).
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
