//! Follows the stanzas between users and the rooms of this node's instances (contract J1, J3).

use std::hash::BuildHasher;

use bytes::Bytes;
use switchyard_listener::{Delivery, Domain, Stanza, StanzaKind};
use switchyard_registry::Policy;

use super::context::Recipient;
use super::requests::Request;
use super::state::Rooms;
use super::waiting::Wait;
use crate::rooms::join::{Join, Place};
use crate::rooms::xml::{
    Affiliation, Occupant, Presence, Response, RoomPresence, RoomPresenceKind, UserStanza, is_own,
    may_be_self_presence, nick_of,
};

impl Rooms {
    /// A user's `stanza` is about to reach the instance at `here`. Returns what it must wait for.
    pub(in crate::rooms) fn admit(
        &mut self,
        (domain, here): (&Domain, &Place),
        occupant: &Occupant,
        stanza: &UserStanza,
    ) -> Option<Wait> {
        self.services.get(domain)?;
        let (service, cx) = self.service(domain);
        let join = cx.record.find(occupant);
        let wait = match (stanza, join) {
            (UserStanza::Update(_), Some(_)) => Some(Wait::Status),
            (UserStanza::ForRoom | UserStanza::Private { has_resource: true }, Some(_)) => {
                Some(Wait::Room)
            }
            (UserStanza::Private { .. }, None) => Some(Wait::Login),
            _ => None,
        };
        if let Some(join) = join.filter(|it| wait.is_some() && it.place.stream != here.stream) {
            service.follow_traffic(cx, join.clone(), here);
        }
        let policy = service.view.policy;
        let stream = service.stream(here.stream, cx.now)?;
        stream.takeover.ask_ahead(cx, occupant.room());
        wait.filter(|wait| stream.must_wait(cx, policy, occupant, *wait))
    }

    /// Takes over `delivery`, which must `wait` or else follows the stanzas that were released so far.
    pub(in crate::rooms) fn keep(
        &mut self,
        recipient: &Recipient,
        wait: Option<(Occupant, Wait)>,
        delivery: Delivery,
    ) {
        let (service, cx) = self.service(&recipient.0);
        match wait.zip(service.stream(recipient.1, cx.now)) {
            Some(((occupant, wait), stream)) => stream.waiting.hold(cx, occupant, wait, delivery),
            None => cx.out.released.push((recipient.clone(), delivery)),
        }
    }

    /// The instance at `here` has been given a user's `stanza`, or will be after its wait.
    pub(in crate::rooms) fn delivered(
        &mut self,
        here: &Place,
        occupant: Occupant,
        stanza: UserStanza,
    ) {
        let (join, stream) = (self.cx.record.find(&occupant).cloned(), here.stream);
        let is_inside = join.as_ref().is_some_and(|it| self.is_inside(it, here));
        let cx = &mut self.cx;
        match (stanza, join) {
            (
                UserStanza::Join {
                    presence,
                    had_password,
                },
                join,
            ) => {
                let leave = cx.leaves.remove(stream, &occupant);
                let request = Request {
                    stream,
                    presence,
                    // Some clients repeat the join element in each presence, without the password.
                    had_password: had_password
                        || is_inside && join.as_ref().is_some_and(|it| it.had_password),
                    follows_leave: leave.is_some_and(|it| !it.is_answered),
                };
                cx.requests.add(occupant, request, cx.now);
                if let Some(join) = join.filter(|_| !is_inside) {
                    cx.record.end(join.id, stream);
                }
            }
            (UserStanza::Leave, join) => {
                cx.leaves.remove(stream, &occupant);
                cx.requests.remove(&occupant);
                if let Some(join) = join {
                    cx.record.end(join.id, stream);
                }
            }
            (UserStanza::Update(xml), Some(join)) => {
                if let Some((mut presence, _)) = Presence::read(&xml) {
                    // The room decides on a new nickname.
                    presence.rename(join.presence.nick());
                    cx.edit(join.id, |it| it.presence = presence);
                }
            }
            (UserStanza::Bounce, Some(join)) => cx.end(&join),
            _ => {}
        }
    }

    /// Whether a user's `error` bounces a private message. That says nothing about the session.
    pub(in crate::rooms) fn bounces_private_message(&self, bytes: &[u8], error: &Stanza) -> bool {
        let addresses = [error.recipient_in(bytes), error.sender_in(bytes)];
        let (slot, hash) = self.slot_of(bytes, error, addresses);
        self.private_messages[slot] == hash
    }

    fn slot_of(&self, bytes: &[u8], message: &Stanza, addresses: [&[u8]; 2]) -> (usize, u64) {
        let id = message.id.map(|id| id.of(bytes));
        let hash = self.cx.hasher.hash_one((id, addresses));
        (hash as usize % self.private_messages.len(), hash)
    }

