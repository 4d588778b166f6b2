//! Decides whether a sender waits, queues or gets a bounce when its receiver is full (contract D4).

use std::time::Duration;

use switchyard_listener::{BlockReason, Domain, Sender, Timestamp};
use tokio::time::{Instant, timeout, timeout_at};

use super::cache::CacheEntry;
use super::context::SessionContext;
use crate::router::batch::RouteBatch;
use crate::router::pending::{Ceiling, QueueKey, QueueKind};
use crate::router::route::RouteSink;
use crate::undeliverable::Undeliverable;

/// A receiver that reads nothing for this long no longer blocks a sender. Socket buffers make slow
/// reading show in steps of a megabyte or more.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// A sender whose share is used up by other receivers waits this long for a fresh queue to drain.
const GRACE: Duration = Duration::from_secs(1);
/// Each long grace period adds `GRACE_COST` of debt. Above `MAX_DEBT` the sender no longer waits.
const GRACE_COST: Duration = Duration::from_secs(10);
const MAX_DEBT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Backpressure {
    /// The sender timed out on this domain's queue, which has had no room since.
    timed_out: Option<Domain>,
    debt_until: Option<Instant>,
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
    /// When it was first refused.
    pub(super) since: Instant,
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
    let would_block = match traffic {
        TrafficPattern::Mixed => false,
        TrafficPattern::Single => dispatcher.pending.is_above(Ceiling::Low(stanza)),
        TrafficPattern::Exclusive => true,
    };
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

impl Backpressure {
    /// Blocks a sender that has only this receiver, and briefly any sender while the pending queues
    /// are above their ceiling.
    pub(super) async fn wait_for_sink(
        &mut self,
        context: &SessionContext,
        sender: &Sender,
        refused: RefusedBatch<'_>,
        traffic: TrafficPattern,
    ) -> BackpressureAction {
        let is_above_ceiling = || {
            let ceiling = self.ceiling(context, traffic, refused.batch);
            context.dispatcher.pending.is_above(ceiling)
        };
        match (is_above_ceiling(), traffic) {
            (false, TrafficPattern::Mixed | TrafficPattern::Single) => {
                return BackpressureAction::Queue;
            }
            (false, _) if refused.is_stalled => return BackpressureAction::Queue,
            (true, _) if refused.is_stalled => return BackpressureAction::Bounce,
            _ => {}
        }
        let to = refused.batch.envelope.to.clone();
        let _blocked = sender.meter.mark_blocked(BlockReason::Receiver(to));
        if traffic == TrafficPattern::Mixed {
            let room = refused.sink.wait_for_room(refused.batch.len());
            let has_room = timeout_at(refused.since + GRACE, room).await.is_ok();
            let waited = refused.since.elapsed();
            if waited >= GRACE / 4 {
                self.add_debt();
            }
            return match has_room && waited < GRACE {
                true => BackpressureAction::Retry,
                false => BackpressureAction::Bounce,
            };
        }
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
        let ceiling = self.ceiling(context, traffic, &batch);
        while let Some(refused) = dispatcher.enqueue(&key, batch, ceiling) {
            batch = refused;
            let is_above_ceiling = pending.is_above(ceiling);
            let is_exclusive = traffic == TrafficPattern::Exclusive
                || traffic == TrafficPattern::Single && is_above_ceiling;
            let limit = if is_exclusive {
                Some(context.timeout())
            } else {
                self.grace(pending.age_if_displaced(&key, &batch, ceiling))
            };
            let Some(limit) = limit.filter(|_| self.timed_out.as_ref() != Some(&key.domain)) else {
                return dispatcher.bounce(&batch.delivery, Undeliverable::Overloaded);
            };
            let _blocked = sender
                .meter
                .mark_blocked(BlockReason::Receiver(key.domain.clone()));
            let progress = pending.progress(&key);
            if timeout(limit, pending.wait_for_room(&key, &batch, ceiling))
                .await
                .is_ok()
            {
                // Another instance may have this conversation by now.
                key.kind = QueueKind::Domain;
            } else if !is_exclusive {
                self.add_debt();
                self.timed_out = Some(key.domain.clone());
            } else if progress == pending.progress(&key) {
                self.timed_out = Some(key.domain.clone());
            }
        }
        self.timed_out.take_if(|it| *it == key.domain);
    }

    /// The rest of the grace period for a queue of this `age`.
    fn grace(&self, age: Option<Duration>) -> Option<Duration> {
        GRACE.checked_sub(age?).filter(|_| self.may_wait())
    }

    /// A sender that cannot be blocked may use the whole budget of the pending queues.
    fn ceiling(
        &self,
        context: &SessionContext,
        traffic: TrafficPattern,
        batch: &RouteBatch,
    ) -> Ceiling {
        let stanza = batch.len() / batch.delivery.count.max(1) as usize;
        match traffic {
            _ if context.is_stopping() => Ceiling::None,
            TrafficPattern::Single | TrafficPattern::Exclusive => Ceiling::Low(stanza),
            TrafficPattern::Mixed if self.may_wait() => Ceiling::High,
            TrafficPattern::Mixed => Ceiling::None,
        }
    }

    fn may_wait(&self) -> bool {
        self.debt_until
            .is_none_or(|it| it < Instant::now() + MAX_DEBT)
    }

    fn add_debt(&mut self) {
        self.debt_until = self
            .debt_until
            .max(Some(Instant::now()))
            .map(|it| it + GRACE_COST);
    }
}

/// A connection has one receiver if it has sent this much to it, and nothing to others for this
/// long.
const EXCLUSIVE_BYTES: usize = 256 * 1024;
const EXCLUSIVE_TIME: Duration = Duration::from_secs(10);
/// The same when there is no room to queue that much. Under a full budget, this much already fills
/// an outbox.
const SINGLE_BYTES: usize = 1024;

/// Whether a connection has been sending to one receiver or to several.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TrafficPattern {
    Mixed,
    /// To one receiver, but not much yet.
    Single,
    Exclusive,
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

    /// Whether the connection writes only to `receiver`. After a recent switch that takes a `burst`
    /// of bytes.
    pub(super) fn traffic(&self, receiver: usize, burst: usize) -> TrafficPattern {
        let has_switched = || {
            self.switched_at
                .is_some_and(|at| at.elapsed() < EXCLUSIVE_TIME)
        };
        match self.bytes {
            _ if self.receiver != Some(receiver) => TrafficPattern::Mixed,
            bytes if bytes >= burst.max(EXCLUSIVE_BYTES) => TrafficPattern::Exclusive,
            bytes if bytes < SINGLE_BYTES || has_switched() => TrafficPattern::Mixed,
            ..EXCLUSIVE_BYTES => TrafficPattern::Single,
            _ => TrafficPattern::Exclusive,
        }
    }
}
