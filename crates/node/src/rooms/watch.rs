//! Shows [`Rooms`](super::Rooms) the presence that connections send, whatever becomes of it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use memchr::memmem;
use parking_lot::MutexGuard;
use switchyard_listener::{Delivery, Outbox, Stanza, StanzaCondition, StanzaKind};
use tokio::time::Instant;

use super::guards::bounced_leaves::BouncedLeave;
use super::join::JoinId;
use super::presence::{
    Occupant, RoomNotice, RoomReport, UserRequest, is_own_removal, is_own_response,
};
use super::rejoin::{Rejoin, RoomRouter, concat};
use super::undelivered::UncertainEnds;
use crate::instances::{InstanceStreamId, LocalInstance};
use crate::stanzas::stanzas_in;
use crate::undeliverable::Undeliverable;

/// A connection whose presence is watched.
pub(crate) struct PresenceSource {
    /// `None` for a server.
    outbox: Option<Arc<Outbox>>,
    /// Present with `rejoin`, because the connection's last input can outlast its registration.
    pub(super) instance: Option<Arc<LocalInstance>>,
    ends: UncertainEnds,
    /// An uplink's connection that was replaced. Its remaining input is old.
    pub(crate) is_replaced: bool,
}

impl PresenceSource {
    /// Its outbox, if its listener has `rejoin`.
    fn rejoining(&self) -> Option<&Outbox> {
        let outbox = self.outbox.as_deref();
        outbox.filter(|it| it.instance_options().rejoin)
    }
}

impl Rejoin {
    /// `outbox` is that of a component, or `None` for a server.
    pub(crate) fn source(&self, outbox: Option<Arc<Outbox>>) -> PresenceSource {
        let mut source = PresenceSource {
            outbox,
            instance: None,
            ends: UncertainEnds::default(),
            is_replaced: false,
        };
        source.instance = source
            .rejoining()
            .and_then(|it| self.cluster.locals.owner_of(it));
        source
    }

    /// Updates the record from the stanzas that `source` sends. If any are withheld, returns the
    /// remaining ones to route.
    pub(crate) fn watch_presence(
        &self,
        router: &dyn RoomRouter,
        source: &PresenceSource,
        bytes: &Bytes,
        stanzas: &[Stanza],
    ) -> Option<Vec<Stanza>> {
        let (rejoins, is_replaying) = match source.rejoining() {
            Some(_) => (true, self.is_replaying.load(Ordering::Acquire)),
            None => (false, false),
        };
        let is_watched = |it: &Stanza| {
            it.kind == StanzaKind::Presence || rejoins && RoomReport::may_be(bytes, it)
        };
        if !is_replaying && !stanzas.iter().any(is_watched) {
            return None;
        }
        if self.recorded_joins() > 0 {
            let leaving = stanzas
                .iter()
                .filter_map(|it| UserRequest::leaving_occupant(bytes, it));
            let leaving: Vec<_> = leaving.collect();
            if !leaving.is_empty() {
                let (revision, now) = (self.cluster.topology.revision(), Instant::now());
                self.with_rooms(router, |joins| {
                    for occupant in &leaving {
                        joins.rooms.start_transit(occupant, revision, now);
                    }
                });
            }
        }
        if source.is_replaced || source.outbox.is_none() && !self.cluster.topology.has_lease() {
            let mut kept = stanzas.to_vec();
            kept.retain(|stanza| !self.drop_late_join(router, bytes, stanza, source.is_replaced));
            return Some(kept);
        }
        source.rejoining()?;
        let notices = stanzas.iter().map(|it| self.notice_of(source, bytes, it));
        let (notices, now): (Vec<_>, _) = (notices.collect(), Instant::now());
        let own = self.cluster.topology.own_node();
        let stream = source.instance.as_ref().map(|it| it.stream().id(own));
        let (routed, withheld): (Vec<_>, Vec<_>) = self.with_rooms(router, |joins| {
            let rooms = &mut joins.rooms;
            let decisions = stanzas.iter().zip(notices).map(|(stanza, notice)| {
                if let Some(report) = RoomReport::parse(bytes, stanza)
                    && let Some(stream) = self.stream_of(source, &report.0)
                {
                    rooms.report(stream, report, now);
                }
                !is_own_response(bytes, stanza)
                    && stream.is_none_or(|it| rooms.observe(it, (bytes, stanza), now))
                    && notice.is_none_or(|(stream, notice)| rooms.notice(stream, notice, now))
            });
            let decided = stanzas.iter().zip(decisions);
            decided.partition(|(_, is_routed)| *is_routed)
        });
        for (stanza, _) in &withheld {
            let stanza = Delivery::reply(bytes.slice_ref(stanza.span.of(bytes)), 1);
            router.discard(&stanza, "the user stays in the room");
        }
        (!withheld.is_empty()).then(|| routed.into_iter().map(|it| *it.0).collect())
    }