    /// A connection has sent `stanza`. It is an instance with `rejoin` if it has a place `here`. If it
    /// `has_resumed` just now, another node may have given it a user's join. False if the stanza must
    /// not be routed.
    pub(in crate::rooms) fn sent(
        &mut self,
        here: Option<&Place>,
        has_resumed: bool,
        bytes: &[u8],
        stanza: &Stanza,
    ) -> bool {
        // The previous stanza may have ended joins, whose leaves this one must find.
        self.apply_events();
        match (stanza.kind, here) {
            (StanzaKind::Iq, Some(here)) if is_own(bytes, stanza) => {
                self.answered(here, bytes, stanza);
                false
            }
            (StanzaKind::Iq, _) => true,
            // A room would remove a user for any bounce of a session check.
            _ if is_own(bytes, stanza) && stanza.type_in(bytes) == "error" => {
                if stanza.kind == StanzaKind::Message
                    && Response::of(bytes, stanza) == Response::Unavailable
                {
                    self.end_join_of(bytes, stanza);
                }
                false
            }
            (StanzaKind::Presence, Some(here)) => self
                .room_presence(here, has_resumed, bytes, stanza)
                .unwrap_or(true),
            _ => {
                let addresses = [stanza.sender_in(bytes), stanza.recipient_in(bytes)];
                let (slot, hash) = self.slot_of(bytes, stanza, addresses);
                self.private_messages[slot] = hash;
                true
            }
        }
    }

    /// Ends the join of the user who has sent `stanza`, which the instance will not get.
    pub(in crate::rooms) fn end_join_of(&mut self, bytes: &[u8], stanza: &Stanza) {
        let occupant = Occupant::sending(bytes, stanza);
        if let Some(join) = occupant.and_then(|it| self.cx.record.find(&it).cloned()) {
            self.cx.end(&join);
        }
    }

    /// The cluster may have lost a room's presence. It is sent again if it tells its user that they have
    /// entered or left.
    pub(in crate::rooms) fn repeat_presence(
        &mut self,
        bytes: &[u8],
        stanza: &Stanza,
    ) -> Option<()> {
        let presence = RoomPresence::read(bytes, stanza).filter(|it| it.is_self)?;
        let is_inside = match presence.kind {
            RoomPresenceKind::Renamed(_) | RoomPresenceKind::Error(_) => return None,
            kind => kind == RoomPresenceKind::Present,
        };
        let (occupant, cx) = (Occupant::receiving(bytes, stanza)?, &mut self.cx);
        let stanza = Bytes::copy_from_slice(stanza.span.of(bytes));
        cx.notices.add(&occupant, stanza, is_inside, cx.now);
        Some(())
    }

    /// Whether the room at `here` has the user of `join`.
    fn is_inside(&self, join: &Join, here: &Place) -> bool {
        let service = self.services.get(&join.domain);
        match service.and_then(|it| it.streams.get(&here.stream)) {
            Some(stream) => !stream.takeover.lacks(join),
            None => join.place.stream == here.stream && join.place.is_confirmed,
        }
    }

    fn answered(&mut self, here: &Place, bytes: &[u8], stanza: &Stanza) -> Option<()> {
        let question = self.cx.question_of(stanza.id?.of(bytes))?;
        // The user in whose name the room was asked may have left.
        let (domain, occupant) = match self.cx.record.get(question.1) {
            Some(join) => (join.domain.clone(), join.occupant.clone()),
            None => Occupant::receiving(bytes, stanza).and_then(|it| Some((it.domain()?, it)))?,
        };
        let (service, cx) = self.service(&domain);
        let takeover = &mut service.stream(here.stream, cx.now)?.takeover;
        takeover.answer(cx, occupant.room(), question, Response::of(bytes, stanza));
        Some(())
    }

