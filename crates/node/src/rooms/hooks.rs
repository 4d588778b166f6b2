//! The points on a stanza's path at which [`Rooms`] sees it.

use std::sync::atomic::Ordering;
use std::time::SystemTime;

use bytes::Bytes;
use switchyard_listener::{Decision, Delivery, Domain, Outbox, Stanza, StanzaKind, jid};
use tokio::time::Instant;

use super::replay::{Rejoin, RoomRouter};
use super::{Notice, Place, Released, Request, Rooms};
use crate::instances::{LocalInstance, StreamId};
use crate::stanzas::{split, stanzas_in};

impl Rejoin {
    /// Sees the stanzas that a connection sends. `component` is its outbox, unless it is a server. Returns the stanzas
    /// to route, if some are withheld.
    pub(crate) fn watch_presence(
        &self,
        router: &dyn RoomRouter,
        component: Option<&Outbox>,
        bytes: &Bytes,
        stanzas: &[Stanza],
    ) -> Option<Bytes> {
        if self.is_replaying.load(Ordering::Acquire)
            && component.is_some_and(|it| it.instance_options().rejoin)
        {
            let users = stanzas
                .iter()
                .filter_map(|it| jid::bare_prepared(it.recipient_in(bytes)).ok());
            let gates = &mut self.state.lock().rooms.gates;
            users.for_each(|it| gates.note_addressed(&it));
        }
        if stanzas.iter().all(|it| it.kind != StanzaKind::Presence) {
            return None;
        }
        if self.recorded_joins() > 0 {
            let leavers = stanzas.iter().filter_map(|it| Request::leaver(bytes, it));
            let leavers: Vec<_> = leavers.collect();
            if !leavers.is_empty() {
                let now = Instant::now();
                self.with_rooms(router, |joins| {
                    leavers.iter().for_each(|it| joins.rooms.leave(it, now))
                });
            }
        }
        let outbox = component.filter(|it| it.instance_options().rejoin)?;
        let cluster = &self.cluster;
        let notices = stanzas.iter().map(|stanza| {
            let notice = Notice::parse(bytes, stanza)?;
            let (locals, domain) = (&cluster.locals, notice.0.domain.as_str());
            let instance = locals
                .with_outbox(domain, outbox)
                .or_else(|| locals.leaving_with(domain, outbox))?;
            Some((instance.stream().id(cluster.topology.own_node()), notice))
        });
        let (notices, now): (Vec<_>, _) = (notices.collect(), Instant::now());
        let (routed, withheld): (Vec<_>, Vec<_>) = self.with_rooms(router, |joins| {
            let verdicts = notices.into_iter().map(|it| {
                it.is_none_or(|(stream, notice)| joins.rooms.notice(stream, notice, now))
            });
            let stanzas = stanzas.iter().map(|it| bytes.slice_ref(it.span.of(bytes)));
            stanzas.zip(verdicts).partition(|(_, is_routed)| *is_routed)
        });
        for (stanza, _) in &withheld {
            let stanza = Delivery::reply(stanza.clone(), 1);
            router.discard(&stanza, "the user stays in the room");
        }
        let routed = || routed.iter().flat_map(|it| it.0.iter().copied()).collect();
        (!withheld.is_empty()).then(routed)
    }

    /// Lets `push` queue `delivery` for `instance`, behind the joins that its senders need.
    /// `taken` is the result if this node keeps the stanzas for later, and the test for such a result.
    #[inline]
    pub(crate) fn behind_joins<T>(
        &self,
        router: &dyn RoomRouter,
        instance: Option<&LocalInstance>,
        delivery: Delivery,
        push: impl FnOnce(Delivery) -> T,
        taken: (T, fn(&T) -> bool),
    ) -> T {
        match instance.filter(|it| it.rejoins()) {
            Some(instance) => self.push_behind_joins(router, instance, delivery, push, taken),
            None => push(delivery),
        }
    }

