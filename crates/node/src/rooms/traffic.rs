//! Shows [`Rooms`] the stanzas that it needs: those for an instance with `rejoin`, those that a connection
//! sends, and those that bounce. Most stanzas take no lock, or one without any parsing.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::{Decision, Delivery, Domain, Outbox, Stanza, StanzaKind, jid};
use tokio::time::Instant;

use super::driver::{Rejoin, RoomRouter, wall_clock};
use super::join::Place;
use super::machine::{Rooms, Wait};
use super::xml::{Occupant, UserStanza, is_own, is_private_message, may_be_self_presence};
use crate::instances::LocalInstance;
use crate::stanzas::{FramedDelivery, split};
use crate::undeliverable::Undeliverable;

/// For so long after a resumption, a room can confirm a join that reached it through another node.
const RESUMED_TIME: Duration = Duration::from_secs(30);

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
    /// For [`RoomRouter::release`].
    pub(crate) fn released(delivery: Delivery) -> Self {
        Self(delivery.into())
    }

    pub(crate) fn into_framed(self) -> FramedDelivery {
        self.0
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

/// A connection whose stanzas are watched.
#[derive(Default)]
pub(crate) struct RoomSource {
    /// Present with `rejoin`. The connection's last input can outlast its registration.
    instance: Option<Arc<LocalInstance>>,
    resumed_at: Option<Instant>,
}

/// One of a user's stanzas in a delivery.
struct Inbound {
    start: u32,
    occupant: Occupant,
    stanza: UserStanza,
    wait: Option<Wait>,
}

impl Rejoin {
    /// Queues `delivery` for `instance` with `push`, except for the stanzas that must wait for a join.
    #[inline]
    pub(crate) fn deliver_after_joins<T: PushOutcome>(
        &self,
        router: &dyn RoomRouter,
        instance: Option<&LocalInstance>,
        delivery: FramedDelivery,
        push: impl FnOnce(Recorded) -> T,
    ) -> T {
        match instance.filter(|it| it.rejoins() && self.concerns_joins(it, &delivery)) {
            Some(instance) => self.push_behind_joins(router, instance, delivery, push),
            None => push(Recorded(delivery)),
        }
    }

    fn concerns_joins(&self, instance: &LocalInstance, delivery: &FramedDelivery) -> bool {
        let (bytes, stanzas) = (&delivery.bytes, delivery.stanzas());
        let is_steady = |domain: Domain| {
            let stream = instance.stream().id(self.cluster.topology.own_node());
            self.read(|rooms| rooms.is_steady(&domain, stream))
        };
        stanzas
            .iter()
            .any(|it| UserStanza::may_change_join(bytes, it))
            || self.recorded_joins() > 0
                && !runs(bytes, stanzas).all(|(domain, _)| is_steady(domain))
    }

    fn push_behind_joins<T: PushOutcome>(
        &self,
        router: &dyn RoomRouter,
        instance: &LocalInstance,
        delivery: FramedDelivery,
        push: impl FnOnce(Recorded) -> T,
    ) -> T {
        let (here, outbox) = (self.place_of(instance), &instance.outbox);
        let (bytes, access) = (delivery.bytes.clone(), outbox.access());
        let is_denied = |stanza: &Stanza| {
            (access.as_ref())
                .is_some_and(|it| it.decide(stanza.sender_in(&bytes)) == Decision::Deny)
        };
        // The lock is held throughout, so that the instance's response finds the user's request.
        self.with_steps(router, |rooms, flush| {
            let (mut inbound, mut busy) = (Vec::new(), None);
            for (domain, run) in runs(&bytes, delivery.stanzas()) {
                let is_steady = rooms.is_steady(&domain, here.stream);
                let is_wanted = |it: &&Stanza| {
                    (!is_steady || UserStanza::may_change_join(&bytes, it)) && !is_denied(it)
                };
                let wanted = run.iter().filter(is_wanted);
                inbound.extend(wanted.filter_map(|it| admit(rooms, (&domain, &here), &bytes, it)));
                busy = busy.or((!is_steady).then_some(domain));
            }
            flush(rooms);
            // Questions and replays can fill the outbox, which must not make other stanzas bounce.
            let is_diverted =
                inbound.iter().any(|it| it.wait.is_some()) || outbox.is_at_hard_limit();
            let result = match busy.filter(|_| is_diverted && outbox.close_reason().is_none()) {
                Some(domain) => T::divert(delivery, outbox, |delivery| {
                    for (wait, part) in take_over(router, delivery, &inbound) {
                        let own = wait.as_ref().and_then(|(occupant, _)| occupant.domain());
                        rooms.keep(
                            &(own.unwrap_or_else(|| domain.clone()), here.stream),
                            wait,
                            part,
                        );
                    }
                }),
                None => push(Recorded(delivery)),
            };
            if result.is_taken() {
                for Inbound {
                    occupant, stanza, ..
                } in inbound
                {
                    rooms.delivered(&here, occupant, stanza);
                }
            }
            result
        })
    }

    /// `outbox` is that of a component.
    pub(crate) fn source(&self, outbox: &Outbox) -> RoomSource {
        let instance = outbox
            .instance_options()
            .rejoin
            .then(|| self.cluster.locals.owner_of(outbox));
        let instance = instance.flatten();
        let has_resumed = instance
            .as_ref()
            .is_some_and(|it| self.cluster.has_resumed(it));
        RoomSource {
            instance,
            resumed_at: has_resumed.then(Instant::now),
        }
    }

    /// Updates the record from the stanzas that `source` sends. If any are withheld, returns the
    /// remaining ones to route.
    #[inline]
    pub(crate) fn watch(
        &self,
        router: &dyn RoomRouter,
        source: &RoomSource,
        bytes: &Bytes,
        stanzas: &[Stanza],
    ) -> Option<Vec<Stanza>> {
        let rejoins = source.instance.is_some();
        let has_joins = rejoins && self.recorded_joins() > 0;
        let is_watched = |it: &Stanza| {
            is_own(bytes, it)
                || rejoins && it.kind == StanzaKind::Presence
                || has_joins && is_private_message(bytes, it)
        };
        if !stanzas.iter().any(is_watched) {
            return None;
        }
        let here = source.instance.as_deref().map(|it| self.place_of(it));
        let has_resumed = source
            .resumed_at
            .is_some_and(|at| at.elapsed() < RESUMED_TIME);
        let (routed, withheld): (Vec<Stanza>, Vec<Stanza>) = self.with_rooms(router, |rooms| {
            let stanzas = stanzas.iter().copied();
            stanzas.partition(|it| {
                !is_watched(it) || rooms.sent(here.as_ref(), has_resumed, bytes, it)
            })
        });
        for stanza in &withheld {
            let stanza = Delivery::reply(bytes.slice_ref(stanza.span.of(bytes)), 1);
            router.discard(&stanza, "it concerns a replayed room join");
        }
        (!withheld.is_empty()).then_some(routed)
    }

    /// The `stanzas` of `delivery` are about to bounce or be dropped. A user and a room would then
    /// disagree on a leave, or on a self-presence.
    pub(crate) fn watch_bounces(
        &self,
        delivery: &Delivery,
        stanzas: &[Stanza],
        why: Undeliverable,
    ) {
        use Undeliverable::{PeerGone, PeerUnreachable, Unacknowledged, Uncertain, UplinkDown};
        let (bytes, origin) = (&delivery.bytes, delivery.origin.as_ref());
        let rejoins = origin.is_some_and(|it| it.sender.outbox.instance_options().rejoin);
        let is_fault = matches!(
            why,
            PeerGone | PeerUnreachable | Unacknowledged | Uncertain | UplinkDown
        );
        for stanza in stanzas.iter().filter(|it| it.kind == StanzaKind::Presence) {
            let is_from_room = is_fault
                && (rejoins || is_own(bytes, stanza))
                && may_be_self_presence(bytes, stanza);
            if is_from_room || self.recorded_joins() > 0 && stanza.type_in(bytes) == "unavailable" {
                let rooms = &mut self.state.lock().0;
                rooms.set_time(Instant::now(), wall_clock());
                match is_from_room {
                    true => drop(rooms.repeat_presence(bytes, stanza)),
                    false => rooms.end_join_of(bytes, stanza),
                }
                self.changes.raise();
                self.timers.raise();
            }
        }
    }

    /// Whether a room's presence or groupchat message must be dropped, because its bounce could
    /// make the room remove an occupant (contract C6). `is_outage` is true if an uplink has failed
    /// to take it.
    pub(crate) fn spares(&self, bytes: &[u8], stanza: &Stanza, is_outage: bool) -> bool {
        let is_recorded = |it: Occupant| self.read(|rooms| rooms.record().find(&it).is_some());
        is_own(bytes, stanza)
            || is_outage && Occupant::receiving(bytes, stanza).is_some_and(is_recorded)
    }

    /// The place of a join that `instance` confirms now.
    fn place_of(&self, instance: &LocalInstance) -> Place {
        let topology = &self.cluster.topology;
        Place {
            moves: 0,
            revision: topology.revision(),
            stream: instance.stream().id(topology.own_node()),
            connection: (topology.own_node(), instance.registration),
            hold: instance.hold,
            is_confirmed: true,
        }
    }
}

/// The runs of `stanzas` for one domain: usually one.
fn runs<'a>(
    bytes: &'a [u8],
    stanzas: &'a [Stanza],
) -> impl Iterator<Item = (Domain, &'a [Stanza])> {
    let spelling = |stanza: &Stanza| jid::domain_of(stanza.recipient_in(bytes));
    let runs = stanzas.chunk_by(move |a, b| spelling(a) == spelling(b));
    runs.filter_map(move |run| Some((jid::prepared_domain(spelling(&run[0])).ok()?, run)))
}

fn admit(
    rooms: &mut Rooms,
    at: (&Domain, &Place),
    bytes: &Bytes,
    stanza: &Stanza,
) -> Option<Inbound> {
    let read = UserStanza::read(bytes, stanza)?;
    if matches!(read, UserStanza::Bounce) && rooms.bounces_private_message(bytes, stanza) {
        return None;
    }
    let occupant = Occupant::sending(bytes, stanza)?;
    Some(Inbound {
        start: stanza.span.start,
        wait: rooms.admit(at, &occupant, &read),
        occupant,
        stanza: read,
    })
}

/// Makes this node responsible for `delivery`, and splits it by what its stanzas wait for.
fn take_over(
    router: &dyn RoomRouter,
    mut delivery: FramedDelivery,
    inbound: &[Inbound],
) -> Vec<(Option<(Occupant, Wait)>, Delivery)> {
    // A link cannot report on stanzas that are written out of order.
    if let Some(receipt) = delivery.take_receipt() {
        receipt.written();
        router.adopt(delivery.unframed());
    }
    split(delivery, |stanza| {
        let index = inbound.binary_search_by_key(&stanza.span.start, |it| it.start);
        let found = &inbound[index.ok()?];
        Some((found.occupant.clone(), found.wait?))
    })
}
