//! The inputs and outputs of the state machine: its view of the cluster, events and commands.

use std::time::Duration;

use switchyard_listener::{HostEnd, HostError, ProbeReport, ServerType, Silence};
use switchyard_registry::{Claim, Incarnation, NodeId};
pub(crate) use switchyard_registry::{Epoch, UplinkRecord};

/// One incarnation of a node.
pub(crate) type RecordOwner = (NodeId, Incarnation);

/// A record in this node's copy of the registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ListedRecord {
    pub(crate) record: UplinkRecord,
    pub(crate) owner: RecordOwner,
    pub(crate) is_own: bool,
    /// It belongs to this node or to a node with an open link.
    pub(crate) is_reachable: bool,
}

/// How the node that has an uplink has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HolderFailure {
    /// Its peer port refuses connections, so its kernel has closed the uplink too.
    Exited,
    /// It responds to no majority of the voters. The server may still use its connection.
    Silent,
}

/// This node's knowledge of the cluster. No method blocks or changes anything.
pub(crate) trait UplinkView {
    /// `None` without a lease.
    fn incarnation(&self) -> Option<Incarnation>;
    /// Without a quorum, this node might not learn that it has won the turn.
    fn has_quorum(&self) -> bool;
    /// Whether the domain has an open uplink to a `server` that is not in this node's file.
    fn is_open_at_other_address(&self) -> bool;
    /// What has become of the uplink's `holder`, if that is another node and has failed.
    fn failure_of(&self, holder: RecordOwner) -> Option<HolderFailure>;
    /// Whether `owner` has neither left nor lost its lease.
    fn is_joined(&self, owner: RecordOwner) -> bool;
    /// Whether this node has an instance of the domain to deliver to without a lease (contract R6),
    /// or is the last to stop and has yet to bounce what its instances have not taken.
    fn serves_without_lease(&self) -> bool;
    fn is_last_node(&self) -> bool;
    /// Whether this node should be the next holder. The configured uplinks are dealt out in turn to
    /// the reachable nodes other than the present holder.
    fn is_in_own_share(&self) -> bool;
    /// [`UplinkRecord::Turn`] or [`UplinkRecord::Open`].
    fn holder(&self) -> Option<ListedRecord>;
    /// [`UplinkRecord::Reconnecting`] or [`UplinkRecord::Offer`].
    fn offer(&self) -> Option<ListedRecord>;
    /// [`UplinkRecord::Elected`] or [`UplinkRecord::Ready`].
    fn successor(&self) -> Option<ListedRecord>;
    /// [`UplinkRecord::Unreachable`].
    fn unreachable(&self) -> Option<ListedRecord>;
    /// Whether any uplink to this server has [`UplinkRecord::Privileged`].
    fn has_privileges(&self) -> bool;
    /// Whether the server has announced anything to this domain.
    fn has_announcements(&self) -> bool;
    /// The number of other domains with an uplink to this server. Their connections can receive
    /// this domain's stanzas.
    fn siblings(&self) -> usize;
}

/// An action for the driver. At most one *operation* runs at a time: `Register`, `Resume`
/// or `Dial`. One `Check` can run beside it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum UplinkCommand {
    /// Results in [`UplinkEvent::Registered`]. After [`UplinkRecord::Ready`],
    /// [`UplinkEvent::Reported`] can follow.
    Register(UplinkRecord, Claim),
    /// Registers in the background, and retries until it succeeds.
    Flag(UplinkRecord),
    /// Withdraws a record of this kind, if this node has one.
    Release(UplinkRecord),
    /// Withdraws all records, and drops a dialled connection that has not started.
    ReleaseAll,
    /// Results in [`UplinkEvent::Dialled`]. If it `is_quick`, the server gets little time for its
    /// header.
    Dial {
        is_quick: bool,
    },
    /// After this pause, opens a stream without a handshake. Results in [`UplinkEvent::Checked`].
    Check(Duration),
    /// Withdraws [`UplinkRecord::Open`], but keeps the connection and its outbox.
    Suspend,
    /// Undoes `Suspend`. Results in [`UplinkEvent::Registered`].
    Resume(Epoch),
    /// Drops the running operation and check.
    Cancel,
    /// Starts to read and write the dialled connection. `inherits`: first routes what its
    /// predecessor captured for it.
    Start {
        inherits: bool,
    },
    /// Probes every second, even while the connection is idle.
    Verify,
    /// Flushes the outbox and continues to read. Results in [`UplinkEvent::Flushed`] if the server
    /// confirms.
    StopWriting,
    /// No node takes the uplink, so `Close` must first bounce what has not arrived (contract U13).
    ExpectGap,
    /// Results in [`UplinkEvent::Ended`]. Unless it `flushes`, unwritten stanzas return to the
    /// router.
    Close {
        flushes: bool,
    },
    /// Tells the successor that the connection has closed.
    Report,
    Notify(StatusChange),
}

/// For the log and the status.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum StatusChange {
    Standby,
    Opened,
    Silent,
    /// The connection takes stanzas again, though the server may not respond yet.
    Resumed,
    /// A silence of any length has ended.
    Responding,
    /// This node closed the connection, for the given reason.
    Closed(String),
    Failed {
        failure: UplinkFailure,
        pause: Duration,
    },
    Lossy(bool),
}

#[derive(Debug)]
pub(crate) enum UplinkEvent {
    /// The uplink is no longer wanted on this node. A draining or stopping node `hands_over`, and a
    /// reload does not.
    Stop {
        hands_over: bool,
    },
    Registered(Result<(), RowError>),
    Dialled(Result<ServerType, HostError>),
    Checked(Result<(), HostError>),
    /// The predecessor has closed its connection.
    Reported,
    /// The server has handled everything that was written.
    Flushed,
    /// The server has granted privileges that an overlap would revoke.
    Privileged,
    /// The server must repeat its delegation queries (contract U5).
    QueriesExpired,
    Probed(ProbeReport),
    /// `None` ends the silence.
    Silence(Option<Silence>),
    Ended(HostEnd),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RowError {
    #[error("another node has the connection")]
    Taken,
    #[error("{0}")]
    Refused(String),
}

/// Why this node has no connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UplinkFailure {
    #[error(transparent)]
    Row(#[from] RowError),
    #[error(transparent)]
    Dial(#[from] HostError),
    #[error("this node is rejoining the cluster")]
    Expired,
    #[error("closed by this node")]
    Stopped,
    #[error("{}", end.reason)]
    Ended { end: HostEnd, lasted: Duration },
}
