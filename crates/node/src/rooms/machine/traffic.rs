//! Follows the stanzas between users and the rooms of this node's instances (contract J1, J3).

use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::{Delivery, Domain, StanzaKind};
use switchyard_registry::{NodeId, Policy};

use super::context::{Question, Recipient};
use super::state::Rooms;
use super::waiting::Wait;
use crate::rooms::join::{Join, Place};
use crate::rooms::proto::join::Affiliation;
use crate::rooms::xml::{Element, MAX_STANZA, Notice, Occupant, Presence};
use crate::rooms::xml::{Response, RoomPresence, UserStanza};
use crate::undeliverable::Undeliverable;

/// A shutdown notice reaches the user only if the stream that sent it is still open after this time.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);
const MAX_PRIVATE_MESSAGES: usize = 16 * 1024;

impl Rooms {
    /// A user's `stanza` is about to reach the instance at `here`. Returns what it must wait for.
    pub(crate) fn admit(
        &mut self,
        domain: &Domain,
        here: &Place,
        stanza: Element<'_>,
    ) -> Option<Wait> {
        self.services.get(domain)?;
        let occupant = Occupant::prepare(stanza.to(), stanza.from())?;
        let (service, cx) = self.service(domain);
        let (join, has_nick) = (cx.record.find(&occupant), stanza.to().contains(&b'/'));
        let wait = match (stanza.user_stanza(), join) {
            (Some(UserStanza::Update), Some(_)) => Some(Wait::Status),
            (Some(UserStanza::ForRoom), Some(_)) => Some(Wait::Room),
            (Some(UserStanza::Private), Some(_)) => has_nick.then_some(Wait::Room),
            (Some(UserStanza::Private), None) => Some(Wait::Login),
            _ => None,
        };
        if let Some(join) = join.filter(|it| wait.is_some() && it.place.stream != here.stream) {
            service.follow_traffic(cx, join.clone(), here);
        }
        let (policy, stream) = (service.view.policy, service.stream(here.stream)?);
        stream.takeover.ask_ahead(cx, occupant.room());
        let wait = wait.filter(|wait| stream.must_wait(cx, policy, &occupant, *wait));
        if wait.is_none() {
            // It must not overtake those that have waited.
            stream.check_waiting(cx, policy, occupant.bare_user());
        }
        wait
    }

    /// Whether `stanza` is the join of a user who is not in that room.
    pub(crate) fn is_new_join(&self, stanza: Element<'_>) -> bool {
        matches!(stanza.user_stanza(), Some(UserStanza::Join(_)))
            && Occupant::prepare(stanza.to(), stanza.from()).is_some_and(|it| !self.cx.knows(&it))
    }

    /// Takes over `delivery`. It is one stanza that must `wait`, or else follows those released so far.
    pub(crate) fn keep(&mut self, to: &Recipient, wait: Option<(Occupant, Wait)>, it: Delivery) {
        let (service, cx) = self.service(&to.0);
        if matches!(wait, Some((_, Wait::Never))) {
            return cx.out.refused.push((it, Some(Undeliverable::Uncertain)));
        }
        match wait.zip(service.stream(to.1)) {
            Some(((occupant, wait), stream)) => stream.waiting.hold(cx, it, occupant, wait),
            None => cx.out.released.push((to.clone(), it)),
        }
    }

