//! Makes a sender wait, queue or get a bounce when its receiver is full (flow rule 16).

use std::time::Duration;

use switchyard_listener::flow::{Ceiling, OnFull, STALL_TIMEOUT, TrafficPattern};
use switchyard_listener::{BlockReason, Domain, Sender, Timestamp};
use tokio::time::timeout;

use super::cache::CacheEntry;
use super::context::SessionContext;
use crate::router::batch::RouteBatch;
use crate::router::pending::{QueueKey, QueueKind};
use crate::router::route::RouteSink;
use crate::undeliverable::Undeliverable;

#[derive(Default)]
pub(super) struct Backpressure {
    /// The sender timed out on this domain's queue, which has had no room since.
    timed_out: Option<Domain>,
}

/// What to do with a batch that a full sink has refused.
pub(super) enum BackpressureAction {
    Retry,
    Queue,
    Bounce,
}

/// A batch that a full sink has refused.
pub(super) struct RefusedBatch<'a> {
    pub(super) sink: &'a RouteSink,
    pub(super) batch: &'a RouteBatch,
    /// The sender timed out on this sink, which has taken nothing from it since.
    pub(super) is_stalled: bool,
}

/// Waits until `sink` has room for `bytes`. False if the receiver reads nothing for `limit`, or the
/// node stops.
async fn wait_while_read(
    context: &SessionContext,
    sink: &RouteSink,
    bytes: usize,
    limit: Duration,
) -> bool {
    let mut quiet = Duration::ZERO;
    while quiet < limit && !context.is_stopping() {
        let (progress, step) = (sink.progress(), STALL_TIMEOUT.min(limit - quiet));
        let room = sink.wait_for_room(bytes);
        if timeout(step, room).await.is_ok() {
            return true;
        }
        quiet = match sink.progress() == progress {
            true => quiet + step,
            false => Duration::ZERO,
        };
    }
    false
}

/// Blocks a sender that has only the receiver of `entry`, before it reads a long stanza that would
/// block it. `stanza` is the expected size. False if the receiver has stalled.
pub(super) async fn wait_before_reading(
    context: &SessionContext,
    sender: &Sender,
    entry: &CacheEntry,
    traffic: TrafficPattern,
    stanza: usize,
) -> bool {
    let (dispatcher, to) = (&context.dispatcher, &entry.envelope.to);
    let would_block = traffic.blocks(dispatcher.pending.is_above(Ceiling::Low(stanza)));
    let is_current = entry.generation.routes == dispatcher.generation().routes
        && !dispatcher.pending.has_backlog(to);
    let Some(sink) = entry
        .route
        .sole_sink()
        .filter(|_| would_block && is_current)
    else {
        return true;
    };
    let _blocked = sender.meter.mark_blocked(BlockReason::Receiver(to.clone()));
    wait_while_read(context, sink, 0, STALL_TIMEOUT + context.timeout()).await
}

/// Blocks a sender that has only this receiver.
pub(super) async fn wait_for_sink(
    context: &SessionContext,
    sender: &Sender,
    refused: RefusedBatch<'_>,
    traffic: TrafficPattern,
) -> BackpressureAction {
    let is_above_ceiling = || {
        let ceiling = ceiling(context, traffic, refused.batch);
        context.dispatcher.pending.is_above(ceiling)
    };
    match traffic.on_full(is_above_ceiling(), refused.is_stalled) {
        OnFull::Queue => return BackpressureAction::Queue,
        OnFull::Bounce => return BackpressureAction::Bounce,
        OnFull::Block => {}
    }
    let to = refused.batch.envelope.to.clone();
    let _blocked = sender.meter.mark_blocked(BlockReason::Receiver(to));
    for limit in [STALL_TIMEOUT, context.timeout()] {
        if wait_while_read(context, refused.sink, refused.batch.len(), limit).await {
            return BackpressureAction::Retry;
        }
        if !is_above_ceiling() {
            return BackpressureAction::Queue;
        }
    }
    BackpressureAction::Bounce
}

impl Backpressure {
    /// Queues `batch` or bounces it. A sender that has only this receiver waits while the receiver
    /// reads.
    pub(super) async fn enqueue(
        &mut self,
        context: &SessionContext,
        sender: &Sender,
        mut key: QueueKey,
        mut batch: RouteBatch,
        traffic: TrafficPattern,
    ) {
        let (dispatcher, pending) = (&context.dispatcher, &context.dispatcher.pending);
        let ceiling = ceiling(context, traffic, &batch);
        while let Some(refused) = dispatcher.enqueue(&key, batch, ceiling) {
            batch = refused;
            if !traffic.blocks(pending.is_above(ceiling))
                || self.timed_out.as_ref() == Some(&key.domain)
            {
                return dispatcher.bounce(&batch.delivery, Undeliverable::Overloaded);
            }
            let _blocked = sender
                .meter
                .mark_blocked(BlockReason::Receiver(key.domain.clone()));
            let progress = pending.progress(&key);
            if timeout(
                context.timeout(),
                pending.wait_for_room(&key, &batch, ceiling),
            )
            .await
            .is_ok()
            {
                // Another instance may have this conversation by now.
                key.kind = QueueKind::Domain;
            } else if progress == pending.progress(&key) {
                self.timed_out = Some(key.domain.clone());
            }
        }
        self.timed_out.take_if(|domain| *domain == key.domain);
    }
}

/// The senders of a stopping node may use the whole budget of the pending queues.
fn ceiling(context: &SessionContext, traffic: TrafficPattern, batch: &RouteBatch) -> Ceiling {
    match context.is_stopping() {
        true => Ceiling::None,
        false => traffic.ceiling(batch.len() / batch.delivery.count.max(1) as usize),
    }
}

/// Tracks whether blocking a connection would delay stanzas for other receivers (contract D4).
#[derive(Debug, Default)]
pub(super) struct TrafficTracker {
    receiver: Option<usize>,
    /// Bytes sent to `receiver` since `switched_at`.
    bytes: usize,
    switched_at: Option<Timestamp>,
    /// The size of the latest stanza.
    pub(super) last_stanza: usize,
    /// Input that the connection does not read soon is lost.
    pub(super) is_closing: bool,
}

impl TrafficTracker {
    pub(super) fn note(&mut self, receiver: usize, bytes: usize, now: Timestamp) {
        if self
            .receiver
            .replace(receiver)
            .is_some_and(|former| former != receiver)
        {
            (self.bytes, self.switched_at) = (0, Some(now));
        }
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// Whether the connection writes only to `receiver`.
    pub(super) fn traffic(&self, receiver: usize, sender_limit: usize) -> TrafficPattern {
        if self.receiver != Some(receiver) || self.is_closing {
            return TrafficPattern::Mixed;
        }
        let since_switch = self.switched_at.map(Timestamp::elapsed);
        TrafficPattern::of(self.bytes, since_switch, sender_limit)
    }
}
