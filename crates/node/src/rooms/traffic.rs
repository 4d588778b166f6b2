//! Updates the record from the presence between users and rooms (contract J1).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::{Delivery, Domain};
use tokio::time::Instant;

use super::guards::attempts::TICK;
use super::guards::crash_count::MAX_DELAY;
use super::guards::gate_order::GateOrder;
use super::join::{Exposure, Join, JoinChange, JoinId, JoinLocation, JoinPhase, NO_STREAM};
use super::presence::{
    Occupant, Presence, ProtectionReport, RoomError, RoomNotice, RoomNoticeKind, RoomReport,
    UserRequest,
};
use super::state::{InstanceStanza, Rooms};
use crate::instances::InstanceStreamId;
use crate::stanzas::stanzas_in;

/// A shutdown notice reaches the user only if the stream that sent it is still open after this
/// time.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);
/// How far apart a room's responses to consecutive stanzas of one user can be.
const RESPONSE_BACKLOG: Duration = Duration::from_secs(120);
/// A private message looks at so many of its user's joins. The others move when the table says so.
const MAX_LOGIN_JOINS: usize = 64;
const MAX_EARLY_LEAVES: usize = 4096;

impl Rooms {
    /// Ends the join of a user who has sent `unavailable`. Every node on the stanza's path calls
    /// this, so that the leave takes effect even while it is queued.
    pub(crate) fn leave(&mut self, occupant: &Occupant, now: Instant) {
        if let Some(join) = self.record.find(occupant).cloned() {
            // The leave goes to the instance that has the role.
            match self.may_miss_leave(&join) {
                true => self.merge(JoinChange::End(join.id, NO_STREAM), now),
                false => self.end(&join, now),
            }
        }
    }

    /// Whether the instance of `join` takes no new traffic, or its node is out of reach. A join stays
    /// there while the one that does is awaited.
    fn may_miss_leave(&self, join: &Join) -> bool {
        let domain = self.domains.get(&join.occupant.domain);
        let mut members = domain.into_iter().flat_map(|state| &state.members);
        members.any(|member| {
            member.is_at(&join.location) && (!member.is_active || member.has_lost_its_node())
        })
    }

    /// Ends the joins whose users left before this node had filled its record.
    pub(super) fn apply_early_leaves(&mut self, now: Instant) {
        for (occupant, time) in self.early_leaves.take().unwrap_or_default() {
            let id = self.record.find(&occupant).map(|join| join.id);
            if let Some(id) = id.filter(|id| id.time < time) {
                self.merge(JoinChange::End(id, NO_STREAM), now);
            }
        }
    }

    /// Ends a join whose presence has bounced before a room has accepted it. It may also have arrived,
    /// or have been replayed, so its instance gets `unavailable`.
    ///
    /// If the presence `is_fenced`, its user has had the bounce already. This can be the next join, so
    /// the user is told again.
    pub(crate) fn join_bounced(&mut self, occupant: &Occupant, is_fenced: bool, now: Instant) {
        if let Some(join) = self.record.find(occupant).cloned()
            && (join.phase == JoinPhase::Requested
                || join.phase == JoinPhase::Replayed && !self.record.is_confirmed(join.id))
        {
            self.merge(JoinChange::End(join.id, NO_STREAM), now);
            if is_fenced {
                self.join_dropped(join.occupant, &join.presence, now);
            }
        }
    }

    /// Whether `stream` has accepted or been asked for each join of `domain`, so that no stanza for
    /// it can move a join or must wait.
    pub(crate) fn is_steady(&self, domain: &Domain, stream: InstanceStreamId) -> bool {
        self.record.is_steady(domain, stream)
    }

