use std::sync::Arc;

use crate::outbox::{Delivery, Outbox};
pub use crate::wire::RouteSession;

/// Takes stanzas to where they belong. Implemented by the node.
pub trait Router: Send + Sync + 'static {
    /// Routing state of one connection.
    type Session: RouteSession;

    /// Starts routing for an authenticated connection. Error replies to it go into `outbox`.
    fn session(&self, outbox: Arc<Outbox>) -> Self::Session;

    /// Answers for what an outbox still held when its connection ended (contract D1, D3): every
    /// stanza in `deliveries` was accepted and has not been written to the component. What came from
    /// another node has its receipt still.
    fn undelivered(&self, deliveries: Vec<Delivery>);

    /// Like [`Self::undelivered`], with the outbox that held the stanzas. The listener calls only this method.
    fn undelivered_from(&self, _outbox: &Outbox, deliveries: Vec<Delivery>) {
        self.undelivered(deliveries);
    }

    /// Bounces stanzas that were written, but that the peer had not acknowledged when the connection ended
    /// (contract D1). They may have arrived and must not be resent. They have no receipt. The default drops them.
    fn unacknowledged(&self, _delivery: Delivery) {}
}
