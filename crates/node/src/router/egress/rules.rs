//! Applies the receiving listener's access rule and `strict` filter (contract L2, G2).

use switchyard_listener::{DeliveryPart, Outbox, filter};

use super::Egress;
use crate::instances::LocalInstance;
use crate::router::admission;
use crate::stanzas::FramedDelivery;
use crate::undeliverable::{Rejections, Undeliverable};

impl Egress {
    /// Removes the stanzas that the listener of `outbox` denies or filters.
    pub(in crate::router) fn apply_rules(
        &self,
        outbox: &Outbox,
        delivery: &mut FramedDelivery,
        rejected: &mut Rejections,
    ) {
        reject(
            delivery,
            &denied(outbox, delivery),
            Undeliverable::Denied,
            rejected,
        );
        reject(
            delivery,
            &self.filtered(outbox, delivery),
            Undeliverable::Filtered,
            rejected,
        );
    }

    /// The stanzas that a `strict` listener filters. Counts and logs them.
    pub(super) fn filtered(&self, outbox: &Outbox, delivery: &FramedDelivery) -> Vec<DeliveryPart> {
        if !outbox.is_strict() {
            return Vec::new();
        }
        admission::select(delivery, |stanza| {
            let Err(fault) = filter::check_strict(&delivery.bytes, stanza) else {
                return false;
            };
            self.metrics.filtered.add(1);
            if let Some(suppressed) = self.filter_log.admit() {
                let from = String::from_utf8_lossy(stanza.sender_in(&delivery.bytes));
                tracing::warn!(
                    event = "stanza_filtered",
                    domain = outbox.meter().name(), %from, reason = %fault, suppressed,
                    "Strict listener filtered a stanza"
                );
            }
            true
        })
    }
}

pub(super) fn reject(
    delivery: &mut FramedDelivery,
    parts: &[DeliveryPart],
    why: Undeliverable,
    rejected: &mut Rejections,
) {
    if !parts.is_empty() {
        rejected.push((delivery.take_out(parts), why));
    }
}

pub(super) fn denied(outbox: &Outbox, delivery: &FramedDelivery) -> Vec<DeliveryPart> {
    outbox
        .access()
        .map_or_else(Vec::new, |rule| admission::denied(delivery, &rule))
}

pub(super) fn denied_or_orphaned(
    instance: &LocalInstance,
    delivery: &FramedDelivery,
) -> Vec<DeliveryPart> {
    let denied = denied(&instance.outbox, delivery);
    let orphans = admission::orphans(delivery, instance);
    if denied.is_empty() || orphans.is_empty() {
        return [denied, orphans].concat();
    }
    let covers =
        |part: &DeliveryPart, at| (part.offset..part.offset + part.size.bytes).contains(&at);
    admission::select(delivery, |stanza| {
        let mut parts = denied.iter().chain(&orphans);
        parts.any(|part| covers(part, stanza.span.start as usize))
    })
}