    /// The joins that may have yet to move to `stream`, and for which a private message would then
    /// wait. Its recipient is the room of `addresses`.
    pub(crate) fn logins_elsewhere(
        &self,
        addresses: &Occupant,
        stream: InstanceStreamId,
    ) -> Vec<Arc<Occupant>> {
        let Some(state) = self.domains.get(&addresses.domain) else {
            return Vec::new();
        };
        let is_active = |stream| {
            state
                .members
                .iter()
                .any(|member| member.stream == stream && member.is_active)
        };
        // A replay can stay behind its share (contract J7), with earlier messages at its gate.
        let is_in_place = |join: &Join| {
            join.location.stream == stream
                || state.is_settled
                    && join.phase != JoinPhase::Replayed
                    && is_active(stream)
                    && is_active(join.location.stream)
        };
        let joins = self.record.of_user(addresses).take(MAX_LOGIN_JOINS);
        joins
            .filter(|join| join.phase != JoinPhase::Refused && !is_in_place(join))
            .map(|join| Arc::clone(&join.occupant))
            .collect()
    }

    /// Makes `request` wait if its stream has resumed at `location` during a replay. This node
    /// continues that replay only once its table is settled.
    pub(crate) fn resume_wait(
        &mut self,
        (occupant, request): (&Occupant, &UserRequest),
        location: &JoinLocation,
    ) {
        let logins = matches!(request, UserRequest::Private)
            .then(|| self.record.of_user(occupant).take(MAX_LOGIN_JOINS));
        for join in logins
            .into_iter()
            .flatten()
            .chain(self.record.find(occupant))
        {
            if (join.phase, join.location.stream) == (JoinPhase::Replayed, location.stream)
                && join.location.connection != location.connection
            {
                self.gates.close(join.id);
                self.replays.logins.start(join);
            }
        }
    }

    /// The replayed join for which `request` must wait before it goes to `stream`.
    pub(crate) fn gate_for(
        &self,
        occupant: &Occupant,
        request: &UserRequest,
        stream: InstanceStreamId,
    ) -> Option<&Join> {
        let join = match (self.record.find(occupant), request) {
            (None, UserRequest::Private) => self
                .record
                .get(self.replays.logins.gate_for(occupant, stream)?),
            (own, _) => own,
        };
        join.filter(|join| join.location.stream == stream && self.gates.is_closed(join.id))
    }

    /// Whether `stanza` has left a closed gate, so that the next one puts it ahead of newer stanzas.
    pub(super) fn knows_order(&self, occupant: &Occupant, stanza: &[u8]) -> bool {
        let logins = self.record.of_user(occupant).take(MAX_LOGIN_JOINS);
        let joins = self.record.find(occupant).into_iter().chain(logins);
        let mut orders = joins.filter_map(|join| self.gates.orders.get(&join.id));
        orders.any(|order| order.contains(stanza))
    }

    /// Another node reports which stanzas have waited for a join.
    pub(super) fn merge_order(&mut self, id: JoinId, order: GateOrder) {
        if let Some(join) = self.record.get(id)
            && order.applies_to(join)
            && self.gates.orders.get(&id) < Some(&order)
        {
            let logins = self.record.of_user(&join.occupant).take(MAX_LOGIN_JOINS);
            for other in logins.filter(|other| other.id != id) {
                self.gates.inherit_order(other, &order);
            }
            self.gates.orders.insert(id, order);
        }
    }

    /// Whether the private `message` has waited for a join that has just moved away from `stream`.
    pub(super) fn has_returned_without_join(
        &self,
        addresses: &Occupant,
        message: &[u8],
        stream: InstanceStreamId,
    ) -> bool {
        let mut logins = self.record.of_user(addresses).take(MAX_LOGIN_JOINS);
        logins.any(|join| {
            let order = self.gates.orders.get(&join.id);
            order.is_some_and(|order| order.contains(message))
                && self.has_moved_from(&join.occupant, stream)
        })
    }

    /// Tells all nodes to put `stanzas`, which are routed again, ahead of newer ones at the next gates.
    pub(super) fn note_rerouted(&mut self, stanzas: &Bytes) {
        for stanza in stanzas_in(stanzas) {
            if let Some((occupant, request)) = UserRequest::parse(stanzas, &stanza)
                && let Some(join) = self.next_gate(&occupant, &request).cloned()
                && (join.phase == JoinPhase::Replayed || join.location.connection.0 == self.own)
                && self.gates.expect(&join, stanza.span.of(stanzas))
            {
                self.record.announce(join.id);
            }
        }
    }

