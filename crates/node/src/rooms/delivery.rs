//! Passes the stanzas for an instance through the record and its gates (contract J1, J2).

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::{Decision, Domain, Outbox, Stanza, jid};
use switchyard_registry::Policy;
use tokio::time::Instant;

use super::guards::gates::ReleasedDelivery;
use super::join::{CrashCount, JoinId, JoinLocation};
use super::presence::{Occupant, UserRequest, is_inconclusive_check};
use super::rejoin::{Rejoin, RoomRouter};
use super::state::Rooms;
use crate::instances::{InstanceStreamId, LocalInstance};
use crate::stanzas::{FramedDelivery, split};

/// The result of queueing a delivery for an instance.
pub(crate) trait PushOutcome {
    /// Gives `delivery` to `keep` instead of `outbox`, unless its sender can wait for room there.
    fn divert(
        delivery: FramedDelivery,
        outbox: &Arc<Outbox>,
        keep: impl FnOnce(FramedDelivery),
    ) -> Self;

    /// Whether the stanzas were accepted.
    fn is_taken(&self) -> bool;
}

/// A delivery that has passed the record. The egress takes no other, so no path to an instance can
/// skip [`Rejoin::deliver_after_joins`].
pub(crate) struct Recorded(FramedDelivery);

impl Recorded {
    pub(crate) fn into_framed(self) -> FramedDelivery {
        self.0
    }
}

impl From<ReleasedDelivery> for Recorded {
    fn from(released: ReleasedDelivery) -> Self {
        Self(released.delivery.into())
    }
}

impl Deref for Recorded {
    type Target = FramedDelivery;

    fn deref(&self) -> &FramedDelivery {
        &self.0
    }
}

impl DerefMut for Recorded {
    fn deref_mut(&mut self) -> &mut FramedDelivery {
        &mut self.0
    }
}

impl Rejoin {
    /// Queues `delivery` for `instance` with `push`, after replaying the joins that its senders
    /// need.
    #[inline]
    pub(crate) fn deliver_after_joins<T: PushOutcome>(
        &self,
        router: &dyn RoomRouter,
        instance: Option<&LocalInstance>,
        delivery: FramedDelivery,
        push: impl FnOnce(Recorded) -> T,
    ) -> T {
        match instance.filter(|it| it.rejoins()) {
            Some(instance) => self.push_behind_joins(router, instance, delivery, push),
            None => push(Recorded(delivery)),
        }
    }

    fn push_behind_joins<T: PushOutcome>(
        &self,
        router: &dyn RoomRouter,
        instance: &LocalInstance,
        delivery: FramedDelivery,
        push: impl FnOnce(Recorded) -> T,
    ) -> T {
        let topology = &self.cluster.topology;
        let location = JoinLocation {
            moves: 0,
            stream: instance.stream().id(topology.own_node()),
            connection: (topology.own_node(), instance.registration),
            revision: topology.revision(),
            hold: instance.hold,
            crashes: CrashCount::default(),
        };
        // Messages and iqs matter only while a join is elsewhere or being replayed.
        let domains = recipient_domains(&delivery);
        let is_steady = |rooms: &Rooms| {
            domains
                .iter()
                .all(|it| rooms.is_steady(it, location.stream))
        };
        let was_steady = is_steady(&self.state.lock().rooms);
        let mut requests = requests_in(&delivery, instance, was_steady);
        let has_discards = delivery
            .stanzas()
            .iter()
            .any(|stanza| is_inconclusive_check(&delivery.bytes, stanza));
        let (now, time) = (Instant::now(), JoinId::time_before(Duration::ZERO));
        // The lock is held throughout, so that the instance's response finds the join in the
        // record.
        self.with_rooms(router, |joins| {
            for (occupant, request) in &requests {
                if matches!(request, UserRequest::Leave) {
                    joins.rooms.leave(occupant, now);
                }
            }
            if joins.checked != Some(self.cluster.generation()) {
                self.reconcile(router, joins);
            }
            let rooms = &mut joins.rooms;
            if was_steady && !is_steady(rooms) {
                requests = requests_in(&delivery, instance, false);
            }
            for (occupant, request) in &requests {
                rooms.resume_wait((occupant, request), &location);
                catch_up(router, rooms, (occupant, request), location.stream, now);
            }
            self.send_to_instances(router, joins);
            let rooms = &mut joins.rooms;
            rooms.gates.stranded.note_traffic(&domains, now);
            let is_stranded = |stanza: &Stanza| {
                rooms
                    .gates
                    .stranded
                    .contains(stanza.span.of(&delivery.bytes))
            };
            let (outbox, stream) = (&instance.outbox, location.stream);
            let mut gates = requests
                .iter()
                .map(|(user, request)| rooms.gate_for(user, request, stream));
            let has_moved = requests.iter().any(|(user, request)| {
                matches!(request, UserRequest::Other) && rooms.has_moved_from(user, stream)
            }) || (delivery.stanzas().iter())
                .any(|stanza| misses_its_gate(router, rooms, (&delivery.bytes, stanza), stream));
            // A closed outbox returns its stanzas, which then follow their joins.
            let has_moved = has_moved && outbox.close_reason().is_none();
            // Replayed joins can fill the outbox, which must not make other stanzas bounce.
            let is_diverted = has_discards
                || has_moved
                || delivery.stanzas().iter().any(is_stranded)
                || gates.any(|gate| gate.is_some())
                || outbox.is_at_hard_limit() && !is_steady(rooms);
            let stray = leaves_in(&requests, &delivery, |occupant| {
                is_stray_leave(router, rooms, occupant, stream)
            });
            let unrecorded = leaves_in(&requests, &delivery, |occupant| {
                !rooms.notices.has_just_ended(occupant, now)
            });
            let result = match domains.first().filter(|_| is_diverted) {
                Some(domain) => T::divert(delivery, outbox, |kept| {
                    hold(router, rooms, (domain, stream), kept)
                }),
                None => push(Recorded(delivery)),
            };
            if result.is_taken() {
                for request in requests {
                    rooms.delivered(location, request, (now, time));
                }
                for (occupant, leave) in stray {
                    rooms.keep_leave(occupant, &leave, now);
                }
                for leave in unrecorded {
                    rooms.publish_leave(location, leave, (now, time));
                }
            }
            result
        })
    }
}

