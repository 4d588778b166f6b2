//! Picks the stanzas that the state machine needs to see: those for an instance with `rejoin`, those that
//! a connection sends, and those that bounce. Most stanzas take no lock, or one without any parsing.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::{Decision, Delivery, Domain, Outbox, Stanza, jid};
use tokio::time::Instant;

use super::driver::{Rejoin, RoomRouter};
use super::join::Place;
use super::machine::Wait;
use super::xml::{Element, Occupant};
use crate::instances::LocalInstance;
use crate::stanzas::{FramedDelivery, split};
use crate::undeliverable::Undeliverable;

/// For so long after a resumption, a room can confirm a join that reached it through another node.
const RESUMED_TIME: Duration = Duration::from_secs(30);

/// Takes over a delivery in place of an outbox.
pub(crate) type Keep<'a> = &'a mut dyn FnMut(FramedDelivery);

/// A connection whose stanzas are watched.
pub(crate) struct RoomSource {
    /// Present with `rejoin`. The connection's last input can outlast its registration.
    instance: Option<Arc<LocalInstance>>,
    resumed_at: Option<Instant>,
}

impl Rejoin {
    /// False if `delivery` can go to `instance` without [`Self::deliver`].
    pub(crate) fn concerns(&self, instance: &LocalInstance, delivery: &FramedDelivery) -> bool {
        let (bytes, stanzas) = (&delivery.bytes[..], delivery.stanzas());
        let is_busy = |(domain, _): (Domain, _)| {
            let stream = instance.stream().id(self.cluster.topology.own_node());
            !self.read(|rooms| rooms.is_steady(&domain, stream))
        };
        // Only a subdomain's name stands for several domains.
        let samples = stanzas.get(..1).filter(|_| !instance.name.is_subdomain);
        let changes_join = |stanza| Element(bytes, stanza).may_change_join();
        stanzas.iter().any(changes_join) || runs(bytes, samples.unwrap_or(stanzas)).any(is_busy)
    }

    /// Lets `push` queue `delivery` for `instance`, or give it to a [`Keep`] if some of it must wait.
    /// `push` returns whether it has done so. `is_late` tells from a stanza's domain and sender whether
    /// newer stanzas may have come by another route.
    pub(crate) fn deliver<T>(
        &self,
        router: &dyn RoomRouter,
        (instance, delivery): (&LocalInstance, FramedDelivery),
        is_late: impl Fn(&Domain, &[u8]) -> bool,
        push: impl FnOnce(FramedDelivery, Option<Keep<'_>>) -> (bool, T),
    ) -> T {
        let (here, outbox) = (self.place_of(instance), &instance.outbox);
        let (bytes, access) = (&delivery.bytes.clone()[..], outbox.access());
        let is_denied =
            |from| (access.as_ref()).is_some_and(|it| it.decide(from) == Decision::Deny);
        // The lock is held throughout, so that the instance's response finds the user's request.
        self.with_steps(router, |rooms, flush| {
            let (mut changes, mut waits, mut busy) = (Vec::new(), Vec::new(), None);
            for (domain, run) in runs(bytes, delivery.stanzas()) {
                let is_steady = rooms.is_steady(&domain, here.stream);
                for stanza in run.iter().filter(|it| !is_denied(it.sender_in(bytes))) {
                    let element = Element(bytes, stanza);
                    if element.may_change_join() {
                        if is_late(&domain, element.from()) && rooms.is_new_join(element) {
                            waits.push((stanza.span.start, Wait::Never));
                            busy = Some(domain.clone());
                            continue;
                        }
                        changes.push(*stanza);
                    }
                    let wait = (!is_steady).then(|| rooms.admit(&domain, &here, element));
                    waits.extend(wait.flatten().map(|wait| (stanza.span.start, wait)));
                }
                busy = busy.or_else(|| (!is_steady).then_some(domain));
            }
            flush(rooms);
            // Questions and replays can fill the outbox, which must not make other stanzas bounce.
            let is_kept = !waits.is_empty() || busy.is_some() && outbox.is_at_hard_limit();
            let wait_of = |stanza: &Stanza| {
                let index = waits.binary_search_by_key(&stanza.span.start, |(start, _)| *start);
                let (element, wait) = (Element(bytes, stanza), waits[index.ok()?].1);
                Some((Occupant::prepare(element.to(), element.from())?, wait))
            };
            let mut keep = |delivery| {
                for (wait, part) in split(delivery, wait_of) {
                    let own = wait.as_ref().and_then(|(occupant, _)| occupant.domain());
                    if let Some(domain) = own.or_else(|| busy.clone()) {
                        rooms.keep(&(domain, here.stream), wait, part);
                    }
                }
            };
            let (is_taken, result) = push(delivery, is_kept.then_some(&mut keep));
            for stanza in changes.iter().filter(|_| is_taken) {
                rooms.delivered(&here, Element(bytes, stanza));
            }
            result
        })
    }

    /// Whether `stanza` is the join of a user who is not in that room.
    pub(crate) fn is_new_join(&self, stanza: Element<'_>) -> bool {
        stanza.is_join() && self.read(|rooms| rooms.is_new_join(stanza))
    }

    pub(crate) fn source(&self, outbox: &Outbox) -> RoomSource {
        let instance = self.cluster.locals.owner_of(outbox);
        let instance = instance.filter(|instance| instance.rejoins());
        let resumed = instance.as_ref().filter(|it| self.cluster.has_resumed(it));
        RoomSource {
            resumed_at: resumed.map(|_| Instant::now()),
            instance,
        }
    }

    /// Updates the record from the stanzas that `source` sends. If any are withheld, returns the
    /// remaining ones to route.
    #[inline]
    pub(crate) fn watch(
        &self,
        router: &dyn RoomRouter,
        source: &RoomSource,
        (bytes, stanzas): (&Bytes, &[Stanza]),
    ) -> Option<Vec<Stanza>> {
        let rejoins = source.instance.is_some();
        let has_joins = rejoins && self.recorded_joins() > 0;
        let is_watched = |it: Element<'_>| {
            it.is_own() || rejoins && it.is_presence() || has_joins && it.is_private_message()
        };
        stanzas.iter().find(|it| is_watched(Element(bytes, it)))?;
        let here = source.instance.as_deref().map(|it| self.place_of(it));
        let resumed = source
            .resumed_at
            .is_some_and(|at| at.elapsed() < RESUMED_TIME);
        let (routed, withheld): (Vec<Stanza>, Vec<Stanza>) = self.with_rooms(router, |rooms| {
            let mut is_routed =
                |it: Element<'_>| !is_watched(it) || rooms.sent(here.as_ref(), resumed, it);
            stanzas.iter().partition(|it| is_routed(Element(bytes, it)))
        });
        for stanza in &withheld {
            let stanza = Delivery::reply(bytes.slice_ref(stanza.span.of(bytes)), 1);
            router.refuse(&stanza, None);
        }
        (!withheld.is_empty()).then_some(routed)
    }