    /// The join for which `request` will wait at the next instance. That gets the oldest one first.
    fn next_gate(&self, occupant: &Occupant, request: &UserRequest) -> Option<&Join> {
        let is_in_force = |join: &&Join| join.phase != JoinPhase::Refused;
        match (self.record.find(occupant), request) {
            (None, UserRequest::Private) => {
                let joins = self.record.of_user(occupant).take(MAX_LOGIN_JOINS);
                let joins = joins.filter(is_in_force);
                joins.min_by_key(|join| (join.occupant.network() != occupant.network(), join.id))
            }
            (own, _) => own.filter(is_in_force),
        }
    }

    /// Keeps a stanza of `occupant` at the [gate](Self::gate_for) of `join`.
    pub(crate) fn hold(
        &mut self,
        join: &Join,
        occupant: &Occupant,
        delivery: Delivery,
        now: Instant,
    ) {
        let is_private = *join.occupant != *occupant;
        // It can have waited for another join of its user before.
        if is_private && self.knows_order(occupant, &delivery.bytes) {
            self.gates.expect(join, &delivery.bytes);
        }
        self.gates.hold(join, delivery, is_private, now);
        self.note_waiting_user(join, now);
        // The checks of the join also expire its stanzas.
        if self.update_progress(join.id, |it| it.due > Some(now + TICK)) {
            self.check_soon(join, now);
        }
    }

    /// The instance at `location` has received `request`. `time` is the wall clock in microseconds.
    pub(crate) fn delivered(
        &mut self,
        location: JoinLocation,
        (occupant, request): (Arc<Occupant>, UserRequest),
        (now, time): (Instant, u64),
    ) {
        let known = self.record.find(&occupant).cloned();
        let known = known
            .filter(|it| it.location.stream == location.stream && it.phase != JoinPhase::Refused);
        match (request, known) {
            (UserRequest::Leave, _) => {
                self.leave(&occupant, now);
                self.note_queued_leave(&occupant, location, now);
                self.notices.left(&occupant, Some(location.stream));
                if let Some(leaves) = &mut self.early_leaves
                    && leaves.len() < MAX_EARLY_LEAVES
                {
                    leaves.push((occupant, time));
                }
            }
            (UserRequest::Gone, Some(join)) => self.end_session(&join, location, now),
            // The attempts continue, with the new nickname and password.
            (UserRequest::Join(presence), Some(join)) if join.phase == JoinPhase::Replayed => {
                self.update_progress(join.id, |it| it.withheld = None);
                self.set(join, JoinPhase::Replayed, Some(presence), now);
            }
            (UserRequest::Join(presence), Some(join)) => {
                let was_out = self.update_progress(join.id, |it| it.withheld.take().is_some());
                if join.phase == JoinPhase::Joined && !was_out {
                    self.update_progress(join.id, |it| it.update = Some(presence));
                } else {
                    self.set(join, JoinPhase::Requested, Some(presence), now);
                }
            }
            (UserRequest::Join(presence), None) => {
                let join = Join {
                    id: self.record.next_id(self.own, time),
                    occupant,
                    edit: (0, self.own),
                    phase: JoinPhase::Requested,
                    exposure: Exposure::Sent,
                    presence,
                    location,
                };
                self.put(join, now);
            }
            (UserRequest::Update(presence), Some(join)) => {
                self.update_progress(join.id, |it| it.update = presence.rejoining(&join.presence));
            }
            (UserRequest::Configure(form), _) => {
                self.learn_from_form(&occupant.room, location.stream, form, now)
            }
            (
                UserRequest::Gone
                | UserRequest::Update(_)
                | UserRequest::Private
                | UserRequest::Other,
                _,
            ) => {}
        }
    }

