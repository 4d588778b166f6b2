//! The commands that log entries carry.

use std::collections::BTreeSet;
use std::sync::Arc;

pub(crate) use crate::name::Name;
use crate::{
    ClusterVersion, ConnectionKey, DomainKey, Hold, Incarnation, InstanceRequest, NewRegistration,
    NodeId, NodeSecret, Placement, RegistrationId,
};

/// A change to the component table. Commands are conditional, so duplicates, late arrivals and
/// commands from ended incarnations have no effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TableCommand {
    /// Starts an incarnation of a node, numbered by the command's log index.
    ///
    /// Ignored unless `boot` is higher than in the node's last incarnation, except that a repeat
    /// with a higher `version` completes the node's record.
    NodeJoined {
        node: NodeId,
        name: String,
        address: String,
        boot: u64,
        /// The node's `general.hosts`, under which its prefixes are reached (contract R4).
        hosts: BTreeSet<DomainKey>,
        secret: NodeSecret,
        version: ClusterVersion,
    },
    /// The node leaves gracefully. Removes its registrations.
    NodeLeft {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// The node's lease has expired. Removes its registrations.
    NodeExpired {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// An operator has removed the node called `name`. Removes its registrations and bans its id.
    NodeRemoved { node: NodeId, name: String },
    /// At least an hour has passed on the leader's clock since the previous tick.
    HourPassed,
    /// Domains named in a node's configuration, each with its [`crate::Registration::hold_ms`].
    /// Those without a holder are marked as away from the current hour. It also carries the entries
    /// of `marks.rs`.
    Expected(Vec<(DomainKey, u32)>),
    /// A node changes its own registrations.
    Changes(RowChanges),
    /// Ends the holds of these instances.
    ExpireHolds(Vec<HoldExpiry>),
}

/// Ends the hold of the instance whose last connection was `key`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HoldExpiry {
    pub(crate) name: Name,
    pub(crate) key: ConnectionKey,
    /// An operator has dismissed it, so it cannot resume either.
    pub(crate) is_final: bool,
}

impl TableCommand {
    /// Ends the absent instances whose last connections were `keys`, for good.
    pub(crate) fn dismissal(name: &Name, keys: &[ConnectionKey]) -> Self {
        let expiries = keys.iter().map(|key| HoldExpiry {
            name: name.clone(),
            key: *key,
            is_final: true,
        });
        Self::ExpireHolds(expiries.collect())
    }
}

/// An ordered list of changes to one node's registrations.
///
/// Ignored unless `incarnation` is current and `sequence` is higher than the last one applied. A
/// proposal that timed out may be committed after its successor, and must not undo it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RowChanges {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) sequence: u64,
    pub(crate) changes: Vec<RowChange>,
}

/// One change to a node's registrations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RowChange {
    /// Adds a row. It replaces the node's older registrations of the name, and those of other nodes
    /// if its claim says so. Names that share a domain count as one (see [`Name`]).
    ///
    /// With a request, the instance can outlive its connection. A repeat can start draining the row,
    /// give it an instance record, or end its wait as a pending successor.
    Register(NewRegistration, Placement, Option<InstanceRequest>),
    /// Removes the row `id`. A newer registration of the name is unaffected (contract R5). With a
    /// hold, an instance that has a record is awaited.
    Unregister(Name, RegistrationId, Option<Hold>),
}

#[cfg(test)]
impl RowChange {
    pub(crate) fn plain(new: NewRegistration) -> Self {
        Self::Register(new, Placement::default(), None)
    }
}

/// The commands of one log entry. The log, the replication and the state machine share them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct CommandBatch(pub(crate) Arc<[TableCommand]>);

impl From<TableCommand> for CommandBatch {
    fn from(command: TableCommand) -> Self {
        Self([command].into())
    }
}
