//! The interface through which a connection routes stanzas and returns those it could not deliver.

use std::sync::Arc;

use tokio::task::yield_now;

use crate::guard::{FairShare, is_turn_over};
use crate::outbox::{Delivery, Outbox};
use crate::port::ListenerMetrics;

pub use crate::wire::RouteSession;

/// The number of undelivered stanzas that are passed to the router in one call.
const BOUNCE_BATCH: u32 = 128;

/// Routes stanzas. Implemented by the node.
pub trait Router: Send + Sync + 'static {
    /// Routing state of one connection.
    type Session: RouteSession;

    /// Starts routing for an authenticated connection. Error replies to it go into `outbox`.
    fn session(&self, outbox: Arc<Outbox>) -> Self::Session;

    /// Takes back what an outbox still held when its connection ended (contract D1, D3). Every
    /// stanza in `deliveries` was accepted but not written, or is a bounce that the peer has not
    /// acknowledged. Those from another node still have their receipt.
    fn undelivered_from(&self, outbox: &Outbox, deliveries: Vec<Delivery>);

    /// Bounces stanzas that were written, but that the peer had not acknowledged when the
    /// connection ended (contract D1). They may have arrived and must not be resent. They have no
    /// receipt.
    ///
    /// If a receipt's sink has asked for it, an empty delivery follows the last one. Its receipt
    /// must be kept until the bounces are delivered.
    fn unacknowledged(&self, delivery: Delivery);
}

/// Returns the unwritten `deliveries` of `outbox` to `router`, and then settles the outbox.
///
/// A long queue takes a while, so this runs in its own task and continues if the future is dropped.
pub(crate) async fn return_undelivered(
    outbox: &Arc<Outbox>,
    deliveries: Vec<Delivery>,
    router: &Arc<impl Router>,
    metrics: &ListenerMetrics,
) {
    if deliveries.is_empty() {
        return outbox.settle();
    }
    let (outbox, router) = (Arc::clone(outbox), Arc::clone(router));
    let stanzas = deliveries.iter().map(|d| u64::from(d.count)).sum();
    ListenerMetrics::add(&metrics.undelivered, stanzas);
    let bouncing = FairShare::new(Box::pin(async move {
        // Settle even on a panic: newer stanzas for the domain wait for it.
        let settled = SettleOnDrop(outbox);
        let (mut batch, mut stanzas) = (Vec::new(), 0);
        for delivery in deliveries {
            stanzas += delivery.count;
            batch.push(delivery);
            if stanzas >= BOUNCE_BATCH {
                router.undelivered_from(&settled.0, std::mem::take(&mut batch));
                stanzas = 0;
            }
            if is_turn_over() {
                yield_now().await;
            }
        }
        router.undelivered_from(&settled.0, batch);
    }));
    if let Err(error) = tokio::spawn(bouncing).await {
        tracing::error!(
            event = "bounce_task_failed",
            %error,
            "Bouncing undelivered stanzas failed"
        );
    }
}

/// Takes the bounces out of what the peer of `outbox` has left `unacknowledged`, and has `router` send
/// them again. Their stanzas would otherwise be lost without an error (contract D1).
pub(crate) fn repeat_bounces(
    unacknowledged: &mut Vec<Delivery>,
    outbox: &Outbox,
    router: &impl Router,
) {
    let mut repeated = Vec::new();
    unacknowledged.retain_mut(|delivery| {
        // A resumable client that has missed these has missed the `<a/>` too, and gets another error.
        if delivery.is_direct_reply && outbox.resumable_stream().is_some() {
            return true;
        }
        let bounces = delivery.take_repeatable_bounces();
        let is_left = bounces.is_none() || delivery.count > 0;
        repeated.extend(bounces);
        is_left
    });
    if !repeated.is_empty() {
        router.undelivered_from(outbox, repeated);
    }
}

/// Has `router` bounce stanzas that the peer never acknowledged, without blocking other tasks.
pub(crate) async fn bounce_unacknowledged(deliveries: Vec<Delivery>, router: &impl Router) {
    FairShare::new(Box::pin(async move {
        for delivery in deliveries {
            router.unacknowledged(delivery);
            if is_turn_over() {
                yield_now().await;
            }
        }
    }))
    .await;
}

/// Marks an outbox as settled on drop: no more stanzas will return from it.
struct SettleOnDrop(Arc<Outbox>);

impl Drop for SettleOnDrop {
    fn drop(&mut self) {
        self.0.settle();
    }
}
