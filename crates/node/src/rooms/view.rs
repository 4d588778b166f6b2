//! The instances of one domain, as this node sees them.

use std::time::Duration;

use switchyard_registry::{ConnectionKey, NodeId, Policy};

use super::join::{JoinLocation, is_plain};
use super::presence::Occupant;
use crate::instances::InstanceStreamId;

/// The router's snapshot of a domain's instances, against which joins are checked.
pub(crate) struct DomainView<'a> {
    pub(crate) members: Vec<RoomInstance>,
    pub(crate) policy: Policy,
    /// The index of the member that takes an occupant's traffic. All nodes with the same table
    /// agree on it.
    pub(crate) serving: &'a dyn Fn(&Occupant) -> Option<usize>,
    pub(crate) revision: u64,
    /// This node has a lease, and its table lists exactly its connections. Otherwise only traffic
    /// moves a join.
    pub(crate) is_settled: bool,
    /// This node has a fault or no lease, or its file lacks the domain that the others declare. They
    /// may be serving the joins, so its timers must end none.
    pub(crate) is_impaired: bool,
    /// The domain's uplinks, each `None` unless it is open on a node that this one reaches.
    pub(crate) uplinks: Vec<Option<OpenUplink>>,
    /// The domain has uplinks, and each is open to a server that has stopped responding (contract U7).
    pub(crate) is_server_silent: bool,
    /// Whether the node that received a join is reachable, and has had its lease ever since.
    pub(crate) has_node_survived: &'a dyn Fn(&JoinLocation) -> bool,
    /// The number of live nodes with a lower id than this one.
    pub(crate) node_rank: u32,
}

/// The row of an open uplink.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OpenUplink {
    pub(crate) connection: ConnectionKey,
    /// A handover without a gap passes it on. Zero if the holder publishes none.
    pub(crate) epoch: u32,
}

impl OpenUplink {
    /// Whether the server had a working connection ever since `earlier`. A holder that reconnects
    /// can keep its epoch despite a gap.
    pub(super) fn continues(self, earlier: Self) -> bool {
        let is_handover = self.connection.0 != earlier.connection.0;
        self == earlier || is_handover && self.epoch != 0 && self.epoch == earlier.epoch
    }
}

/// A connected or awaited instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RoomInstance {
    pub(crate) stream: InstanceStreamId,
    pub(crate) connection: ConnectionKey,
    pub(crate) is_connected: bool,
    pub(crate) is_active: bool,
    pub(crate) is_local: bool,
    /// An instance on this node whose connector runs its component, which may still be starting.
    pub(crate) runs_command: bool,
    /// The `hold` of an instance on this node whose listener has `rejoin`.
    pub(crate) rejoin: Option<Duration>,
}

impl RoomInstance {
    /// Whether its node has ended its stream or is out of reach. The table awaits a plain connection
    /// for no other reason (contract C1), whereas a resumable one may have died.
    pub(super) fn has_lost_its_node(&self) -> bool {
        self.is_plain() && !self.is_connected && !self.is_local
    }

    pub(super) fn is_plain(&self) -> bool {
        is_plain(self.stream, self.connection)
    }

    /// Below cluster version 4, other nodes know a resumable stream only by its connection.
    pub(super) fn is_at(&self, location: &JoinLocation) -> bool {
        self.stream == location.stream || self.connection == location.connection
    }
}

impl DomainView<'_> {
    /// Whether the domain has uplinks, and none is open.
    pub(super) fn is_cut_off(&self) -> bool {
        !self.uplinks.is_empty() && self.uplinks.iter().all(Option::is_none)
    }

    /// The node that should end a lost join at `location`. The holder of an uplink writes the notice
    /// itself. Any other could pass on the end, and crash while the notice waits for its link.
    pub(super) fn reporter(&self, location: &JoinLocation) -> NodeId {
        self.holder().unwrap_or(location.connection.0)
    }

    /// The node of the first open uplink.
    pub(super) fn holder(&self) -> Option<NodeId> {
        let uplink = self.uplinks.iter().flatten().next();
        uplink.map(|it| it.connection.0)
    }

    pub(super) fn current_instance(&self, location: &JoinLocation) -> Option<&RoomInstance> {
        self.members.iter().find(|it| it.is_at(location))
    }

    /// Whether the stream at `location`, which is not listed, can return with its rooms. A plain one
    /// does with a node that was cut off, and a resumable one for its share (contract C3).
    pub(super) fn may_return(&self, location: &JoinLocation) -> bool {
        match location.is_plain() {
            true => !(self.has_node_survived)(location),
            false => self.policy != Policy::Standby,
        }
    }

    /// Whether the stream at `location` has no connection. The table of an impaired node may not show that.
    pub(super) fn may_be_away(&self, location: &JoinLocation) -> bool {
        self.is_impaired
            || self
                .current_instance(location)
                .is_none_or(|it| !it.is_connected)
    }

    pub(super) fn target_instance(&self, occupant: &Occupant) -> Option<&RoomInstance> {
        self.members.get((self.serving)(occupant)?)
    }
}
