//! What a node tells a client that runs its component only while the instance takes traffic.
//!
//! `docs/reference/resumption.md` describes the protocol.

use std::pin::Pin;
use std::time::Duration;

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
