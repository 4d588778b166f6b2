//! The interface through which the listener registers components and supervises their commands.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::check::ConnectorReport;
use super::resumption::{Admission, Arrival, Suspension};
use crate::meter::PingStanding;
use crate::outbox::Outbox;
use crate::settings::{Balance, ConflictBehaviour, ConflictScope};
use crate::xmpp::Component;

/// Registers component names. Implemented by the node.
pub trait Registrar: Send + Sync + 'static {
    /// Registers the name, possibly for an earlier instance. When this admits it, the registration is
    /// committed in the cluster and stanzas may already be in the outbox.
    ///
    /// # Errors
    ///
    /// When the name is taken, the instance cannot be resumed, or the cluster is unavailable.
    ///
    /// ### To ensure correctness
    ///
    /// - Of two requests for one name on one node exactly one succeeds (contract R3), unless the
    ///   later one may kick the earlier or share the name.
    /// - If the future is dropped before it is ready, the caller calls [`Self::unregister`].
    fn admit(
        &self,
        request: RegisterRequest,
        arrival: Arrival,
    ) -> impl Future<Output = Result<Admission, RegisterError>> + Send;

    /// Waits while [`Self::admit`] would refuse the component for a reason that may soon end. The
    /// registrar limits that time, which does not count towards `state_timeout`.
    fn until_admissible(
        &self,
        _component: &Component,
        _arrival: &Arrival,
    ) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Waits while [`Self::admit`] is busy with earlier logins. That time does not count towards
    /// `state_timeout` either.
    fn until_turn(
        &self,
        _arrival: &Arrival,
    ) -> impl Future<Output = Result<(), RegisterError>> + Send {
        std::future::ready(Ok(()))
    }

    /// Like [`Self::unregister`], but the instance may keep its role. The client is told to
    /// reconnect only afterwards.
    fn suspend(
        &self,
        component: &Component,
        connection: ConnectionId,
        why: Suspension,
    ) -> impl Future<Output = ()> + Send;

    /// For an admitted connection with [`Arrival::runs_command`]. With `None`, its client never
    /// starts the command.
    fn supervise(
        &self,
        _component: &Component,
        _connection: ConnectionId,
    ) -> Option<Arc<dyn Supervision>> {
        None
    }

    /// Whether this node is cut off from its cluster, so that resumable clients should try others.
    fn is_isolated(&self) -> bool {
        false
    }

    /// Whether a login would wait for a quorum, or be refused without one.
    fn lacks_quorum(&self) -> bool {
        false
    }

    /// Ready when the listeners know what the other nodes declare (contract L6).
    fn update_declarations(&self) -> impl Future<Output = Result<(), RegisterError>> + Send {
        std::future::ready(Ok(()))
    }

    /// Takes what a connector has said in a check.
    fn note_report(&self, _report: ConnectorReport) {}

    /// Identifies this node's cluster to an uplink (contract U10). `None` until it has joined one.
    fn cluster_id(&self) -> Option<u64> {
        Some(0)
    }

    /// Removes the registration of `connection`, if it still holds one (contract R5). After this
    /// returns, this node pushes no more stanzas to its outbox.
    fn unregister(
        &self,
        component: &Component,
        connection: ConnectionId,
    ) -> impl Future<Output = ()> + Send;

    /// Whether the table lists more than one instance of `component`. This asks no other node.
    fn has_several_instances(&self, _component: &Component) -> bool {
        false
    }

    /// Waits until [`Self::has_several_instances`] has become `wanted`.
    fn until_several_instances(
        &self,
        _component: &Component,
        _wanted: bool,
    ) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Whether the cluster has another instance of `component` with at least this standing (contract
    /// B6). If so, a connection whose host stops acknowledging need not wait for `write_timeout` (S11).
    fn has_instance_with(&self, _component: &Component, _standing: PingStanding) -> bool {
        false
    }

    /// Whether the instance of `connection` gets new traffic.
    fn takes_traffic(&self, _component: &Component, _connection: ConnectionId) -> bool {
        true
    }
}

/// An authenticated component's request to register its name.
#[derive(Debug, Clone)]
pub struct RegisterRequest {
    /// The requested name.
    pub component: Component,
    /// The requesting connection.
    pub connection: ConnectionId,
    /// The listener's policy for a name that is taken.
    pub conflict: ConflictBehaviour,
    /// The scope in which two registrations conflict.
    pub scope: ConflictScope,
    /// The listener's balance policy.
    pub balance: Option<Balance>,
    /// How long stanzas wait for the component after its connection has ended (contract P2).
    pub hold: Duration,
    /// When the registration times out (contract S7).
    pub deadline: Instant,
    /// The queue of stanzas for the component. Closing it ends the connection.
    pub outbox: Arc<Outbox>,
}

/// Why a name was not registered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegisterError {
    /// The name is taken; the text says by what. Sent as the stream error `conflict`.
    #[error("{0}")]
    Conflict(String),
    /// The cluster did not respond. Sent as the stream error `resource-constraint` (contract R6).
    #[error("{0}")]
    Unavailable(String),
}

/// Identifies a connection. Unique across all listeners of a process.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

impl fmt::Debug for ConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "C{}", self.0)
    }
}

impl fmt::Display for ConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Whether a client may run its component (`docs/internals/resumption.md`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permit {
    /// It must not start. An earlier lease remains valid.
    Denied,
    /// It may run for as long as the instance exists.
    Unlimited,
    /// No other instance gets a permit within this time, unless the client releases its instance.
    Lease(Duration),
}

/// The node's side of one connection whose client runs a command.
pub trait Supervision: Send + Sync {
    /// The current permit, which the node must honour. `is_moving` is set while the client is being
    /// sent to another node.
    fn permit(&self, is_moving: bool) -> Permit;

    /// Ready when [`Self::permit`] is not [`Permit::Denied`].
    fn permitted(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>>;

    /// Drains the instance, and closes its connection within `limit`.
    fn drain(&self, limit: Duration);

    /// Takes the client's report of whether its command runs without a connection.
    fn note_command(&self, is_starting: bool);
}
