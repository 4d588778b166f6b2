//! One user's join of one room, as nodes record and exchange it.

use std::time::Duration;

use switchyard_listener::Domain;
use switchyard_registry::{ConnectionKey, NodeId};

use super::xml::{Affiliation, Occupant, Presence};
use crate::instances::InstanceStreamId;

/// The memory that a join needs besides its stanza, mostly for its entries in the indexes.
const OVERHEAD: usize = 1024;

/// Identifies a join, and orders the joins of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct JoinId {
    /// Microseconds since 1970, but later than every join that the node knew of.
    pub(super) time: u64,
    pub(super) node: NodeId,
}

/// The stream that has a join. The greater place wins a merge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    /// How often the join has moved.
    pub(super) moves: u32,
    /// The registry revision at that time. A node with an older table leaves the join where it is.
    pub(super) revision: u64,
    pub(super) stream: InstanceStreamId,
    /// The connection that received the join.
    pub(super) connection: ConnectionKey,
    /// The listener's `hold`.
    pub(super) hold: Duration,
    /// The room at this stream has the user.
    pub(super) is_confirmed: bool,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Join {
    pub(super) id: JoinId,
    pub(super) domain: Domain,
    pub(super) occupant: Occupant,
    pub(super) place: Place,
    /// The version of the remaining fields, and the node that wrote it.
    pub(super) edit: (u32, NodeId),
    pub(super) presence: Presence,
    pub(super) affiliation: Option<Affiliation>,
    pub(super) had_password: bool,
    /// The end of an instance has counted against it (contract J5).
    pub(super) is_counted: bool,
}

/// In a [`JoinChange::End`], makes the instance that has the join get a leave.
pub(super) const NO_STREAM: InstanceStreamId = InstanceStreamId(0, 0);

/// A change to the record, as nodes replicate it.
pub(super) enum JoinChange {
    Put(Join),
    /// Ends a join. The given stream needs no leave.
    End(JoinId, InstanceStreamId),
}

impl JoinId {
    pub(super) const MIN: Self = Self::at(0);
    pub(super) const MAX: Self = Self::at(u64::MAX);

    pub(super) const fn at(time: u64) -> Self {
        let node = NodeId(time);
        Self { time, node }
    }
}

impl Place {
    /// Whether the stream ends with its connection.
    pub(super) fn is_plain(&self) -> bool {
        self.stream == InstanceStreamId(self.connection.0.0, self.connection.1.0)
    }
}

impl Join {
    /// The greater rank wins a merge. A node that lacks the last two fields passes a version on without
    /// them.
    pub(super) fn rank(&self) -> impl Ord + use<> {
        (self.edit, self.had_password, self.affiliation)
    }
}

/// The bytes that a join is charged against `node.max_join_bytes`.
pub(super) fn size_of_join(occupant: &Occupant, presence: &Presence) -> usize {
    OVERHEAD + presence.bytes().len() + occupant.as_str().len()
}
