//! Stops the stanzas for rooms that a node would deliver late: after a freeze or a partition, or after
//! their join has ended. Their users' leaves and newer messages may have overtaken them (contract J1, D2).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::{Delivery, Domain, Origin, Stanza};
use switchyard_registry::Policy;
use tokio::time::Instant;

use super::join::JoinId;
use super::presence::{Occupant, Presence, UserRequest};
use super::rejoin::{Rejoin, RoomRouter};
use crate::stanzas::take_stanzas;
use crate::undeliverable::Undeliverable;

const REASON: &str = "the user may have left the room since";
/// A thawed node can hear from the leader this long before it has read its old input.
const BACKLOG_TIME: Duration = Duration::from_secs(1);

impl Rejoin {
    /// Removes the joins from a queued `delivery` that this node read before it returned from being
    /// declared dead, or that it would give to a link without a lease. Their users may have left
    /// since, through another node. After any loss of contact, it also removes those that the record
    /// replays, because the user can leave after that replay.
    ///
    /// Such messages and requests bounce if this node has taken them over, as at a gate. The node
    /// that sent them does not keep newer ones back, and except under `standby` it does not wait for
    /// this node's lease to end. So they also stay off a link after a shorter loss of contact, and
    /// otherwise go on only if the next gate can restore their order.
    pub(crate) fn remove_overtaken(
        &self,
        router: &dyn RoomRouter,
        domain: &Domain,
        delivery: &mut Delivery,
    ) {
        let returned_at = *self.returned_at.lock();
        let precedes_return = returned_at.is_some_and(|at| delivery.since.elapsed() > at.elapsed());
        let (topology, is_adopted) = (&self.cluster.topology, router.is_adopted(delivery));
        let outlasts_lease = precedes_return || !topology.has_lease();
        let age = delivery.since.elapsed();
        let is_delayed = outlasts_lease || topology.was_out_of_contact(age + BACKLOG_TIME);
        // Nothing overtakes a component that is still connected here. A server has no open outbox.
        let has_other_route = |origin: &Origin| origin.sender.outbox.close_reason().is_some();
        if !is_delayed
            || !delivery.origin.as_ref().is_some_and(has_other_route)
            || !self.state.lock().rooms.has_recorded(domain)
        {
            return;
        }
        let is_late = |occupant: &Occupant| precedes_return || enters_link(router, occupant);
        let read_at = JoinId::time_before(age + BACKLOG_TIME);
        let is_replayed = |occupant: &Occupant, join: &Presence| {
            self.state.lock().rooms.is_replayed(occupant, join, read_at)
        };
        let joins = take_requests(delivery, |occupant, request, _| match request {
            UserRequest::Join(presence)
                if outlasts_lease && is_late(&occupant) || is_replayed(&occupant, &presence) =>
            {
                let rooms = &mut self.state.lock().rooms;
                rooms.join_dropped(occupant, &presence, Instant::now());
                true
            }
            _ => false,
        });
        if let Some(joins) = joins {
            router.discard(&joins, REASON);
            self.changes.raise();
        }
        if !is_adopted || !outlasts_lease && !topology.was_out_of_contact(age) {
            return;
        }
        // The bounce of a presence would tell its client that it is out of the room.
        let others = take_requests(delivery, |occupant, request, stanza| {
            use UserRequest::{Configure, Other, Private};
            matches!(request, Configure(_) | Other | Private)
                && (is_late(&occupant) || !self.state.lock().rooms.knows_order(&occupant, stanza))
        });
        if let Some(others) = others {
            router.bounce(&others, Undeliverable::Away);
        }
    }

    /// Bounces the stanzas of a queued `delivery` whose join has ended since they left its gate. The
    /// next instance's node may have missed that end.
    pub(crate) fn bounce_stranded(
        &self,
        router: &dyn RoomRouter,
        domain: &Domain,
        delivery: &mut Delivery,
    ) {
        // A gate takes the receipts of its stanzas.
        if delivery.receipt.is_some() {
            return;
        }
        let joins = self.state.lock();
        let marks = &joins.rooms.gates.stranded;
        // A newer stanza is one that its user has sent again.
        if !marks.has_marks_within(domain, delivery.since.elapsed(), Instant::now()) {
            return;
        }
        let stranded = take_requests(delivery, |_, _, stanza| marks.contains(stanza));
        drop(joins);
        if let Some(stranded) = stranded {
            router.bounce(&stranded, Undeliverable::Away);
        }
    }

    /// Keeps newer stanzas from overtaking `delivery`, which an ended instance has returned. The node
    /// that has those does not wait for it.
    pub(crate) fn note_returned(&self, router: &dyn RoomRouter, delivery: &Delivery) {
        if self.recorded_joins() > 0 {
            self.with_rooms(router, |joins| joins.rooms.note_rerouted(&delivery.bytes));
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

/// Like [`take_stanzas`], for the stanzas that can be for a room.
fn take_requests(
    delivery: &mut Delivery,
    mut is_meant: impl FnMut(Arc<Occupant>, UserRequest, &[u8]) -> bool,
) -> Option<Delivery> {
    take_stanzas(delivery, |bytes, stanza| {
        UserRequest::parse(bytes, stanza)
            .is_some_and(|(occupant, request)| is_meant(occupant, request, stanza.span.of(bytes)))
    })
}

/// Whether the stanzas of `occupant` go to a link, with or without a lease.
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