    /// The instance at `here` has been given a user's `stanza`, or will be after its wait.
    pub(crate) fn delivered(&mut self, here: &Place, stanza: Element<'_>) -> Option<()> {
        let (request, stream) = (stanza.user_stanza()?, here.stream);
        let occupant = Occupant::prepare(stanza.to(), stanza.from())?;
        let join = self.cx.record.find(&occupant).cloned();
        let inside = join.as_ref().filter(|join| self.is_inside(join, here));
        let cx = &mut self.cx;
        if matches!(request, UserStanza::Join(_) | UserStanza::Leave) {
            cx.leaves.remove(&(stream, occupant.clone()));
            cx.withdraw_request(&occupant, stream);
        }
        match request {
            UserStanza::Join(presence) => {
                let mut new = Join::new(occupant, presence, *here)?;
                // Some clients repeat the join element in each presence, without the password.
                new.had_password = inside.is_some_and(|join| join.had_password);
                new.had_password |= Presence::has_password(stanza.xml());
                new.id = cx.record.new_id(NodeId(cx.own), cx.clock);
                cx.requests.add(new, cx.now);
                // It cancels the questions and the replay.
                (cx.record).end(join.as_ref().filter(|_| inside.is_none())?.id, stream);
            }
            UserStanza::Leave if let Some(join) = &join => {
                cx.record.end(join.id, stream);
                let (service, cx) = self.service(&join.domain);
                let place = Place {
                    is_confirmed: join.place.is_confirmed,
                    ..*here
                };
                service.leaves.note(
                    cx,
                    Join {
                        place,
                        ..join.clone()
                    },
                    true,
                );
            }
            // A node that is cut off may have the join.
            UserStanza::Leave if stanza.to().contains(&b'/') => {
                let id = cx.record.new_id(NodeId(cx.own), cx.clock);
                cx.record.end_as(Some(occupant), id, stream);
            }
            UserStanza::Update => {
                let (join, (mut presence, _)) = (join?, Presence::read(stanza.xml())?);
                // The room decides on a new nickname.
                presence.rename(&join.presence.nick);
                cx.edit(join.id, |join| join.presence = presence);
            }
            UserStanza::Bounce => {
                // That of a private message says nothing about the session.
                let hash = cx
                    .hasher
                    .hash_one([stanza.id(), stanza.to(), stanza.from()]);
                cx.end(&join.filter(|_| !self.private_messages.contains(&hash))?);
            }
            UserStanza::Leave | UserStanza::ForRoom | UserStanza::Private => {}
        }
        Some(())
    }

    /// A connection has sent `stanza`. It is an instance with `rejoin` if it has a place `here`. If that
    /// has `resumed` just now, another node may have given it a user's join. False if the stanza must not
    /// be routed.
    pub(crate) fn sent(
        &mut self,
        here: Option<&Place>,
        resumed: bool,
        stanza: Element<'_>,
    ) -> bool {
        // The previous stanza may have ended joins, whose leaves this one must find.
        self.apply_events();
        let (kind, is_own) = (stanza.1.kind, stanza.is_own());
        if is_own && kind != StanzaKind::Iq && stanza.has_type("error") {
            // A room would remove a user for any bounce of a session check.
            if matches!(stanza.user_stanza(), Some(UserStanza::Bounce)) {
                self.end_join_of(stanza);
            }
            return false;
        }
        let Some(here) = here else { return true };
        if stanza.is_presence() {
            return self.room_presence(here, resumed, stanza).unwrap_or(true);
        } else if is_own {
            self.answered(here, stanza);
        } else if stanza.is_private_message() {
            if self.private_messages.len() == MAX_PRIVATE_MESSAGES {
                self.private_messages.clear();
            }
            let addresses = [stanza.id(), stanza.from(), stanza.to()];
            (self.private_messages).insert(self.cx.hasher.hash_one(addresses));
        }
        !is_own
    }

    /// Ends the join of the user who has sent `stanza`, which the instance will not get.
    pub(crate) fn end_join_of(&mut self, stanza: Element<'_>) -> Option<()> {
        let occupant = Occupant::prepare(stanza.to(), stanza.from())?;
        let join = self.cx.record.find(&occupant)?.clone();
        self.cx.end(&join);
        Some(())
    }

