//! The interface through which received batches reach the router.

use std::future::Future;
use std::pin::Pin;

use switchyard_listener::Delivery;
use switchyard_registry::{Incarnation, NodeId};

use crate::peer::Destination;

/// Hands stanzas that came over a link to the components of this node.
///
/// ### To ensure correctness
///
/// - After `Accepted` and `Congested`, the delivery's receipt must report its outcome. Until then
///   the sender keeps the stanzas (contract D1).
/// - After any other outcome, no part of the delivery may reach the component, and it must have
///   been refused with [`Delivery::refuse`]. The sender bounces it.
pub(crate) trait LocalDelivery: Send + Sync + 'static {
    /// Puts `delivery` into the outbox of the local component that holds `to`. Called in stanza
    /// order; must not block.
    fn deliver(&self, from: NodeId, to: &Destination, delivery: Delivery) -> DeliveryOutcome;

    /// Whether this node is in `incarnation` and cannot have been declared dead. Otherwise peers
    /// may have bounced what they sent to it. Called before every write, so it must be cheap.
    fn is_alive(&self, incarnation: Incarnation) -> bool;

    /// Whether this node is stopping after most others have left, so that its lease runs out.
    fn is_last_to_stop(&self) -> bool {
        false
    }

    /// Completes when the outbox of `to` has room again, or no component holds `to`. Called once
    /// after [`DeliveryOutcome::Congested`].
    fn until_uncongested(&self, to: &Destination) -> Pin<Box<dyn Future<Output = ()> + Send>>;
}

/// The result of a delivery on the receiving node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeliveryOutcome {
    /// It is in the component's outbox.
    Accepted,
    /// It is in the component's outbox, which is above its soft limit: senders should pause.
    Congested,
    /// The access rules of the component's listener forbid it (contract L2).
    Denied,
    /// The component's listener is `strict` and filters it (contract G2).
    Filtered,
    /// No component of this node holds the destination.
    NotHere,
    /// The component's outbox is at its hard limit.
    Overloaded,
}