/// Replays the joins that `request` needs to `stream`, if they are still elsewhere.
fn catch_up(
    router: &dyn RoomRouter,
    rooms: &mut Rooms,
    (occupant, request): (&Arc<Occupant>, &UserRequest),
    stream: InstanceStreamId,
    now: Instant,
) {
    let logins = match request {
        UserRequest::Join(_) => return,
        UserRequest::Private => rooms.logins_elsewhere(occupant, stream),
        _ => Vec::new(),
    };
    if logins.is_empty() && !rooms.is_on_other_stream(occupant, stream) {
        return;
    }
    router.view(&occupant.domain, &mut |view| {
        let Some(member) = view.members.iter().find(|member| member.stream == stream) else {
            return;
        };
        rooms.catch_up(occupant, member, view, now);
        for login in &logins {
            let has_same_route = match view.policy {
                Policy::Standby | Policy::Sender => true,
                Policy::Recipient => view.target_instance(login) == Some(member),
                _ => view.members.len() == 1,
            };
            if has_same_route {
                rooms.catch_up(login, member, view, now);
            }
        }
    });
}

/// Whether `stanza` is a private message that has left a gate, and comes back to `stream` just after its
/// user's join has moved away. No gate would restore its order there.
fn misses_its_gate(
    router: &dyn RoomRouter,
    rooms: &Rooms,
    (bytes, stanza): (&[u8], &Stanza),
    stream: InstanceStreamId,
) -> bool {
    let mut misses = false;
    if !rooms.gates.orders.is_empty()
        && let Some((addresses, request @ UserRequest::Private)) = UserRequest::parse(bytes, stanza)
        && rooms.has_returned_without_join(&addresses, stanza.span.of(bytes), stream)
        && rooms.gate_for(&addresses, &request, stream).is_none()
    {
        // Under `recipient`, it does not follow the join.
        router.view(&addresses.domain, &mut |view| {
            misses = view.policy != Policy::Recipient;
        });
    }
    misses
}

/// Whether the join of `occupant` was at another instance than `stream`, which gets its leave. That
/// one would keep the user in the room, unless it is inactive and has been told already.
fn is_stray_leave(
    router: &dyn RoomRouter,
    rooms: &Rooms,
    occupant: &Occupant,
    stream: InstanceStreamId,
) -> bool {
    let mut is_stray = false;
    if let Some((_, last)) = rooms.notices.last_join(occupant)
        && last.stream != stream
    {
        router.view(&occupant.domain, &mut |view| {
            is_stray = match view.current_instance(&last) {
                Some(instance) => instance.is_active || !instance.is_connected,
                None => view.may_return(&last),
            };
        });
    }
    is_stray
}