    fn push_behind_joins<T>(
        &self,
        router: &dyn RoomRouter,
        instance: &LocalInstance,
        delivery: Delivery,
        push: impl FnOnce(Delivery) -> T,
        (taken, is_taken): (T, fn(&T) -> bool),
    ) -> T {
        let (bytes, access) = (&delivery.bytes, instance.outbox.access());
        let is_denied = |stanza: &Stanza| {
            let rule = access.as_ref();
            rule.is_some_and(|it| it.decide(stanza.sender_in(bytes)) == Decision::Deny)
        };
        let stanzas = stanzas_in(bytes).into_iter().filter(|it| !is_denied(it));
        let requests: Vec<_> = stanzas
            .filter_map(|it| Request::parse(bytes, &it))
            .collect();
        let topology = &self.cluster.topology;
        let place = Place {
            moves: 0,
            stream: instance.stream().id(topology.own_node()),
            connection: (topology.own_node(), instance.registration),
            revision: topology.revision(),
            hold: instance.hold,
        };
        let time = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let (now, time) = (Instant::now(), u64::try_from(time.as_micros()).unwrap_or(0));
        // The lock is held throughout, so that the instance's response finds the join in the record.
        self.with_rooms(router, |joins| {
            for (occupant, request) in &requests {
                if matches!(request, Request::Leave) {
                    joins.rooms.leave(occupant, now);
                }
            }
            if joins.checked != Some(self.cluster.generation()) {
                self.reconcile(router, joins);
            }
            let rooms = &mut joins.rooms;
            for (occupant, request) in &requests {
                if !matches!(request, Request::Join(_))
                    && rooms.is_elsewhere(occupant, place.stream)
                {
                    router.view(&occupant.domain, &mut |view| {
                        if let Some(member) =
                            view.members.iter().find(|it| it.stream == place.stream)
                        {
                            rooms.catch_up(occupant, member, view, now);
                        }
                    });
                }
            }
            self.send_to_instances(router, joins);
            let rooms = &mut joins.rooms;
            let waiting = requests
                .iter()
                .find(|it| rooms.must_wait(&it.0, place.stream));
            let result = match waiting {
                Some((first, _)) if !instance.outbox.is_congested() => {
                    hold(router, rooms, (&first.domain, place.stream), delivery);
                    taken
                }
                _ => push(delivery),
            };
            if is_taken(&result) {
                for request in requests {
                    rooms.delivered(place, request, (now, time));
                }
            }
            result
        })
    }

    /// Sees stanzas that are about to bounce.
    pub(crate) fn watch_bounces(&self, bytes: &[u8], stanzas: &[Stanza]) {
        if self.recorded_joins() == 0 {
            return;
        }
        for stanza in stanzas.iter().filter(|it| it.kind == StanzaKind::Presence) {
            if let Some((occupant, Request::Join(_))) = Request::parse(bytes, stanza) {
                let mut joins = self.state.lock();
                joins.rooms.join_bounced(&occupant, Instant::now());
                // The task that follows the rooms sends any output.
                self.changes.raise();
            }
        }
    }
}

/// Takes `delivery` over, and puts the stanzas that must wait behind their gates.
fn hold(
    router: &dyn RoomRouter,
    rooms: &mut Rooms,
    (domain, stream): (&Domain, StreamId),
    mut delivery: Delivery,
) {
    // A link cannot report on stanzas that are written out of order.
    if let Some(receipt) = delivery.receipt.take() {
        receipt.written();
        router.adopt(&mut delivery);
    }
    let bytes = delivery.bytes.clone();
    let parts = split(delivery, |stanza| {
        let (occupant, _) = Request::parse(&bytes, stanza)?;
        rooms.must_wait(&occupant, stream).then_some(occupant)
    });
    for (occupant, mut delivery) in parts {
        match occupant {
            Some(occupant) => {
                // A slice would keep its whole read buffer.
                delivery.bytes = Bytes::copy_from_slice(&delivery.bytes);
                rooms.hold(&occupant, delivery, Instant::now());
            }
            None => rooms.gates.pass(Released {
                domain: domain.clone(),
                stream: Some(stream),
                delivery,
            }),
        }
    }
}
