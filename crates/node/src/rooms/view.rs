//! The instances of one domain, as this node sees them.

use std::time::Duration;

use switchyard_registry::{ConnectionKey, Policy};

use super::join::Place;
use super::presence::Occupant;
use crate::instances::StreamId;

pub(crate) struct View<'a> {
    pub(crate) members: Vec<Member>,
    pub(crate) policy: Policy,
    /// The index of the member that takes an occupant's traffic. All nodes with the same table agree on it.
    pub(crate) serving: &'a dyn Fn(&Occupant) -> Option<usize>,
    pub(crate) revision: u64,
    /// This node has a lease, and its table lists exactly its connections. Otherwise only traffic moves a join.
    pub(crate) is_settled: bool,
    /// How many live nodes have a lower id than this one.
    pub(crate) node_rank: u32,
}

/// A connected or awaited instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) stream: StreamId,
    pub(crate) connection: ConnectionKey,
    pub(crate) is_connected: bool,
    pub(crate) is_active: bool,
    pub(crate) is_local: bool,
    /// An instance on this node whose connector runs its component, which may still be starting.
    pub(crate) runs_command: bool,
    /// The `hold` of an instance on this node whose listener has `rejoin`.
    pub(crate) rejoin: Option<Duration>,
}

impl Member {
    /// Below cluster version 4, other nodes know a resumable stream only by its connection.
    pub(super) fn is_at(&self, place: &Place) -> bool {
        self.stream == place.stream || self.connection == place.connection
    }
}

impl View<'_> {
    pub(super) fn holder(&self, place: &Place) -> Option<&Member> {
        self.members.iter().find(|it| it.is_at(place))
    }

    pub(super) fn server(&self, occupant: &Occupant) -> Option<&Member> {
        self.members.get((self.serving)(occupant)?)
    }
}