    /// The `stanzas` of `delivery` are about to bounce or be dropped. A user and a room would then
    /// disagree on a leave, or on a self-presence.
    pub(crate) fn watch_bounce(&self, delivery: &Delivery, stanzas: &[Stanza], why: Undeliverable) {
        use Undeliverable::{PeerGone, PeerUnreachable, Unacknowledged, Uncertain, UplinkDown};
        let is_fault = [
            PeerGone,
            PeerUnreachable,
            Unacknowledged,
            Uncertain,
            UplinkDown,
        ]
        .contains(&why);
        let origin = delivery.origin.as_ref();
        let rejoins = origin.is_some_and(|it| it.sender.outbox.instance_options().rejoin);
        for stanza in stanzas.iter().map(|it| Element(&delivery.bytes, it)) {
            if is_fault && (rejoins || stanza.is_own()) && stanza.may_be_self_presence() {
                self.lock().0.repeat_presence(stanza);
            } else if self.recorded_joins() > 0 && stanza.has_type("unavailable") {
                self.lock().0.end_join_of(stanza);
            } else {
                continue;
            }
            self.changes.raise();
            self.timers.raise();
        }
    }

    /// Whether a room's presence or groupchat message must be dropped, because its bounce could
    /// make the room remove an occupant (contract C6). `is_outage` is true if an uplink has failed
    /// to take it.
    pub(crate) fn spares(&self, stanza: Element<'_>, is_outage: bool) -> bool {
        let occupant = is_outage.then(|| Occupant::prepare(stanza.from(), stanza.to()));
        let is_recorded = |it: Occupant| self.read(|rooms| rooms.cx.record.find(&it).is_some());
        stanza.is_own() || occupant.flatten().is_some_and(is_recorded)
    }

    /// Whether `instance` has yet to respond to a user's join.
    pub(crate) fn owes_response(&self, instance: &LocalInstance) -> bool {
        let stream = instance.stream().id(self.cluster.topology.own_node());
        instance.rejoins() && self.read(|rooms| rooms.owes_response(stream))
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
fn runs<'a>(bytes: &'a [u8], all: &'a [Stanza]) -> impl Iterator<Item = (Domain, &'a [Stanza])> {
    let spelling = |stanza: &Stanza| jid::domain_of(stanza.recipient_in(bytes));
    let runs = all.chunk_by(move |a, b| spelling(a) == spelling(b));
    runs.filter_map(move |run| Some((jid::prepared_domain(spelling(&run[0])).ok()?, run)))
}
