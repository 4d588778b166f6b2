//! Sends to a component: batches from this node, batches from other nodes, and replies.

use switchyard_listener::{Delivery, Outbox, PushError, filter};

use super::rules::{denied, denied_or_orphaned, reject};
use super::sink::queued_event;
use super::{Blocked, Egress, Sent};
use crate::instances::LocalInstance;
use crate::peer::{DeliveryOutcome, InstanceSetHash};
use crate::router::admission;
use crate::router::batch::Envelope;
use crate::router::route::{ComponentTarget, RouteSink};
use crate::stanzas::FramedDelivery;
use crate::undeliverable::{Rejections, Undeliverable};
use crate::uplink::Uplink;

impl Egress {
    pub(super) fn send_to_component(
        &self,
        component: &ComponentTarget,
        set_hash: InstanceSetHash,
        envelope: &Envelope,
        mut delivery: FramedDelivery,
        rejected: &mut Rejections,
    ) -> Sent {
        if component.is_internal
            && delivery
                .origin
                .as_ref()
                .is_some_and(|origin| origin.sender.is_outside)
        {
            rejected.push((delivery.into_delivery(), Undeliverable::UnknownDomain));
            return Ok(());
        }
        let Some(sink) = &component.sink else {
            return Err((delivery.into_delivery(), Blocked::Gone));
        };
        if envelope.needs_inspection {
            let parts = admission::select(&delivery, |stanza| {
                filter::breaks_slixmpp(&delivery.bytes, stanza)
            });
            reject(
                &mut delivery,
                &parts,
                Undeliverable::UnparsableSender,
                rejected,
            );
        }
        // For a component on another node, that node applies the listener's rules.
        if let RouteSink::Outbox(outbox) = sink {
            self.apply_rules(outbox, &mut delivery, rejected);
        }
        let push = |delivery| self.push(sink, set_hash, envelope, delivery, &self.metrics.to_local);
        let Some(instance) = &component.local else {
            return push(delivery);
        };
        let orphans = admission::orphans(&delivery, instance);
        if !orphans.is_empty() {
            let why = "the instance that sent the request has disconnected";
            self.discard(&delivery.take_out(&orphans), why);
        }
        let tagged = instance.receive(&mut delivery);
        instance
            .deliver(delivery, push)
            .map_err(|(mut delivery, blocked)| {
                // The next attempt routes by the tags again.
                delivery.bytes = tagged.unwrap_or(delivery.bytes);
                (delivery, blocked)
            })
    }

    /// Queues a delivery from another node. That node bounces the stanzas which the listener's
    /// rules reject, and drops the orphaned responses.
    pub(in crate::router) fn accept_from_peer(
        &self,
        instance: &LocalInstance,
        mut delivery: FramedDelivery,
    ) -> DeliveryOutcome {
        let outbox = &*instance.outbox;
        for outcome in [DeliveryOutcome::Denied, DeliveryOutcome::Filtered] {
            let is_filter = outcome == DeliveryOutcome::Filtered;
            let parts = if is_filter {
                self.filtered(outbox, &delivery)
            } else {
                denied_or_orphaned(instance, &delivery)
            };
            if parts.is_empty() {
                continue;
            }
            drop(delivery.take_out(&parts));
            match &delivery.receipt {
                _ if delivery.count == 0 => {
                    delivery.into_delivery().refuse();
                    return outcome;
                }
                Some(receipt) if is_filter => receipt.filtered(&parts),
                Some(receipt) => receipt.denied(&parts),
                None => {}
            }
        }
        let (count, attempt) = (delivery.count, self.attempt(&delivery));
        instance.receive(&mut delivery);
        let pushed = match Uplink::domain_in(&instance.name) {
            Some(_) => outbox.push_from_peer(delivery),
            None => instance.deliver(delivery, |delivery| outbox.push_from_peer(delivery)),
        };
        let (delivery, outcome) = match pushed {
            Ok(()) => {
                attempt.record(|| queued_event(outbox));
                self.metrics.from_peer.add(count.into());
                return if outbox.is_congested() {
                    DeliveryOutcome::Congested
                } else {
                    DeliveryOutcome::Accepted
                };
            }
            Err(PushError::Full(delivery)) => (delivery, DeliveryOutcome::Overloaded),
            Err(PushError::Closed(delivery)) => (delivery, DeliveryOutcome::NotHere),
        };
        delivery.refuse();
        outcome
    }

    /// Queues replies for the connection that caused them. Its access rule applies (contract L2).
    ///
    /// # Errors
    ///
    /// Returns the replies if the connection has ended.
    pub(in crate::router) fn reply_to(
        &self,
        outbox: &Outbox,
        mut replies: FramedDelivery,
    ) -> Result<(), Delivery> {
        let parts = denied(outbox, &replies);
        if !parts.is_empty() {
            self.discard(
                &replies.take_out(&parts),
                "the access rule denies the reply",
            );
        }
        if replies.count == 0 {
            return Ok(());
        }
        outbox.push_reply(replies.into_delivery())
    }
}