    /// A room's presence may not have reached its user. It is sent again if it tells them that they have
    /// entered or left.
    pub(crate) fn repeat_presence(&mut self, stanza: Element<'_>) -> Option<()> {
        let notice = stanza.room_presence().filter(|it| it.is_self)?.notice;
        let occupant = Occupant::prepare(stanza.from(), stanza.to())?;
        let xml = Bytes::copy_from_slice(stanza.xml());
        // Neither state holds for the first half of a change of nickname.
        let is_final = !matches!(notice, Notice::Renamed(_));
        is_final.then(|| self.cx.notify(&occupant, xml, notice == Notice::Present))
    }

    /// Whether the room at `here` has the user of `join`.
    fn is_inside(&self, join: &Join, here: &Place) -> bool {
        let service = self.services.get(&join.domain);
        match service.and_then(|it| it.streams.get(&here.stream)) {
            Some(stream) => !stream.lacks(join),
            None => join.place.stream == here.stream && join.place.is_confirmed,
        }
    }

    fn answered(&mut self, here: &Place, stanza: Element<'_>) -> Option<()> {
        let (asked, response) = (self.cx.question_of(stanza.id())?, stanza.response());
        // The user in whose name the room was asked may have left.
        let occupant = self.cx.record.get(asked.1).map(|it| it.occupant.clone());
        let occupant = occupant.or_else(|| Occupant::prepare(stanza.from(), stanza.to()))?;
        let (room, (service, cx)) = (occupant.room(), self.service(&occupant.domain()?));
        if asked.0 == Question::Room && matches!(response, Response::NotFound | Response::Gone) {
            // A join that has never moved was confirmed by the room as it is now.
            cx.end_room(room, |it| {
                it.place.stream == here.stream && it.place.moves > 0
            });
        }
        let takeover = &mut service.streams.get_mut(&here.stream)?.takeover;
        takeover.answer(cx, room, asked, response);
        Some(())
    }

    /// Returns whether the user gets it. `None` if it concerns no join.
    fn room_presence(&mut self, here: &Place, resumed: bool, stanza: Element<'_>) -> Option<bool> {
        let cx = &mut self.cx;
        cx.requests.silent.remove(&here.stream);
        let has_joins = cx.record.len() + cx.requests.usage.bytes > 0 || resumed;
        let is_admin = |nick: Arc<str>| cx.record.admin_nicks.contains_key(&nick);
        let is_about_admin = || Presence::nick_in(stanza.from()).is_some_and(is_admin);
        let matters = has_joins && (stanza.may_concern_recipient() || is_about_admin());
        if !matters && cx.leaves.is_empty() {
            return None;
        }
        let key = (here.stream, Occupant::prepare(stanza.from(), stanza.to())?);
        let (occupant, leave) = (&key.1, cx.leaves.get_mut(&key));
        if leave.is_none() && stanza.has_type("error") {
            return self.refused(here, occupant, stanza.response());
        }
        let (join, nick) = (cx.record.find(occupant), Presence::nick_in(stanza.from()));
        // biboumi announces a new affiliation without status 110, and Spectrum 2 its shutdown.
        let has_own_nick = join.is_some_and(|join| Some(&join.presence.nick) == nick.as_ref());
        let presence =
            (has_own_nick || stanza.may_be_self_presence()).then(|| stanza.room_presence());
        let Some((presence, nick)) = presence.flatten().zip(nick) else {
            return Some(leave.is_none());
        };
        let is_confirmation = presence.is_self && presence.notice == Notice::Present;
        if let Some((_, is_unconfirmed)) = leave {
            if is_confirmation && std::mem::take(is_unconfirmed) {
                let recipient = (occupant.domain()?, here.stream);
                (cx.out.to_instances).push((recipient, occupant.leave(&nick)));
            }
            return Some(false);
        }
        let request = cx.requests.get(occupant).map(|it| it.place.stream);
        let mut new = if is_confirmation && request == Some(here.stream) {
            cx.requests.remove(occupant)?
        } else if is_confirmation && resumed && join.is_none() {
            let presence = Presence::plain(occupant, nick.clone())?;
            let mut new = Join::new(key.1.clone(), presence, *here)?;
            new.id = cx.record.new_id(NodeId(cx.own), cx.clock);
            new
        } else {
            let join = join.filter(|_| presence.is_self || has_own_nick)?.clone();
            return Some(self.self_presence(here, &join, (&nick, stanza.xml()), &presence));
        };
        (new.place, new.affiliation) = (*here, presence.affiliation);
        new.presence.rename(&nick);
        cx.record.put(new.clone());
        // The user has joined again since this request.
        if cx.record.get(new.id).is_none() {
            cx.send_leave(&new);
            return Some(false);
        }
        // If the room is new, the joins that have yet to be replayed are for an earlier one.
        let (service, cx) = self.service(presence.is_created.then_some(&new.domain)?);
        let is_whole = matches!(service.view.policy, Policy::Standby | Policy::Recipient);
        let stream = service.stream(here.stream)?;
        let is_earlier =
            |it: &Join| stream.lacks(it) && (is_whole || it.place.stream == here.stream);
        cx.end_room(occupant.room(), is_earlier);
        Some(true)
    }

