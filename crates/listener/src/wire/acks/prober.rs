//! Acknowledgements by probes, which show that the peer has handled stanzas. They follow those of
//! TCP or XEP-0198.

use std::sync::Arc;
use std::task::{Context, Waker};

use crate::outbox::{Delivery, DeliverySink, Ledger, Outbox, Unconfirmed};

/// Adds probes to a writer's output.
pub(crate) trait Prober: Send + Sync {
    /// Where stanzas wait for a probe once TCP has acknowledged them.
    fn unconfirmed(&self) -> Arc<Unconfirmed>;

    /// Whether the writer must take nothing from `outbox` until `waker` is woken.
    fn is_paused(&self, outbox: &Outbox, waker: &Waker) -> bool;

    /// Queues `delivery`, and may put probes between its stanzas. `lengths` are theirs, or empty if
    /// they are not known.
    fn queue(&mut self, delivery: Delivery, _lengths: &[u32], ledger: &mut Ledger) {
        ledger.push(delivery);
    }

    /// Queues a probe if one is due. No part of the queue in `ledger` may be written yet.
    fn poll_probe(&mut self, cx: &mut Context<'_>, ledger: &mut Ledger);
}

/// Passes deliveries to a ledger through a prober.
pub(crate) struct Probed<'a>(pub(crate) &'a mut dyn Prober, pub(crate) &'a mut Ledger);

impl DeliverySink for Probed<'_> {
    fn has_room(&self) -> bool {
        self.1.has_room()
    }

    fn push(&mut self, delivery: Delivery) {
        self.push_measured(delivery, &[]);
    }

    fn push_measured(&mut self, delivery: Delivery, lengths: &[u32]) {
        self.0.queue(delivery, lengths, self.1);
    }
}