    /// The instance with `stream` has sent `report`.
    pub(crate) fn report(
        &mut self,
        stream: InstanceStreamId,
        (occupant, report): (Arc<Occupant>, RoomReport),
        now: Instant,
    ) {
        let Occupant { room, user, .. } = &*occupant;
        match report {
            RoomReport::Ping(error) => self.ping_response(stream, (&occupant, error), now),
            RoomReport::Features(features) => self.learn_from_features(room, stream, features, now),
            RoomReport::Reconfigured(change) => {
                self.learn_from_announcement((room, user), stream, change)
            }
        }
    }

    /// The instance with `stream` has sent `notice`. False if the user must not get it.
    pub(crate) fn notice(
        &mut self,
        stream: InstanceStreamId,
        (occupant, notice): (Arc<Occupant>, RoomNotice),
        now: Instant,
    ) -> bool {
        self.expire_injected_leaves(now);
        if notice.protection != ProtectionReport::default() {
            self.learn_from_refusal(&occupant, stream, notice.protection, now);
        }
        self.confirm_leave(stream, (&occupant, &notice), now);
        let join = self.record.find(&occupant).cloned();
        if let (None, RoomNoticeKind::Error(error)) = (&join, &notice.kind)
            && *occupant.user == *occupant.bare_user()
        {
            return self.refused_to_bare_jid(stream, &occupant, *error, now);
        }
        let is_self = notice.is_about_user(join.as_ref().map(|it| &it.presence));
        if join.is_none() && notice.is_exit() {
            self.notices.announced(&occupant);
        }
        let is_leave = is_self
            && matches!(
                notice.kind,
                RoomNoticeKind::Absent | RoomNoticeKind::Fault | RoomNoticeKind::Shutdown
            );
        if is_self && notice.kind == RoomNoticeKind::Removed {
            if let Some(join) = join {
                self.update_progress(join.id, |it| it.withheld = None);
                self.merge(JoinChange::End(join.id, stream), now);
            }
            return true;
        }
        let is_current = join.as_ref().is_some_and(|it| it.location.stream == stream);
        if let Some(join) = &join
            && is_self
            && !is_current
            && notice.kind == RoomNoticeKind::Present
        {
            self.update_progress(join.id, |it| it.former_instances.accepted(stream, now));
        }
        let key = (stream, occupant);
        let mut injected = self.injected_leaves.get_mut(&key);
        if let (None, Some(injected)) = (&join, &mut injected)
            && is_self
            && notice.kind == RoomNoticeKind::Present
            && let Some(leave) = injected.repetition.take()
        {
            injected.is_pending = true;
            self.to_instances.push(InstanceStanza {
                domain: key.1.domain.clone(),
                stream,
                bytes: leave,
                leave: None,
            });
        }
        // The old instance's response to the injected leave would tell the client that it has left
        // the room.
        if let Some(injected) = injected.filter(|it| it.is_pending) {
            injected.is_pending = !(is_leave || is_current && is_self);
            if is_leave || !is_current {
                return false;
            }
        }
        match join {
            Some(join) if is_current => self.on_current_notice(join, notice, is_self, now),
            Some(join) => !is_leave || join.phase == JoinPhase::Refused,
            None => true,
        }
    }

