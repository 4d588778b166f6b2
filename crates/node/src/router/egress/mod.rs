//! Hands a batch to its target without waiting. Rejected stanzas go back to the caller, which
//! bounces them.
//!
//! A batch for a `component` follows its `announcements` and passes its listener's `rules`. A batch
//! for a `remote` server is adapted to its stream. Both end in a `sink`: an outbox or a link.

mod announcements;
mod component;
mod metrics;
mod remote;
mod rules;
mod sink;

use std::sync::Arc;

use switchyard_listener::{Delivery, LogLimit, Outbox, Sender};

pub(crate) use self::metrics::RouterMetrics;
use super::batch::Envelope;
use super::route::{RouteSink, RouteTarget, Targets};
use crate::federation::BounceSink;
use crate::stanzas::FramedDelivery;
use crate::telemetry::trace::{TraceAction, TraceEvent, Tracer};
use crate::undeliverable::Rejections;

pub(crate) struct Egress {
    pub(crate) metrics: RouterMetrics,
    pub(crate) tracer: Arc<Tracer>,
    /// The sender of replayed announcements. They belong to one instance, so they are never
    /// rerouted or bounced.
    replayer: Arc<Sender>,
    filter_log: LogLimit,
}

/// Why a target did not take a batch.
pub(crate) enum Blocked {
    Full(Box<RouteSink>),
    /// The connection has ended, or its node is unreachable.
    Gone,
    /// The s2s stream is closing. A new one can start when this outbox has settled.
    Reopening(Arc<Outbox>),
}

/// The error holds the stanzas that were neither sent nor rejected.
pub(super) type Sent = Result<(), (Delivery, Blocked)>;

impl Egress {
    pub(super) fn new(tracer: Arc<Tracer>) -> Self {
        Self {
            metrics: RouterMetrics::default(),
            tracer,
            replayer: Sender::server(Arc::default(), false),
            filter_log: LogLimit::default(),
        }
    }

    /// Sends `delivery` to `target`, one of `targets`. A new s2s stream reports later failures to
    /// `returns`.
    pub(super) fn try_send(
        &self,
        (targets, target): (&Targets, &RouteTarget),
        envelope: &Envelope,
        delivery: FramedDelivery,
        returns: &Arc<impl BounceSink>,
        rejected: &mut Rejections,
    ) -> Sent {
        match target {
            RouteTarget::Component(component) => match self.announce(targets, component) {
                Err(blocked) if !envelope.is_released => Err((delivery.into_delivery(), blocked)),
                _ => self.send_to_component(
                    component,
                    targets.set_hash,
                    envelope,
                    delivery,
                    rejected,
                ),
            },
            RouteTarget::Uplink {
                uplink,
                sink: Some(sink),
                ..
            } => self.send_to_uplink(uplink, sink, envelope, delivery.into_delivery(), rejected),
            RouteTarget::Uplink { sink: None, .. } => {
                Err((delivery.into_delivery(), Blocked::Gone))
            }
            RouteTarget::Server(federation) => self.send_to_server(
                federation,
                envelope,
                delivery.into_delivery(),
                returns,
                rejected,
            ),
        }
    }

    /// Counts stanzas that are neither delivered nor bounced.
    pub(crate) fn discard(&self, delivery: &Delivery, why: &str) {
        self.metrics.dropped.add(delivery.count.into());
        self.tracer.record(&delivery.bytes, delivery.count, || {
            TraceEvent::new(TraceAction::Dropped, why)
        });
    }
}