    /// The room at `here` has sent a presence error to `user`, which biboumi can address by its bare JID.
    fn refused(&mut self, here: &Place, user: &Occupant, error: Response) -> Option<bool> {
        let record = &self.cx.record;
        let joins = record.within(user.as_str()).chain(record.find(user));
        let joins = Vec::from_iter(joins.cloned());
        let (service, cx) = self.service(&joins.first()?.domain);
        let takeover = &mut service.streams.get_mut(&here.stream)?.takeover;
        Some(
            joins
                .iter()
                .filter(|it| takeover.refuse(cx, it, error))
                .count()
                == 0,
        )
    }

    /// The room at `here` has sent a user a presence about their own `join`. False if it is dropped.
    fn self_presence(
        &mut self,
        here: &Place,
        join: &Join,
        (nick, xml): (&str, &[u8]),
        it: &RoomPresence,
    ) -> bool {
        let (is_inside, is_here) = (self.is_inside(join, here), join.place.stream == here.stream);
        let (service, cx) = self.service(&join.domain);
        let stream = service.stream(here.stream).filter(|_| is_here);
        let is_raised =
            it.affiliation > join.affiliation && join.affiliation != Affiliation::Unspecified;
        match (&it.notice, stream) {
            (Notice::Present, Some(_))
                if !is_inside && it.is_self && (it.is_created || is_raised) =>
            {
                cx.end_room(join.occupant.room(), |it| it.place.stream == here.stream);
                return false;
            }
            (Notice::Present, Some(stream)) if is_inside || it.is_self => {
                stream.shutdowns.remove(&join.id);
                if !is_inside {
                    stream.takeover.confirm(cx, join.id);
                }
                cx.edit(join.id, |join| {
                    join.presence.rename(nick);
                    if it.affiliation != Affiliation::Unspecified {
                        join.affiliation = it.affiliation;
                    }
                });
            }
            (Notice::Renamed(nick), Some(_)) => cx.edit(join.id, |it| it.presence.rename(nick)),
            (Notice::Present | Notice::Renamed(_), _) => {}
            (Notice::Shutdown, Some(stream)) if is_inside && xml.len() <= MAX_STANZA => {
                let notice = (cx.now + SHUTDOWN_GRACE, Bytes::copy_from_slice(xml));
                stream.shutdowns.entry(join.id).or_insert(notice);
                return false;
            }
            (Notice::Absent, Some(stream)) if stream.shutdowns.contains_key(&join.id) => {
                return false;
            }
            // It responds to an earlier stanza, or comes from a former instance.
            (Notice::Absent | Notice::Shutdown, stream) if !is_inside || stream.is_none() => {
                return false;
            }
            _ => cx.record.end(join.id, here.stream),
        }
        true
    }
}
