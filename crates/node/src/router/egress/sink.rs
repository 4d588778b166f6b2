//! Pushes a delivery to an outbox or a link, and counts and traces it.

use std::sync::Arc;

use switchyard_listener::{Outbox, PushError};

use super::{Blocked, Egress, Sent};
use crate::peer::{InstanceSetHash, LinkBatch, SendError};
use crate::router::batch::Envelope;
use crate::router::route::RouteSink;
use crate::stanzas::FramedDelivery;
use crate::telemetry::metrics::Count;
use crate::telemetry::trace::{PendingStep, TraceAction, TraceEvent};
use crate::units;

impl Egress {
    /// `local` counts the stanzas if the sink is on this node.
    pub(super) fn push(
        &self,
        sink: &RouteSink,
        set_hash: InstanceSetHash,
        envelope: &Envelope,
        delivery: FramedDelivery,
        local: &Count,
    ) -> Sent {
        let (link, destination) = match sink {
            _ if delivery.count == 0 => return Ok(()),
            RouteSink::Outbox(outbox) => {
                return self.push_to_outbox(outbox, envelope, delivery, local);
            }
            RouteSink::Link(link, destination) => (link, destination),
        };
        let (count, attempt) = (delivery.count, self.attempt(&delivery));
        match link.try_send(LinkBatch::new(
            destination.clone(),
            envelope.to.clone(),
            set_hash,
            delivery.into_delivery(),
        )) {
            Ok(()) => {
                attempt.record(|| {
                    TraceEvent::new(
                        TraceAction::Forwarded,
                        format!("to node {}", link.peer().name),
                    )
                });
                self.metrics.to_peer.add(count.into());
                Ok(())
            }
            Err(SendError::Full(batch)) => {
                Err((batch.delivery, Blocked::Full(Box::new(sink.clone()))))
            }
            Err(SendError::Unreachable(batch)) => Err((batch.delivery, Blocked::Gone)),
        }
    }

    pub(super) fn attempt(&self, delivery: &FramedDelivery) -> PendingStep<'_> {
        self.tracer.attempt(delivery, delivery.known_stanzas())
    }

    pub(super) fn push_to_outbox(
        &self,
        outbox: &Arc<Outbox>,
        envelope: &Envelope,
        delivery: FramedDelivery,
        counter: &Count,
    ) -> Sent {
        let (count, attempt) = (delivery.count, self.attempt(&delivery));
        let pushed = match envelope.is_released {
            true => outbox
                .push_reply(delivery.into_delivery())
                .map_err(PushError::Closed),
            false => outbox.push_framed(delivery),
        };
        match pushed {
            Ok(()) => {
                attempt.record(|| queued_event(outbox));
                counter.add(count.into());
                Ok(())
            }
            Err(PushError::Full(delivery)) => Err((
                delivery,
                Blocked::Full(Box::new(RouteSink::Outbox(Arc::clone(outbox)))),
            )),
            Err(PushError::Closed(delivery)) => Err((delivery, Blocked::Gone)),
        }
    }
}

/// The trace event for stanzas that `outbox` has accepted.
pub(super) fn queued_event(outbox: &Outbox) -> TraceEvent {
    const MIN_REPORTED_BYTES: u64 = 64 * 1024;
    let detail = match (outbox.meter().endpoint(), outbox.queued_bytes() as u64) {
        (None, _) => "for a server that is being dialled".to_owned(),
        (Some(to), ..MIN_REPORTED_BYTES) => format!("for {}", to.address),
        (Some(to), bytes) => format!("for {}, where {} wait", to.address, units::bytes(bytes)),
    };
    TraceEvent::new(TraceAction::Queued, detail)
}
