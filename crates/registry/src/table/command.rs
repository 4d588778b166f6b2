use std::collections::BTreeSet;

pub(crate) use crate::name::Name;
use crate::{
    ClusterVersion, ConnectionKey, DomainKey, Incarnation, NewRegistration, NodeId, NodeSecret,
    Placement, RegistrationId, SeatRequest, Vacancy,
};

/// What changes the component table. Each command is conditional, so that repeats, late arrivals
/// and messages of the dead have no effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Command {
    /// A life of a node begins; the command's log index is its incarnation. Without effect unless
    /// `boot` is higher than in the node's last life, except that a repeat with a higher `version` completes
    /// the node's record.
    NodeJoined {
        node: NodeId,
        name: String,
        address: String,
        boot: u64,
        /// `general.hosts` of the node: where the prefixes of its components are reached (contract R4).
        hosts: BTreeSet<DomainKey>,
        secret: NodeSecret,
        version: ClusterVersion,
    },
    /// The node says goodbye: its registrations go.
    NodeLeft {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// The node's lease has run out: its registrations go.
    NodeExpired {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// An operator has removed the node, called `name`: its registrations go, and its identity never
    /// comes back.
    NodeRemoved { node: NodeId, name: String },
    /// An hour or more has passed since the last one, on the leader's clock.
    HourPassed,
    /// A node's configuration names these domains, with their [`crate::Registration::hold_ms`]: as long as nobody
    /// holds them, they count as left in this hour.
    Expected(Vec<(DomainKey, u32)>),
    /// A node changes its own registrations.
    Changes(Changes),
    /// These instances are no longer awaited.
    Lapse(Vec<Lapse>),
}

/// Ends the hold of the instance whose last connection was `key`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Lapse {
    pub(crate) name: Name,
    pub(crate) key: ConnectionKey,
    /// An operator has dismissed it, so it cannot resume either.
    pub(crate) is_final: bool,
}

impl Command {
    /// The lowest cluster version whose nodes can read this command.
    pub(crate) fn required_version(&self) -> ClusterVersion {
        match self {
            Self::NodeJoined { .. }
            | Self::NodeLeft { .. }
            | Self::NodeExpired { .. }
            | Self::NodeRemoved { .. } => ClusterVersion::V1,
            Self::Changes(changes) => {
                let versions = changes.changes.iter().map(RowChange::required_version);
                versions.max().unwrap_or(ClusterVersion::V1)
            }
            Self::Lapse(_) => ClusterVersion::V4,
            Self::HourPassed | Self::Expected(_) => ClusterVersion::V2,
        }
    }
}

/// Changes that a node makes among its own registrations, in order.
///
/// Without effect unless `incarnation` is the node's present one and `sequence` is higher than
/// that of the last changes: a batch that was given up for lost and arrives after its successor
/// must not undo it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Changes {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) sequence: u64,
    pub(crate) changes: Vec<RowChange>,
}

/// One change of a node's registrations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RowChange {
    /// Takes the place of older registrations of the same name by the node, and of those of
    /// other nodes as its claim says. Names that share a domain are the same (see [`Name`]).
    Register(NewRegistration),
    /// The same with a placement other than the default. Repeated for a row, it can start draining it.
    Place(NewRegistration, Placement),
    /// The same for an instance that can outlive its connection. Repeated for a row, it can also give it a seat or end
    /// its wait as an heir.
    RegisterWithRecord(NewRegistration, Placement, SeatRequest),
    /// Like [`Self::Unregister`], but an instance with a seat is awaited.
    UnregisterWithHold {
        name: Name,
        id: RegistrationId,
        hold: Vacancy,
    },
    /// Without effect if another registration holds the name (contract R5).
    Unregister { name: Name, id: RegistrationId },
}

impl RowChange {
    fn required_version(&self) -> ClusterVersion {
        match self {
            Self::Register(_) | Self::Unregister { .. } => ClusterVersion::V1,
            Self::Place(..) => ClusterVersion::V3,
            Self::RegisterWithRecord(..) | Self::UnregisterWithHold { .. } => ClusterVersion::V4,
        }
    }

    pub(crate) fn register(new: NewRegistration, placement: Placement) -> Self {
        if placement == Placement::default() {
            Self::Register(new)
        } else {
            Self::Place(new, placement)
        }
    }
}

/// The commands of one log entry.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Batch(pub(crate) Vec<Command>);

impl From<Command> for Batch {
    fn from(command: Command) -> Self {
        Self(vec![command])
    }
}
