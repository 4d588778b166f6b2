//! Registrations: their ids, their claims on a name, and how the instances of one name share its
//! traffic (contract B).

use std::fmt;

use crate::Name;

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

/// How a registration treats other nodes that hold its name (contract R3, S8). Conflicts are
/// decided when the log entry is applied, so all nodes agree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Claim {
    /// Several nodes may hold the name (`conflict_scope = "node"`). Refused while another node
    /// holds it exclusively.
    #[default]
    Shared,
    /// Only one node may hold the name (`conflict_scope = "cluster"`). Refused while another node
    /// holds it with any claim.
    Exclusive,
    /// Like [`Self::Exclusive`], but other nodes lose the name in the same log entry (`kick_old`).
    TakeOver,
}

impl Claim {
    /// Whether the claim excludes other nodes.
    #[must_use]
    pub const fn is_exclusive(self) -> bool {
        !matches!(self, Self::Shared)
    }

    /// The claim to use when registering again, in a new incarnation or after a failure. A
    /// component that was taken over meanwhile must not take the name back.
    #[must_use]
    pub const fn for_reregistration(self) -> Self {
        match self {
            Self::Shared => Self::Shared,
            Self::Exclusive | Self::TakeOver => Self::Exclusive,
        }
    }
}

/// The rule that selects an instance for a stanza. All instances of a name have the same one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, strum::Display, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Policy {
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

/// What a node requests for one instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Placement {
    /// The instance is refused if the other instances have a different policy.
    pub policy: Policy,
    /// The instance joins older instances on its node instead of replacing them.
    pub shares_node: bool,
    /// The instance takes no new traffic while another one can.
    pub is_draining: bool,
}

/// The position that the table assigns to an instance when it registers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Rank {
    /// Higher than that of every older instance.
    pub order: u64,
    /// The instance's input to the hash policies. A replacement inherits the slot, and so the
    /// share, of the instance that left.
    pub slot: u32,
}

/// Whether an instance takes new traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum InstanceRole {
    /// It takes traffic according to its policy.
    Active,
    /// It waits for the older instances to leave.
    Standby,
    /// It is about to be disconnected.
    Draining,
    /// It has no connection, and keeps its role and share for the listener's `hold`.
    Awaited,
}

impl Rank {
    /// The rank of an instance that joins `others`.
    #[must_use]
    pub fn after(others: &[Self], policy: Policy) -> Self {
        let is_hashed = matches!(policy, Policy::Sender | Policy::Recipient);
        // The lowest free slot is at most the number of the others.
        let mut is_taken = vec![false; if is_hashed { others.len() } else { 0 }];
        let mut order = 0;
        for other in others {
            order = order.max(other.order.saturating_add(1));
            if (other.slot as usize) < is_taken.len() {
                is_taken[other.slot as usize] = true;
            }
        }
        let free = is_taken.iter().position(|it| !it);
        let slot = u32::try_from(free.unwrap_or(is_taken.len())).unwrap_or(u32::MAX);
        Self { order, slot }
    }
}
