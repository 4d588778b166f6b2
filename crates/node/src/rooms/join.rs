//! One user's join of one room, as nodes record and exchange it.

use std::time::Duration;

use switchyard_listener::Domain;
use switchyard_registry::{ConnectionKey, NodeId};

use super::proto::join::Affiliation;
use super::xml::{Occupant, Presence};
use crate::instances::InstanceStreamId;

/// The memory that a join needs besides its stanza, mostly for its entries in the indexes.
const OVERHEAD: usize = 1024;
/// As the stream of an end, makes the instance that has the join get a leave.
pub(crate) const NO_STREAM: InstanceStreamId = InstanceStreamId(0, 0);

/// Identifies a join, and orders the joins of the cluster. It has the microseconds since 1970, but later
/// than every join that the node knew of, and that node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct JoinId(pub(crate) u64, pub(crate) NodeId);

/// The stream that has a join. The greater place wins a merge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    /// How often the join has moved.
    pub(crate) moves: u32,
    /// The registry revision at that time. A node with an older table leaves the join where it is.
    pub(crate) revision: u64,
    pub(crate) stream: InstanceStreamId,
    /// The connection that received the join.
    pub(crate) connection: ConnectionKey,
    /// The listener's `hold`.
    pub(crate) hold: Duration,
    /// The room at this stream has the user.
    pub(crate) is_confirmed: bool,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Join {
    pub(crate) id: JoinId,
    pub(crate) domain: Domain,
    pub(crate) occupant: Occupant,
    pub(crate) place: Place,
    /// The version of the remaining fields, and the node that wrote it.
    pub(crate) edit: (u32, NodeId),
    pub(crate) presence: Presence,
    pub(crate) affiliation: Affiliation,
    pub(crate) had_password: bool,
    /// The end of an instance has counted against it (contract J5).
    pub(crate) is_counted: bool,
}

/// A change to the record, as nodes replicate it.
pub(crate) enum JoinChange {
    Put(Join),
    /// The stream of this former join has missed its leave.
    Owe(Join),
    /// Ends a join. The given stream needs no leave.
    End(JoinId, InstanceStreamId),
}

impl JoinId {
    pub(crate) const MIN: Self = Self(0, NodeId(0));
    pub(crate) const MAX: Self = Self(u64::MAX, NodeId(u64::MAX));
}

impl Place {
    /// Whether the stream ends with its connection.
    pub(crate) fn is_plain(&self) -> bool {
        self.stream == InstanceStreamId(self.connection.0.0, self.connection.1.0)
    }
}

impl Join {
    /// A join that has no id yet.
    pub(crate) fn new(occupant: Occupant, presence: Presence, place: Place) -> Option<Self> {
        Some(Self {
            id: JoinId::MIN,
            domain: occupant.domain()?,
            occupant,
            place,
            edit: (0, place.connection.0),
            presence,
            affiliation: Affiliation::Unspecified,
            had_password: false,
            is_counted: false,
        })
    }

    /// The bytes that it is charged against `node.max_join_bytes`.
    pub(crate) fn size(&self) -> usize {
        OVERHEAD + self.presence.bytes().len() + self.occupant.as_str().len()
    }
}