    /// Updates the record from the stanzas that `source` resends under `<uncertain/>`. Call
    /// [`Self::end_uncertain`] after the last.
    pub(crate) fn watch_uncertain(
        &self,
        router: &dyn RoomRouter,
        source: &mut PresenceSource,
        bytes: &[u8],
        stanzas: &[Stanza],
    ) {
        let is_watched =
            |it: &&Stanza| it.kind == StanzaKind::Presence && self.recorded_joins() > 0;
        for stanza in stanzas.iter().filter(is_watched) {
            let request = UserRequest::parse(bytes, stanza);
            let request = request.filter(|_| stanza.type_in(bytes) != "error");
            let notice = self.notice_of(source, bytes, stanza);
            self.with_rooms(router, |joins| {
                let (rooms, ends) = (&mut joins.rooms, &mut source.ends);
                if let Some(request) = request {
                    rooms.uncertain_request(request, ends);
                }
                if let Some((stream, notice)) = notice {
                    rooms.uncertain_notice(stream, notice, ends, Instant::now());
                }
            });
        }
    }

    /// Ends the joins that the uncertain stanzas of `source` have left ended.
    pub(crate) fn end_uncertain(&self, router: &dyn RoomRouter, source: &mut PresenceSource) {
        let ends = std::mem::take(&mut source.ends);
        if !ends.is_empty() {
            self.with_rooms(router, |it| it.rooms.end_uncertain(ends, Instant::now()));
        }
    }

    /// Prepares the record for `source` to send the stanzas in `bytes` again after its move.
    pub(crate) fn watch_recalled(
        &self,
        router: &dyn RoomRouter,
        source: &PresenceSource,
        bytes: &[u8],
    ) {
        for stanza in source
            .rejoining()
            .map_or_else(Vec::new, |_| stanzas_in(bytes))
        {
            if let Some((stream, notice)) = self.notice_of(source, bytes, &stanza) {
                let now = Instant::now();
                self.with_rooms(router, |it| it.rooms.recalled_notice(stream, notice, now));
            }
        }
    }