    pub(super) fn on_current_notice(
        &mut self,
        join: Join,
        notice: RoomNotice,
        is_self: bool,
        now: Instant,
    ) -> bool {
        match notice.kind {
            _ if join.is_unsent_leave() || join.is_published_leave() => {}
            RoomNoticeKind::Error(error) => return self.refused(join, &notice, error, now),
            RoomNoticeKind::Present if !is_self => {
                if let Some(replay) = self.replays.joins.get_mut(&join.id) {
                    replay.has_company = true;
                }
            }
            _ if !is_self => {}
            RoomNoticeKind::Present if !self.is_admitted(&join, &notice, now) => return false,
            RoomNoticeKind::Present => {
                let update = self.update_progress(join.id, |it| {
                    it.withheld = None;
                    it.update.take()
                });
                let mut presence = update.unwrap_or_else(|| join.presence.clone());
                if let Some(nick) = notice.nick.filter(|it| presence.nick.as_ref() != Some(it)) {
                    presence = presence.renamed(&nick).unwrap_or(presence);
                }
                self.set(join, JoinPhase::Joined, Some(presence), now);
            }
            RoomNoticeKind::Renamed(nick) => {
                let (phase, presence) = (join.phase, join.presence.renamed(&nick));
                self.set(join, phase, presence, now);
            }
            RoomNoticeKind::Shutdown if join.phase != JoinPhase::Refused => {
                let withheld = (now + SHUTDOWN_GRACE, Some(notice.stanza));
                self.update_progress(join.id, |it| {
                    it.withheld.get_or_insert(withheld);
                });
                // An orderly restart is not the fault of the latest joins.
                if join.phase == JoinPhase::Joined && self.age_of_phase(&join, now) <= MAX_DELAY {
                    self.set_exposure(&join, Exposure::Answered, now);
                }
                self.check_soon(&join, now);
                return false;
            }
            // A message has overtaken the join, whose own response is still to come.
            RoomNoticeKind::Fault if join.phase == JoinPhase::Replayed => return false,
            // A second notice waits with the first.
            _ if self.update_progress(join.id, |it| it.withheld.is_some()) => return false,
            // A slow room can still be responding to an earlier join and leave, which this node
            // need not have seen. Its acceptance of this join then follows.
            RoomNoticeKind::Absent if self.age_of_phase(&join, now) <= RESPONSE_BACKLOG => {
                self.set(join, JoinPhase::Refused, None, now);
            }
            _ if join.phase == JoinPhase::Joined => self.end(&join, now),
            // It can be the response to a leave that came just before this join.
            _ => self.set(join, JoinPhase::Refused, None, now),
        }
        true
    }

    fn refused(&mut self, join: Join, notice: &RoomNotice, error: RoomError, now: Instant) -> bool {
        let is_replayed = join.phase == JoinPhase::Replayed;
        let is_nick_change =
            |it: &Presence| it.nick == notice.nick && it.nick != join.presence.nick;
        let update = self.update_progress(join.id, |it| {
            it.update.take_if(|it| !is_replayed || is_nick_change(it))
        });
        if update.as_ref().is_some_and(is_nick_change)
            || matches!(join.phase, JoinPhase::Joined | JoinPhase::Refused)
        {
            return true;
        }
        if is_replayed && notice.is_unread {
            let replay = self.replays.joins.get(&join.id);
            if replay.is_some_and(|replay| !replay.is_repeated) {
                self.set_exposure(&join, Exposure::Unsent, now);
            }
            return false;
        }
        // This is how a locked room refuses others.
        if let (RoomError::NotFound, Some(creator)) = (error, self.creator_of(&join)) {
            self.withdraw(&creator, now);
        } else if is_replayed {
            return self.replay_failed(&join, error, now);
        }
        if !is_replayed {
            self.set(join, JoinPhase::Refused, None, now);
        }
        !is_replayed
    }

    /// biboumi addresses some errors to the user, and not to the clients that are joining.
    fn refused_to_bare_jid(
        &mut self,
        stream: InstanceStreamId,
        user: &Occupant,
        error: RoomError,
        now: Instant,
    ) -> bool {
        let joins = self.record.unanswered_of(user);
        let joins = joins.filter(|join| join.location.stream == stream);
        let mut is_passed = true;
        for join in Vec::from_iter(joins.cloned()) {
            match join.phase {
                JoinPhase::Replayed => is_passed &= self.replay_failed(&join, error, now),
                _ => self.set(join, JoinPhase::Refused, None, now),
            }
        }
        is_passed
    }

    pub(super) fn set(
        &mut self,
        mut join: Join,
        phase: JoinPhase,
        presence: Option<Presence>,
        now: Instant,
    ) {
        if (join.phase, phase) == (JoinPhase::Replayed, JoinPhase::Refused)
            && self.record.is_confirmed(join.id)
            && let Some(nick) = &join.presence.nick
        {
            self.notices.departures.add(&join.occupant.room, nick);
        }
        if join.phase != phase {
            (join.phase, join.exposure) = (phase, Exposure::Sent);
        }
        join.presence = presence.unwrap_or(join.presence);
        self.edit(join, now);
    }
}
