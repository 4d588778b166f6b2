//! Shows [`Rooms`](super::Rooms) the presence that connections send, whatever becomes of it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use switchyard_listener::{Delivery, Outbox, Stanza, StanzaCondition, StanzaKind, jid};
use tokio::time::Instant;

use super::presence::{Occupant, RoomNotice, UserRequest};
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
    instance: Option<Arc<LocalInstance>>,
    ends: UncertainEnds,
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
    ) -> Option<Bytes> {
        if self.is_replaying.load(Ordering::Acquire) && source.rejoining().is_some() {
            let users = stanzas
                .iter()
                .filter_map(|it| jid::bare_prepared(it.recipient_in(bytes)).ok());
            let gates = &mut self.state.lock().rooms.gates;
            users.for_each(|it| gates.mark_addressed(&it));
        }
        if stanzas.iter().all(|it| it.kind != StanzaKind::Presence) {
            return None;
        }
        if self.recorded_joins() > 0 {
            let leaving = stanzas
                .iter()
                .filter_map(|it| UserRequest::leaving_occupant(bytes, it));
            let leaving: Vec<_> = leaving.collect();
            if !leaving.is_empty() {
                let now = Instant::now();
                self.with_rooms(router, |joins| {
                    leaving.iter().for_each(|it| joins.rooms.leave(it, now))
                });
            }
        }
        source.rejoining()?;
        let notices = stanzas.iter().map(|it| self.notice_of(source, bytes, it));
        let (notices, now): (Vec<_>, _) = (notices.collect(), Instant::now());
        let (routed, withheld): (Vec<_>, Vec<_>) = self.with_rooms(router, |joins| {
            let decisions = notices.into_iter().map(|it| {
                it.is_none_or(|(stream, notice)| joins.rooms.notice(stream, notice, now))
            });
            let stanzas = stanzas.iter().map(|it| bytes.slice_ref(it.span.of(bytes)));
            stanzas
                .zip(decisions)
                .partition(|(_, is_routed)| *is_routed)
        });
        for (stanza, _) in &withheld {
            let stanza = Delivery::reply(stanza.clone(), 1);
            router.discard(&stanza, "the user stays in the room");
        }
        let routed = || routed.iter().flat_map(|it| it.0.iter().copied()).collect();
        (!withheld.is_empty()).then(routed)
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
    ) -> Option<Delivery> {
        use StanzaCondition::{NotAllowed, RemoteServerNotFound};
        let (bytes, origin) = (&delivery.bytes, delivery.origin.as_ref());
        let rejoins = origin.is_some_and(|it| it.sender.outbox.instance_options().rejoin);
        if self.recorded_joins() == 0 && !rejoins {
            return None;
        }
        let is_reachable = !matches!(why.error().0, NotAllowed | RemoteServerNotFound);
        let mut removals = Vec::new();
        for stanza in stanzas.iter().filter(|it| it.kind == StanzaKind::Presence) {
            if let Some((occupant, UserRequest::Join(_))) = UserRequest::parse(bytes, stanza) {
                let mut joins = self.state.lock();
                joins.rooms.join_bounced(&occupant, Instant::now());
                // Wakes [`Self::run`], which sends any output.
                self.changes.raise();
            } else if is_reachable
                && stanza.type_in(bytes) == "unavailable"
                && let Some(notice) = RoomNotice::parse(bytes, stanza)
            {
                removals.extend(self.state.lock().rooms.replace_lost_notice(notice, rejoins));
            }
        }
        let (bytes, count) = concat(removals.iter());
        (count > 0).then(|| Delivery::reply(bytes, count))
    }

    /// `stanza` as the presence of a room that `source` serves with `rejoin`, and its stream.
    fn notice_of(
        &self,
        source: &PresenceSource,
        bytes: &[u8],
        stanza: &Stanza,
    ) -> Option<(InstanceStreamId, (Arc<Occupant>, RoomNotice))> {
        let (outbox, notice) = (source.rejoining()?, RoomNotice::parse(bytes, stanza)?);
        let (cluster, domain) = (&self.cluster, &notice.0.domain);
        let serves = |it: &Arc<LocalInstance>| cluster.domains_of(&it.name).any(|it| it == *domain);
        let instance = cluster.locals.with_outbox(domain.as_str(), outbox);
        let instance = instance
            .or_else(|| cluster.locals.leaving_with(domain.as_str(), outbox))
            .or_else(|| source.instance.clone().filter(serves))?;
        Some((instance.stream().id(cluster.topology.own_node()), notice))
    }
}
