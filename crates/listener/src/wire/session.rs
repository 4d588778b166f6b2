use std::sync::Weak;

use crate::outbox::{Delivery, Sender};
use crate::xmpp::StanzaBatch;

/// Routing state of one connection, such as the last few destinations.
pub trait RouteSession: Send + 'static {
    /// Routes `batch`. Every stanza of it has been handed on or answered when the future is ready;
    /// the time it takes is back-pressure, during which the connection is not read.
    ///
    /// ### To ensure correctness
    ///
    /// Dropping the future half-way would lose the stanzas not yet handed on: the caller must run
    /// it to its end.
    fn route(&mut self, batch: StanzaBatch<'_>) -> impl Future<Output = ()> + Send;

    /// Like [`Self::route`], but the session may buffer stanzas to coalesce them with later ones. The caller must call
    /// [`Self::flush`] before it waits for anything or stops.
    fn feed(&mut self, batch: StanzaBatch<'_>) -> impl Future<Output = ()> + Send {
        self.route(batch)
    }

    /// Whether [`Self::flush`] has anything to do.
    fn is_buffering(&self) -> bool {
        false
    }

    /// Routes the stanzas that [`Self::feed`] buffered.
    fn flush(&mut self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Marks the stanzas routed since the previous call. The result has no strong references left once each of them has
    /// been delivered or bounced. Call [`Self::flush`] first.
    fn checkpoint(&mut self) -> Weak<Sender> {
        Weak::new()
    }

    /// Bounces stanzas that the client's previous node may or may not have delivered.
    fn bounce_uncertain(&mut self, _batch: StanzaBatch<'_>) {}

    /// Prepares the client's move to another node: takes back, in order, its stanzas that still wait for their
    /// receivers, and waits briefly until later stanzas cannot overtake the rest. Call [`Self::flush`] first.
    fn recall(&mut self) -> impl Future<Output = Vec<Delivery>> + Send {
        async { Vec::new() }
    }

    /// Ready when all that was routed has its outcome, if the component could not hear of it any more after the
    /// end of this connection. Else none: it hears the rest wherever it connects again.
    fn until_answered(&self) -> Option<impl Future<Output = ()> + Send>;
}
