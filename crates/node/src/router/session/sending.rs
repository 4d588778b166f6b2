//! Sends a run by its cached route, and retries or queues what the receiver refuses.

use std::sync::Arc;

use switchyard_listener::flow::TrafficPattern;
use switchyard_listener::{Delivery, OutboxShare, RouteSession, Timestamp};

use super::RouterSession;
use super::backpressure::{BackpressureAction, RefusedBatch, wait_for_sink};
use super::coalescing::SHORT_RUN;
use super::read::RoutedRun;
use crate::router::batch::RouteBatch;
use crate::router::dispatcher::SendRefusal;
use crate::router::egress::Blocked;
use crate::router::pending::{QueueKey, QueueKind};
use crate::router::route::Route;
use crate::stanzas::FramedDelivery;
use crate::undeliverable::Undeliverable;

/// In a sender's traffic pattern, all domains behind uplinks are one receiver.
const UPLINK: usize = usize::MAX;

impl RouterSession {
    /// Adds `run` to the sender's traffic pattern, which decides whether a full receiver blocks it.
    pub(super) fn note_traffic(&mut self, run: &RoutedRun<'_>, now: Timestamp) {
        if let Route::Send(_) | Route::Queue(_) = self.cache.entries[run.slot].route {
            let receiver = if run.is_for_uplink { UPLINK } else { run.slot };
            self.traffic.note(receiver, run.range.len(), now);
            let first = &run.stanzas[0].span;
            self.traffic.last_stanza = (first.end - first.start) as usize;
        }
    }

    /// Sends `run` without a copy.
    pub(super) async fn send_run(&mut self, run: &RoutedRun<'_>, target: usize) {
        // A long run must not overtake the short ones that are being coalesced.
        if run.range.len() >= SHORT_RUN {
            self.flush().await;
        }
        let delivery = FramedDelivery::new(self.delivery_of(run), run.stanzas.to_vec());
        if let Err((delivery, refusal)) = self.try_send(run.slot, target, delivery) {
            Box::pin(self.retry_or_queue(run.slot, delivery, refusal)).await;
        }
    }

    /// Leaves a run without a known target to the queue's worker.
    pub(super) async fn queue_run(&mut self, run: &RoutedRun<'_>) {
        self.flush().await;
        let delivery = self.delivery_of(run);
        self.retry_or_queue(run.slot, delivery, SendRefusal::Stale)
            .await;
    }

    fn delivery_of(&mut self, run: &RoutedRun<'_>) -> Delivery {
        let bytes = run.buffer.slice(run.range.clone());
        self.delivery(bytes, run.stanzas.len() as u32)
    }

    /// Sends `delivery` by the cached route of `slot`, if that is still valid.
    pub(super) fn try_send(
        &mut self,
        slot: usize,
        target: usize,
        delivery: FramedDelivery,
    ) -> Result<(), (Delivery, SendRefusal)> {
        let (dispatcher, entry) = (&self.context.dispatcher, &mut self.cache.entries[slot]);
        match &entry.route {
            Route::Send(targets) if entry.generation == dispatcher.generation() => {
                dispatcher.send(targets, target, entry.generation, &entry.envelope, delivery)?;
                entry.is_stalled = false;
                Ok(())
            }
            Route::Bounce(why) => {
                dispatcher.bounce_framed(&delivery, *why);
                Ok(())
            }
            _ => Err((delivery.into_delivery(), SendRefusal::Stale)),
        }
    }

    pub(super) fn traffic_pattern(&self, slot: usize) -> TrafficPattern {
        let is_uplink = self.cache.entries[slot].route.uplink().is_some();
        let sender_limit = self.context.dispatcher.pending.limits.sender;
        (self.traffic).traffic(if is_uplink { UPLINK } else { slot }, sender_limit)
    }

    /// Handles a delivery that [`Self::try_send`] refused. A sender with one receiver is blocked
    /// before it queues.
    pub(super) async fn retry_or_queue(
        &mut self,
        slot: usize,
        delivery: Delivery,
        mut refusal: SendRefusal,
    ) {
        let (context, entry) = (Arc::clone(&self.context), &self.cache.entries[slot]);
        let (dispatcher, is_uplink) = (&context.dispatcher, entry.route.uplink().is_some());
        let traffic = self.traffic_pattern(slot);
        let mut batch = RouteBatch {
            delivery,
            envelope: entry.envelope.clone(),
        };
        batch.envelope.ticket = self.ticket;
        // The reader counts its own buffer, and this the session's copies.
        let mut copies = OutboxShare::new(Arc::clone(&dispatcher.pending.outboxes));
        let is_copy = batch.delivery.bytes.is_unique();
        copies.set(self.buffered.max(if is_copy { batch.len() } else { 0 }));
        while let SendRefusal::Blocked(Blocked::Full(sink)) = &refusal {
            let refused = RefusedBatch {
                sink,
                batch: &batch,
                is_stalled: self.cache.entries[slot].is_stalled,
            };
            match wait_for_sink(&context, &self.sender, refused, traffic).await {
                BackpressureAction::Retry => {}
                BackpressureAction::Queue => break,
                BackpressureAction::Bounce => {
                    self.cache.entries[slot].is_stalled = true;
                    return dispatcher.bounce(&batch.delivery, Undeliverable::Overloaded);
                }
            }
            // Other domains' queues have come and gone meanwhile. They do not change the route to a
            // sole instance.
            let (entry, now) = (&mut self.cache.entries[slot], dispatcher.generation());
            if !is_uplink
                && entry.generation.routes == now.routes
                && !dispatcher.pending.has_backlog(&entry.envelope.to)
            {
                entry.generation = now;
            }
            (batch.delivery, refusal) = match self.try_send(slot, 0, batch.delivery.into()) {
                Ok(()) => return,
                Err(refused) => refused,
            };
        }
        self.cache.entries[slot].is_stalled = false;
        let batches = if is_uplink {
            dispatcher.recover(batch.delivery).collect()
        } else {
            vec![batch]
        };
        let kind = match refusal {
            SendRefusal::Slow(slow) => QueueKind::Instance(slow),
            _ => QueueKind::Domain,
        };
        let route = &self.cache.entries[slot].route;
        let is_stale = matches!((&refusal, route), (SendRefusal::Stale, Route::Send(_)));
        for batch in batches {
            let unsent = if is_stale {
                dispatcher.try_route(batch)
            } else {
                Some(batch)
            };
            if let Some(batch) = unsent {
                if let Some(outstanding) = &mut self.outstanding {
                    outstanding.is_queueing = true;
                }
                let key = QueueKey {
                    domain: batch.envelope.to.clone(),
                    kind,
                };
                self.backpressure
                    .enqueue(&context, &self.sender, key, batch, traffic)
                    .await;
            }
        }
    }
}