    /// Returns whether the user gets it. `None` if it concerns no join.
    fn room_presence(
        &mut self,
        here: &Place,
        has_resumed: bool,
        bytes: &[u8],
        stanza: &Stanza,
    ) -> Option<bool> {
        let cx = &mut self.cx;
        let is_empty =
            cx.record.len() + cx.requests.usage.bytes() == 0 && cx.leaves.next_expiry().is_none();
        if is_empty && !has_resumed {
            return None;
        }
        let (occupant, nick) = (
            Occupant::receiving(bytes, stanza)?,
            nick_of(stanza.sender_in(bytes)),
        );
        let (join, leave) = (
            cx.record.find(&occupant),
            cx.leaves.get(here.stream, &occupant),
        );
        // biboumi announces a new affiliation without status 110, and Spectrum 2 its shutdown.
        let has_own_nick = join.is_some_and(|it| Some(it.presence.nick()) == nick.as_deref());
        if !has_own_nick && !may_be_self_presence(bytes, stanza) && stanza.type_in(bytes) != "error"
        {
            return Some(leave.is_none());
        }
        let (presence, join) = (RoomPresence::read(bytes, stanza)?, join.cloned());
        let is_confirmation = presence.is_self && presence.kind == RoomPresenceKind::Present;
        if let Some(leave) = leave {
            leave.is_answered |= presence.is_self && !is_confirmation;
            if is_confirmation && std::mem::take(&mut leave.may_be_ignored) {
                let recipient = (occupant.domain()?, here.stream);
                cx.out
                    .to_instances
                    .push((recipient, occupant.leave(&nick?)));
            }
            return Some(false);
        }
        if let RoomPresenceKind::Error(error) = presence.kind {
            let domain = occupant
                .domain()
                .filter(|it| self.services.contains_key(it))?;
            self.touched.push((domain.clone(), occupant.clone()));
            let (service, cx) = self.service(&domain);
            let takeover = &mut service.streams.get_mut(&here.stream)?.takeover;
            return Some(takeover.refuse(cx, &occupant, error));
        }
        if is_confirmation {
            let request = match cx.requests.confirm(&occupant, here.stream) {
                Some(request) => Some((request.presence, request.had_password)),
                None if has_resumed && join.is_none() => {
                    Presence::plain(&occupant, nick.as_ref()?).zip(Some(false))
                }
                None => None,
            };
            if let Some(request) = request {
                self.add_join(here, (occupant, &nick?), request, &presence)?;
                return Some(true);
            }
        }
        let join = join.filter(|_| presence.is_self || has_own_nick)?;
        self.self_presence(here, &join, (&nick?, stanza.span.of(bytes)), presence)
    }

    fn add_join(
        &mut self,
        here: &Place,
        (occupant, nick): (Occupant, &str),
        (mut presence, had_password): (Presence, bool),
        confirmation: &RoomPresence,
    ) -> Option<()> {
        presence.rename(nick);
        let join = Join {
            id: self.cx.record.next_id(self.cx.own, self.clock),
            domain: occupant.domain()?,
            occupant,
            place: *here,
            edit: (0, self.cx.own),
            presence,
            affiliation: confirmation.affiliation,
            had_password,
            is_counted: false,
        };
        self.cx.record.put(join.clone());
        // The joins that have yet to be replayed are for an earlier room of that name.
        if confirmation.is_created {
            let (service, cx) = self.service(&join.domain);
            let is_whole = matches!(service.view.policy, Policy::Standby | Policy::Recipient);
            let takeover = &service.stream(here.stream, cx.now)?.takeover;
            let is_earlier =
                |it: &Join| takeover.lacks(it) && (is_whole || it.place.stream == here.stream);
            cx.end_room(join.occupant.room(), is_earlier);
        }
        Some(())
    }

    /// The room at `here` has sent a user a presence about their own `join`.
    fn self_presence(
        &mut self,
        here: &Place,
        join: &Join,
        (nick, xml): (&str, &[u8]),
        presence: RoomPresence,
    ) -> Option<bool> {
        let is_inside = self.is_inside(join, here);
        let (service, cx) = self.service(&join.domain);
        let is_here = join.place.stream == here.stream;
        let stream = service.stream(here.stream, cx.now).filter(|_| is_here);
        match presence.kind {
            RoomPresenceKind::Removed => cx.record.end(join.id, here.stream),
            RoomPresenceKind::Present if is_inside || is_here && presence.is_self => {
                if let Some(stream) = stream {
                    stream.shutdowns.remove(&join.id);
                    let is_raised = presence.affiliation >= Some(Affiliation::Admin)
                        && join
                            .affiliation
                            .is_some_and(|known| Some(known) < presence.affiliation);
                    if !is_inside && (presence.is_created || is_raised) {
                        cx.end_room(join.occupant.room(), |it| it.place.stream == here.stream);
                        return Some(false);
                    } else if !is_inside {
                        stream.takeover.confirm(cx, join);
                    }
                }
                cx.edit(join.id, |it| {
                    it.presence.rename(nick);
                    it.affiliation = presence.affiliation.or(it.affiliation);
                });
            }
            RoomPresenceKind::Renamed(nick) if is_here => {
                cx.edit(join.id, |it| it.presence.rename(&nick))
            }
            RoomPresenceKind::Shutdown => {
                if let Some(stream) = stream.filter(|_| is_inside) {
                    stream.withhold_shutdown(join, xml, cx.now);
                }
                return Some(false);
            }
            // Otherwise it responds to an earlier stanza, or comes from a former instance.
            RoomPresenceKind::Absent
                if !is_inside || stream.is_some_and(|it| it.shutdowns.contains_key(&join.id)) =>
            {
                return Some(false);
            }
            RoomPresenceKind::Absent => cx.record.end(join.id, here.stream),
            _ => {}
        }
        Some(true)
    }
}