    /// Ends the requested joins among the `stanzas` of `delivery`, which are about to bounce or be
    /// dropped. Returns the presence for the users who would miss that they are out of a room.
    pub(crate) fn watch_bounces(
        &self,
        delivery: &Delivery,
        stanzas: &[Stanza],
        why: Undeliverable,
        is_remote: impl Fn(&[u8]) -> bool,
    ) -> Option<Delivery> {
        use StanzaCondition::{NotAllowed, RemoteServerNotFound};
        let (bytes, origin) = (&delivery.bytes, delivery.origin.as_ref());
        let rejoins = origin.is_some_and(|it| it.sender.outbox.instance_options().rejoin);
        let is_reachable = !matches!(why.error().0, NotAllowed | RemoteServerNotFound);
        let (mut removals, now) = (Vec::new(), Instant::now());
        for stanza in stanzas.iter().filter(|it| it.kind == StanzaKind::Presence) {
            let may_be_exit = is_reachable
                && stanza.type_in(bytes) == "unavailable"
                && memmem::find(stanza.span.of(bytes), b"110").is_some()
                && (rejoins || !is_remote(stanza.sender_in(bytes)));
            let notice = may_be_exit.then(|| RoomNotice::parse(bytes, stanza));
            let notice = notice.flatten();
            let notice = notice.filter(|it| it.1.bounces.is_none() || why.is_temporary());
            // A leave may have ended the last join.
            let is_watched = self.recorded_joins() > 0 || stanza.type_in(bytes) == "unavailable";
            let request = is_watched.then(|| UserRequest::parse(bytes, stanza));
            let rooms = || MutexGuard::map(self.state.lock(), |it| &mut it.rooms);
            match (notice, request.flatten()) {
                (Some(it), _) => removals.extend(rooms().replace_lost_notice(it, rejoins, now)),
                (_, Some((user, UserRequest::Join(_)))) => {
                    rooms().join_bounced(&user, delivery.is_fenced(), now)
                }
                (_, Some((user, UserRequest::Leave))) => {
                    let leave = BouncedLeave {
                        time: JoinId::time_before(delivery.since.elapsed()),
                        revision: self.cluster.topology.revision(),
                    };
                    let mut rooms = rooms();
                    rooms.end_transit(&user, now);
                    rooms.notices.left(&user, None);
                    if why.is_temporary() {
                        rooms.bounced_leaves.add(Arc::clone(&user), leave);
                        rooms.keep_leave(user, stanza.span.of(bytes), now);
                    }
                }
                _ => continue,
            }
            // Wakes [`Self::run`], which sends any output.
            self.changes.raise();
        }
        if why.is_temporary() {
            self.watch_session_ends(bytes, stanzas, now);
        }
        let (bytes, count) = concat(removals.iter());
        (count > 0).then(|| Delivery::reply(bytes, count))
    }

    fn watch_session_ends(&self, bytes: &[u8], stanzas: &[Stanza], now: Instant) {
        let errors = stanzas
            .iter()
            .filter(|it| it.kind == StanzaKind::Message && UserRequest::may_change_join(bytes, it));
        let gone = errors.filter_map(|it| match UserRequest::parse(bytes, it)? {
            (occupant, UserRequest::Gone | UserRequest::Leave) => Some(occupant),
            _ => None,
        });
        let gone = Vec::from_iter(gone);
        if !gone.is_empty() {
            self.state.lock().rooms.session_ends_lost(&gone, now);
            self.changes.raise();
        }
    }

    /// Whether a room's presence or groupchat message must be dropped, because its bounce could
    /// make the room remove an occupant (contract C6). `is_outage` is true if an uplink has failed
    /// to take it.
    pub(crate) fn spares(&self, bytes: &[u8], stanza: &Stanza, is_outage: bool) -> bool {
        let is_own = is_own_removal(bytes, stanza);
        let is_in_room = |it: Arc<Occupant>| self.state.lock().rooms.is_in_room(&it);
        is_own || is_outage && Occupant::receiving(bytes, stanza).is_some_and(is_in_room)
    }

    /// `stanza` as the presence of a room that `source` serves with `rejoin`, and its stream.
    fn notice_of(
        &self,
        source: &PresenceSource,
        bytes: &[u8],
        stanza: &Stanza,
    ) -> Option<(InstanceStreamId, (Arc<Occupant>, RoomNotice))> {
        let notice = source
            .rejoining()
            .and_then(|_| RoomNotice::parse(bytes, stanza))?;
        Some((self.stream_of(source, &notice.0)?, notice))
    }

    /// The stream of `source`, if it serves the room of `occupant` with `rejoin`.
    fn stream_of(&self, source: &PresenceSource, occupant: &Occupant) -> Option<InstanceStreamId> {
        let (outbox, cluster, domain) = (source.rejoining()?, &self.cluster, &occupant.domain);
        let serves = |it: &Arc<LocalInstance>| cluster.domains_of(&it.name).any(|it| it == *domain);
        let instance = cluster.locals.with_outbox(domain.as_str(), outbox);
        let instance = instance
            .or_else(|| cluster.locals.leaving_with(domain.as_str(), outbox))
            .or_else(|| source.instance.clone().filter(serves))?;
        Some(instance.stream().id(cluster.topology.own_node()))
    }
}
