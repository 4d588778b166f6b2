//! How the instances of one name share its traffic (contract B).

/// The rule that selects an instance for a stanza. All instances of a name have the same one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, strum::Display)]
#[strum(serialize_all = "lowercase")]
#[non_exhaustive]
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

/// What a node requests for one instance. Any value but the default needs cluster version 3.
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
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
#[non_exhaustive]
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
        let mut slots: Vec<_> = others.iter().map(|it| it.slot).collect();
        slots.sort_unstable();
        let is_hashed = matches!(policy, Policy::Sender | Policy::Recipient);
        let free = (0..u32::MAX).find(|slot| !is_hashed || slots.binary_search(slot).is_err());
        Self {
            order: others
                .iter()
                .map(|it| it.order.saturating_add(1))
                .max()
                .unwrap_or(0),
            slot: free.unwrap_or(u32::MAX),
        }
    }
}
