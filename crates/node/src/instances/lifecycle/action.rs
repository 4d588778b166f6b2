//! What the machine reads, what it asks its caller to do, and what its parts wait for.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::{Admission, ConnectionId, PingStanding, RegisterError};
use switchyard_registry::{
    ConnectionKey, DomainKey, Hold, InstanceRequest, Name, NewRegistration, NodeId, NodeView,
    Placement, Registration, RegistrationId,
};
use tokio::time::Instant;

use crate::instances::local_components::LocalComponents;
use crate::instances::local_instance::LocalInstance;

pub(crate) type Outcome = Result<Admission, RegisterError>;

/// What the machine reads with each event.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) table: NodeView<'a>,
    /// The router's index of the instances. Only the machine adds and removes them.
    pub(crate) locals: &'a LocalComponents,
    pub(crate) now: Instant,
}

/// What the caller must do, in order.
#[derive(Debug)]
pub(crate) enum Action {
    /// Propose a row, and report to `Lifecycle::registered`.
    Register(
        ConnectionId,
        NewRegistration,
        Placement,
        Option<InstanceRequest>,
    ),
    /// Remove a row, or leave it awaited.
    Unregister(Name, RegistrationId, Option<Hold>),
    MarkDraining(Name, RegistrationId),
    /// Pass its traffic to the other instances, or take that back.
    SetAside(Name, RegistrationId, bool),
    SetHold(Name, RegistrationId, Duration),
    CancelSuccession(Name, RegistrationId),
    /// Bring the table up to date, and report to `Lifecycle::confirmed`.
    Confirm(ConnectionId),
    /// Remove an absent instance, and report to `Lifecycle::confirmed`.
    Dismiss(ConnectionId, Name, ConnectionKey),
    /// Probe the nodes of these rows, and report to `Lifecycle::probed`.
    Probe(ConnectionId, Vec<Registration>),
    /// Call `Lifecycle::found_replacement` if one of these nodes has a responsive instance within
    /// `QUERY_TIMEOUT`.
    FindReplacement(Name, PingStanding, BTreeMap<NodeId, DomainKey>),
    /// Respond to the handshake.
    Admit(ConnectionId, Outcome),
    /// The table shows the end of the connection, or will not in time. Its client may reconnect.
    Departed(ConnectionId),
    /// Tell the remaining instances which requests this one has left open (contract B2).
    ReportOpenRequests(Arc<LocalInstance>),
    /// Bounce the requests that a drained instance has not responded to (contract B5).
    FailRequests(Arc<LocalInstance>),
}

/// The result of probing the node of a listed connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeHealth {
    Alive,
    /// Its peer port refuses connections.
    Dead,
    /// It does not respond, or is ending its connections.
    Unavailable,
}

/// What an entry waits for.
pub(super) enum Wait {
    /// An event that names it.
    Event,
    /// Also a change of the rows of its domain, or of the nodes.
    Rows,
    /// Also any change of the table, or this time.
    Table(Option<Instant>),
    /// Nothing: it can be forgotten.
    Done,
}

pub(super) fn earliest(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    one.into_iter().chain(other).min()
}

/// Rounds up, so that a hold never ends before the lease that it covers.
pub(crate) fn millis(hold: Duration) -> u32 {
    u32::try_from(hold.as_micros().div_ceil(1000)).unwrap_or(u32::MAX)
}
