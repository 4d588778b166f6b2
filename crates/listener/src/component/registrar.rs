//! What a node tells a client that runs its component only while the instance takes traffic.
//!
//! `docs/reference/resumption.md` describes the protocol.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::resumption::{Admission, Arrival, Resumption, Suspension};
use crate::outbox::Outbox;
use crate::settings::{Balance, ConflictBehaviour, ConflictScope};
use crate::xmpp::Component;

/// Registers names of components. Implemented by the node.
pub trait Registrar: Send + Sync + 'static {
    /// Registers the name. When this returns `Ok`, the registration is committed in the cluster
    /// and stanzas may already be in the outbox.
    ///
    /// # Errors
    ///
    /// When the name is taken or the cluster cannot answer.
    ///
    /// ### To ensure correctness
    ///
    /// - Of two requests for one name on one node exactly one succeeds (contract R3), unless the
    ///   later one may kick the earlier or share the name.
    /// - If the future is dropped before it is ready, the caller calls [`Self::unregister`].
    fn register(
        &self,
        request: RegisterRequest,
    ) -> impl Future<Output = Result<(), RegisterError>> + Send;

    /// Like [`Self::register`], but the connection may continue an earlier instance. The listener calls only this
    /// method. The default supports no resumption.
    ///
    /// # Errors
    ///
    /// Also [`RegisterError::Conflict`] if the instance cannot be resumed on any node.
    fn admit(
        &self,
        request: RegisterRequest,
        arrival: Arrival,
    ) -> impl Future<Output = Result<Admission, RegisterError>> + Send {
        async move {
            if let Some(Resumption::Resume(_) | Resumption::Release(_)) = arrival.resumption {
                let text = "this server does not resume instances";
                return Err(RegisterError::Conflict(text.to_owned()));
            }
            self.register(request).await.map(|()| Admission::Plain)
        }
    }

    /// Like [`Self::unregister`], but the instance may keep its role. The client is told to reconnect only afterwards.
    fn suspend(
        &self,
        component: &Component,
        connection: ConnectionId,
        _why: Suspension,
    ) -> impl Future<Output = ()> + Send {
        self.unregister(component, connection)
    }

    /// For an admitted connection with [`Arrival::runs_command`]. With `None`, its client never starts the command.
    fn supervise(
        &self,
        _component: &Component,
        _connection: ConnectionId,
    ) -> Option<Arc<dyn Supervision>> {
        None
    }

    /// Whether this node has lost its quorum, so that resumable clients should try other nodes.
    fn is_isolated(&self) -> bool {
        false
    }

    /// Gives up what `connection` registered, if it still holds it (contract R5). Returns when no
    /// further stanza will be pushed to its outbox from this node.
    fn unregister(
        &self,
        component: &Component,
        connection: ConnectionId,
    ) -> impl Future<Output = ()> + Send;

    /// Whether the cluster has more than one instance of `component`. If so, a connection whose host stops
    /// acknowledging ends without waiting for `write_timeout` (contract S11).
    fn has_other_instance(&self, _component: &Component) -> bool {
        false
    }
}

/// One authenticated component that asks for its name.
#[derive(Debug, Clone)]
pub struct RegisterRequest {
    /// The name asked for.
    pub component: Component,
    /// The connection that asks.
    pub connection: ConnectionId,
    /// What its listener does about conflicts.
    pub conflict: ConflictBehaviour,
    /// Where its listener has conflicts.
    pub scope: ConflictScope,
    /// See [`ListenerConfig::share`](crate::ListenerConfig::share).
    pub share: bool,
    /// Its listener's policy for several instances.
    pub balance: Balance,
    /// How long its senders wait for its return once the connection has ended (contract P2).
    pub hold: Duration,
    /// When it is given up, unless it is registered by then (contract S7).
    pub deadline: Instant,
    /// Where stanzas for it go; closing it ends the connection.
    pub outbox: Arc<Outbox>,
}

/// Why a name was not registered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegisterError {
    /// The name is taken → stream error `conflict`. The text says by what.
    #[error("{0}")]
    Conflict(String),
    /// No answer from the cluster → stream error `resource-constraint` (contract R6).
    #[error("{0}")]
    Unavailable(String),
}

/// The number of a connection, unique in the life of a process, on all its listeners.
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

/// Whether a client may run its component.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Permit {
    /// It must not start. An earlier lease remains valid.
    Denied,
    /// For as long as the instance lasts.
    Unlimited,
    /// No other instance gets a permit within this time, unless the client releases its instance.
    Lease(Duration),
}

/// The node's side of one connection whose client runs a command.
pub trait Supervision: Send + Sync {
    /// The present permit. The node must honour it. `is_moving` says that the client is being sent to another node.
    fn permit(&self, is_moving: bool) -> Permit;

    /// Ready when [`Self::permit`] is not [`Permit::Denied`].
    fn permitted(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>>;

    /// Drains the instance, and closes its connection within `limit`.
    fn drain(&self, limit: Duration);
}
