//! Acknowledgements by probes, which show that the peer has handled stanzas. They follow those of
//! TCP or XEP-0198.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Waker};

use tokio::time::{Instant, Sleep, sleep_until};

use crate::outbox::{Delivery, DeliverySink, Ledger, Outbox, Unconfirmed};

/// The side of a connection's pings or probes that its writer calls.
pub(crate) trait PingSource: Send + Sync + 'static {
    /// Where stanzas wait for a probe once TCP has acknowledged them.
    fn unconfirmed(&self) -> Arc<Unconfirmed>;

    /// Whether the writer must take nothing from `outbox` until `waker` is woken.
    fn is_paused(&self, outbox: &Outbox, waker: &Waker) -> bool;

    /// Queues `delivery`, and may put probes between its stanzas. `lengths` are theirs, or empty if
    /// they are not known.
    fn queue(&self, delivery: Delivery, _lengths: &[u32], ledger: &mut Ledger) {
        ledger.push(delivery);
    }

    /// Queues a probe if one is due. Otherwise returns when one will be, if that is known.
    fn ping(&self, ledger: &mut Ledger, now: Instant) -> Option<Instant>;

    fn prober(self: &Arc<Self>) -> Prober
    where
        Self: Sized,
    {
        Prober {
            source: Arc::<Self>::clone(self),
            timer: Box::pin(sleep_until(Instant::now())),
        }
    }
}

/// Adds probes to a writer's output, and wakes the writer when one is due.
pub(crate) struct Prober {
    pub(crate) source: Arc<dyn PingSource>,
    timer: Pin<Box<Sleep>>,
}

impl Prober {
    /// Queues a probe if one is due. No part of the queue in `ledger` may be written yet.
    pub(crate) fn poll_probe(&mut self, cx: &mut Context<'_>, ledger: &mut Ledger) {
        // With unwritten output, the writer calls again after it has written that.
        if let Some(at) = self.source.ping(ledger, Instant::now())
            && ledger.is_written()
        {
            if self.timer.deadline() != at {
                self.timer.as_mut().reset(at);
            }
            if self.timer.as_mut().poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
        }
    }
}

/// Passes deliveries to a ledger through a prober.
pub(crate) struct Probed<'a>(pub(crate) &'a dyn PingSource, pub(crate) &'a mut Ledger);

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
