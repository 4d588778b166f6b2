//! Keeps a drain from bouncing a request that has another outcome (contract B5).

use switchyard_listener::{Delivery, Outbox};

use super::local_components::LocalComponents;
use crate::stanzas::stanzas_in;

/// The connection of `outbox` did not write `deliveries`, so its drain must not bounce them.
pub(crate) fn withdraw_unwritten(
    locals: &LocalComponents,
    outbox: &Outbox,
    deliveries: &[Delivery],
) {
    let Some(instance) = locals.draining_with(outbox) else {
        return;
    };
    let mut state = instance.state.lock();
    for Delivery { bytes, .. } in deliveries {
        for stanza in stanzas_in(bytes) {
            state.withdraw_request(bytes, &stanza);
        }
    }
}

/// `delivery` is about to bounce. Removes the requests that a drain has bounced, and keeps it from
/// bouncing the rest.
pub(crate) fn withdraw_unacknowledged(locals: &LocalComponents, delivery: &mut Delivery) {
    let draining = locals.draining().into_iter();
    for instance in draining.filter(|it| it.outbox.close_reason().is_some()) {
        let (mut state, bytes) = (instance.state.lock(), &delivery.bytes);
        let mut kept = stanzas_in(bytes);
        kept.retain(|it| !state.withdraw_request(bytes, it));
        if kept.len() < delivery.count as usize {
            let xml: Vec<_> = kept.iter().map(|it| it.span.of(bytes)).collect();
            (delivery.bytes, delivery.count) = (xml.concat().into(), kept.len() as u32);
        }
    }
}
