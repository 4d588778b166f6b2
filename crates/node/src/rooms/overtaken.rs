//! Drops the joins that a node would deliver late, after a freeze or a partition (contract J1).
//! The uplink has had another connection meanwhile, so their users' leaves may have overtaken them.

use bytes::Bytes;
use switchyard_listener::{Delivery, DeliveryPart, Domain, Origin, Progress, Stanza};
use switchyard_registry::Policy;
use tokio::time::Instant;

use super::presence::{Occupant, UserRequest};
use super::rejoin::{Rejoin, RoomRouter};
use crate::stanzas::stanzas_in;

const REASON: &str = "the user may have left the room since";

impl Rejoin {
    /// Removes the joins from a queued `delivery` that this node read before it returned from being
    /// declared dead, or that it would give to a link without a lease. Their users may have left
    /// since, through another node.
    pub(crate) fn drop_overtaken_joins(
        &self,
        router: &dyn RoomRouter,
        domain: &Domain,
        delivery: &mut Delivery,
    ) {
        let returned_at = *self.returned_at.lock();
        let precedes_return = returned_at.is_some_and(|at| delivery.since.elapsed() > at.elapsed());
        // Nothing overtakes a component that is still connected here. A server has no open outbox.
        let has_other_route = |origin: &Origin| origin.sender.outbox.close_reason().is_some();
        if !precedes_return && self.cluster.topology.has_lease()
            || !delivery.origin.as_ref().is_some_and(has_other_route)
            || !self.state.lock().rooms.has_recorded(domain)
        {
            return;
        }
        let mut joins = Vec::new();
        for stanza in stanzas_in(&delivery.bytes) {
            if let Some((occupant, UserRequest::Join(presence))) =
                UserRequest::parse(&delivery.bytes, &stanza)
                && (precedes_return || enters_link(router, &occupant))
            {
                self.state
                    .lock()
                    .rooms
                    .join_dropped(occupant, &presence, Instant::now());
                joins.push(DeliveryPart {
                    offset: stanza.span.start as usize,
                    size: Progress {
                        stanzas: 1,
                        bytes: stanza.span.of(&delivery.bytes).len(),
                    },
                });
            }
        }
        if !joins.is_empty() {
            router.discard(&delivery.take_out(&joins), REASON);
            self.changes.raise();
        }
    }

    /// Drops a server's `stanza` if it is a join and its connection `is_replaced`. Otherwise this node
    /// has no lease, and drops a join for a link, which would deliver it after any delay.
    pub(super) fn drop_late_join(
        &self,
        router: &dyn RoomRouter,
        bytes: &Bytes,
        stanza: &Stanza,
        is_replaced: bool,
    ) -> bool {
        let Some((occupant, UserRequest::Join(presence))) = UserRequest::parse(bytes, stanza)
        else {
            return false;
        };
        let is_late = is_replaced || enters_link(router, &occupant);
        if !is_late || !self.state.lock().rooms.has_recorded(&occupant.domain) {
            return false;
        }
        self.state
            .lock()
            .rooms
            .join_dropped(occupant, &presence, Instant::now());
        router.discard(
            &Delivery::reply(bytes.slice_ref(stanza.span.of(bytes)), 1),
            REASON,
        );
        self.changes.raise();
        true
    }
}

/// Whether a node without a lease gives the stanzas of `occupant` to a link.
fn enters_link(router: &dyn RoomRouter, occupant: &Occupant) -> bool {
    let mut enters = false;
    router.view(&occupant.domain, &mut |view| {
        enters = match view.policy {
            Policy::Standby => false,
            Policy::Local if view.members.iter().any(|member| member.is_local) => false,
            _ => view
                .target_instance(occupant)
                .is_some_and(|member| member.is_connected && !member.is_local),
        }
    });
    enters
}
