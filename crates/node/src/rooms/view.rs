//! The instances of one domain, as this node sees them.

use std::time::Duration;

use switchyard_registry::{ConnectionKey, NodeId, Policy};

use super::xml::Occupant;
use crate::instances::InstanceStreamId;

/// The index of the member that takes a user's traffic to a room.
type Serving = Box<dyn Fn(&str, &str) -> usize + Send>;

/// The router's snapshot of a domain.
#[derive(Default)]
pub(crate) struct DomainView {
    pub(crate) members: Vec<RoomInstance>,
    pub(crate) policy: Policy,
    /// All nodes with the same table agree on it.
    pub(crate) serving: Option<Serving>,
    pub(crate) revision: u64,
    /// This node has a lease and no fault, and its file has the domain if the others declare it.
    /// Otherwise they may be serving the joins, so its timers must end none.
    pub(crate) is_healthy: bool,
    /// This node has a lease, and its table lists exactly its connections. Otherwise only traffic
    /// moves a join.
    pub(crate) is_settled: bool,
    /// The domain's uplinks, each `None` unless it is open on a node that this one reaches.
    pub(crate) uplinks: Vec<Option<OpenUplink>>,
    /// The domain has uplinks, and each is open to a server that has stopped responding (contract U7).
    pub(crate) is_server_silent: bool,
    /// This node is ending its connections, so their end says nothing about their components.
    pub(crate) is_stopping: bool,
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

/// A connected or awaited instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RoomInstance {
    pub(crate) stream: InstanceStreamId,
    pub(crate) connection: ConnectionKey,
    pub(crate) is_connected: bool,
    pub(crate) is_active: bool,
    pub(crate) is_local: bool,
    /// It is on this node, and its component reads nothing yet: its login is unfinished, or its
    /// connector is starting the command.
    pub(crate) is_starting: bool,
    /// The `hold` of an instance on this node whose listener has `rejoin`.
    pub(crate) rejoin: Option<Duration>,
}

impl OpenUplink {
    /// Whether the server had a working connection ever since `earlier`. A holder that reconnects
    /// can keep its epoch despite a gap.
    pub(crate) fn continues(self, earlier: Self) -> bool {
        let is_handover = self.connection.0 != earlier.connection.0;
        self == earlier || is_handover && self.epoch != 0 && self.epoch == earlier.epoch
    }
}

impl DomainView {
    /// The node of the first open uplink.
    pub(crate) fn holder(&self) -> Option<NodeId> {
        let uplink = self.uplinks.iter().flatten().next();
        uplink.map(|it| it.connection.0)
    }

    /// Whether the domain has uplinks, and none works.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.is_server_silent || !self.uplinks.is_empty() && self.holder().is_none()
    }

    pub(crate) fn member(&self, stream: InstanceStreamId) -> Option<RoomInstance> {
        self.members.iter().find(|it| it.stream == stream).copied()
    }

    /// The member that takes the traffic of `occupant`.
    pub(crate) fn target(&self, occupant: &Occupant) -> Option<RoomInstance> {
        let index = self.serving.as_ref()?(occupant.bare_user(), occupant.room());
        self.members.get(index).filter(|it| it.is_active).copied()
    }
}