/// The leaves in `delivery`, whose `requests` these are, of the occupants that `is_wanted` selects.
fn leaves_in(
    requests: &[(Arc<Occupant>, UserRequest)],
    delivery: &FramedDelivery,
    is_wanted: impl Fn(&Occupant) -> bool,
) -> Vec<(Arc<Occupant>, Bytes)> {
    let is_wanted = |(occupant, request): &(Arc<Occupant>, UserRequest)| {
        matches!(request, UserRequest::Leave) && is_wanted(occupant)
    };
    if !requests.iter().any(is_wanted) {
        return Vec::new();
    }
    let leave_in = |stanza: &Stanza| {
        let (occupant, _) = UserRequest::parse(&delivery.bytes, stanza).filter(is_wanted)?;
        Some((
            occupant,
            delivery.bytes.slice_ref(stanza.span.of(&delivery.bytes)),
        ))
    };
    delivery.stanzas().iter().filter_map(leave_in).collect()
}

/// The domains that `delivery` is for: usually one.
fn recipient_domains(delivery: &FramedDelivery) -> Vec<Domain> {
    let (mut domains, mut last): (_, &[u8]) = (Vec::new(), b"");
    for stanza in delivery.stanzas() {
        let spelling = jid::domain_of(stanza.recipient_in(&delivery.bytes));
        if std::mem::replace(&mut last, spelling) != spelling {
            domains.extend(jid::prepared_domain(spelling));
        }
    }
    domains
}

/// The requests that the access rule of `instance` admits. With `only_changes`, those that can
/// change a join.
fn requests_in(
    delivery: &FramedDelivery,
    instance: &LocalInstance,
    only_changes: bool,
) -> Vec<(Arc<Occupant>, UserRequest)> {
    let (bytes, access) = (&delivery.bytes, instance.outbox.access());
    let is_wanted = |stanza: &&Stanza| {
        (!only_changes || UserRequest::may_change_join(bytes, stanza))
            && (access.as_ref())
                .is_none_or(|it| it.decide(stanza.sender_in(bytes)) != Decision::Deny)
    };
    let stanzas = delivery.stanzas().iter().filter(is_wanted);
    stanzas
        .filter_map(|it| UserRequest::parse(bytes, it))
        .collect()
}

/// Takes `delivery` over, and puts the stanzas that must wait behind their gates. Bounces the
/// messages that a room would discard, because their sender's join has moved away or failed.
fn hold(
    router: &dyn RoomRouter,
    rooms: &mut Rooms,
    (domain, stream): (&Domain, InstanceStreamId),
    mut delivery: FramedDelivery,
) {
    // A link cannot report on stanzas that are written out of order.
    if let Some(receipt) = delivery.take_receipt() {
        receipt.written();
        router.adopt(delivery.unframed());
    }
    let bytes = delivery.bytes.clone();
    let gate_of = |stanza: &Stanza| {
        let (occupant, request) = UserRequest::parse(&bytes, stanza)?;
        let join = rooms.gate_for(&occupant, &request, stream)?;
        // Each waits for its own time.
        Some((stanza.span.start, join.clone(), occupant))
    };
    let has_moved = |stanza: &Stanza| {
        stanza.type_in(&bytes) == "groupchat"
            && UserRequest::parse(&bytes, stanza)
                .is_some_and(|(occupant, _)| rooms.has_moved_from(&occupant, stream))
    };
    let parts = split(delivery, |stanza| {
        (
            gate_of(stanza),
            is_inconclusive_check(&bytes, stanza),
            has_moved(stanza)
                || misses_its_gate(router, rooms, (&bytes, stanza), stream)
                || rooms.gates.stranded.contains(stanza.span.of(&bytes)),
        )
    });
    for ((gate, is_discarded, is_refused), mut delivery) in parts {
        match gate {
            _ if is_discarded => router.discard(&delivery, "the user stays in the room"),
            _ if is_refused => rooms.gates.refuse(delivery),
            Some((_, join, occupant)) => {
                // A slice would keep its whole read buffer.
                delivery.bytes = Bytes::copy_from_slice(&delivery.bytes);
                rooms.hold(&join, &occupant, delivery, Instant::now());
            }
            None => rooms.gates.pass(ReleasedDelivery {
                domain: domain.clone(),
                stream: Some(stream),
                delivery,
            }),
        }
    }
}
