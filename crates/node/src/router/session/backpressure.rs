//! Decides whether a sender waits, queues or gets a bounce when its receiver is full (contract D4).

use std::time::Duration;

use switchyard_listener::{Domain, Holdup, Sender};
use tokio::time::{Instant, timeout};

use super::context::Context;
use crate::router::batch::Batch;
use crate::router::pending::{QueueKey, QueueKind};
use crate::router::route::Sink;
use crate::router::undeliverable::Undeliverable;

/// A receiver that reads nothing for this long no longer blocks a sender. Socket buffers make slow reading show in
/// steps of a megabyte or more.
const STALL: Duration = Duration::from_secs(3);
/// A sender whose share is used up by other receivers waits this long for a fresh queue to drain.
const GRACE: Duration = Duration::from_secs(1);
/// Each grace period that ends in a bounce adds `GRACE_COST` of debt. Above `MAX_DEBT` the sender no longer waits.
const GRACE_COST: Duration = Duration::from_secs(10);
const MAX_DEBT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Backpressure {
    /// The sender timed out on this domain's queue, which has had no room since.
    timed_out: Option<Domain>,
    debt_until: Option<Instant>,
}

/// Blocks the sender until `sink` has room. False if the receiver stalls or the node stops.
pub(super) async fn wait_for_sink(
    context: &Context,
    sender: &Sender,
    sink: &Sink,
    batch: &Batch,
) -> bool {
    let _blocked = sender
        .meter
        .hold_up(Holdup::Receiver(batch.envelope.to.clone()));
    while !context.is_stopping() {
        let progress = sink.progress();
        if timeout(STALL, sink.wait_for_room(batch.len()))
            .await
            .is_ok()
        {
            return true;
        }
        if sink.progress() == progress {
            break;
        }
    }
    false
}

impl Backpressure {
    /// Queues `batch` or bounces it. A sender that `is_exclusive` to this receiver waits while the receiver reads.
    pub(super) async fn enqueue(
        &mut self,
        context: &Context,
        sender: &Sender,
        mut key: QueueKey,
        mut batch: Batch,
        is_exclusive: bool,
    ) {
        let (dispatcher, pending) = (&context.dispatcher, &context.dispatcher.pending);
        while let Some(refused) = dispatcher.enqueue(&key, batch) {
            batch = refused;
            let limit = if is_exclusive {
                Some(context.timeout())
            } else {
                self.grace(pending.crowded_out_for(&key, &batch))
            };
            let Some(limit) = limit.filter(|_| self.timed_out.as_ref() != Some(&key.domain)) else {
                return dispatcher.bounce(&batch.delivery, Undeliverable::Overloaded);
            };
            let _blocked = sender.meter.hold_up(Holdup::Receiver(key.domain.clone()));
            let progress = pending.progress(&key);
            if timeout(limit, pending.wait_for_room(&key, &batch))
                .await
                .is_ok()
            {
                // Another instance may have this conversation by now.
                key.kind = QueueKind::Domain;
            } else if !is_exclusive {
                self.debt_until = self
                    .debt_until
                    .max(Some(Instant::now()))
                    .map(|it| it + GRACE_COST);
                self.timed_out = Some(key.domain.clone());
            } else if progress == pending.progress(&key) {
                self.timed_out = Some(key.domain.clone());
            }
        }
        self.timed_out.take_if(|it| *it == key.domain);
    }

    /// The rest of the grace period for a queue of this `age`.
    fn grace(&self, age: Option<Duration>) -> Option<Duration> {
        GRACE.checked_sub(age?).filter(|_| {
            self.debt_until
                .is_none_or(|it| it < Instant::now() + MAX_DEBT)
        })
    }
}
