//! Decides whether a room's acceptance of a replayed join counts. It does not if the room is locked
//! or has lost its protection (contract J6), and not yet while the join is a suspect (J7).

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::instances::InstanceStreamId;
use crate::rooms::guards::attempts::{CreatedRoom, TICK};
use crate::rooms::guards::crash_count::PROBATION;
use crate::rooms::guards::room_check::Acceptance;
use crate::rooms::join::{Exposure, Join, JoinPhase};
use crate::rooms::presence::{MAX_STANZA, RoomNotice};
use crate::rooms::state::Rooms;

/// How long a new room has to show that it is not locked.
const CREATED_WAIT: Duration = Duration::from_secs(5);
/// How long a room has to list its features.
const FEATURES_WAIT: Duration = Duration::from_secs(10);
const LOCKED: &str = "The service has restarted, and the room must be created again.";
const UNPROTECTED: &str =
    "The service has restarted, and the room may have lost its password or members-only setting.";

impl Rooms {
    /// The room has accepted `join` with `notice`. False if that cannot count, or not yet.
    pub(in crate::rooms) fn is_admitted(
        &mut self,
        join: &Join,
        notice: &RoomNotice,
        now: Instant,
    ) -> bool {
        if join.phase != JoinPhase::Joined && !self.passes_checks(join, notice, now) {
            return false;
        }
        if let Some(creator) = self.creator_of(join) {
            if creator.id == join.id {
                return false;
            }
            // A locked room admits only its owners.
            if !notice.is_owner && creator.occupant.bare_user() != join.occupant.bare_user() {
                if let Some(domain) = self.domains.get_mut(&join.occupant.domain) {
                    domain.creates_open_rooms = Some(join.location.stream);
                }
                self.accept_created(&creator, now);
            }
        }
        let Some(is_awaited) = self.replays.joins.get(&join.id).map(|it| it.is_awaited) else {
            return true;
        };
        if !notice.is_created || is_awaited || self.creates_open_rooms(join) {
            return true;
        }
        let created = CreatedRoom {
            creator: join.id,
            deadline: now + CREATED_WAIT,
            response: Some(notice.stanza.clone()).filter(|it| (1..=MAX_STANZA).contains(&it.len())),
        };
        let room = join.occupant.room.clone();
        self.replays.created.insert(room, created);
        false
    }

    /// Withholds `notice` while the room's check or the join's probation lasts.
    fn passes_checks(&mut self, join: &Join, notice: &RoomNotice, now: Instant) -> bool {
        let (stream, room) = (join.location.stream, &join.occupant.room);
        let replay = self.replays.joins.get(&join.id);
        if replay.is_none_or(|replay| replay.accepted_at.is_none()) {
            self.note_acceptance(join, notice, now);
        }
        let check = self.replays.check_of(stream, room);
        let verdict = check.map_or(Some(true), |check| check.verdict(now));
        let is_on_probation = self.end_of_probation(join).is_some_and(|end| now < end);
        match (verdict, self.replays.joins.get_mut(&join.id)) {
            (Some(false), replay) => {
                let is_replayed = replay.is_some();
                if notice.is_created && is_replayed {
                    self.send_to_current(join, join.presence.cancel_creation());
                }
                self.remove_occupants(room, stream, UNPROTECTED, now);
                !is_replayed
            }
            (_, Some(replay)) if verdict.is_none() || is_on_probation => {
                let is_created = replay.withheld.take().is_some_and(|first| first.is_created);
                let kept = replay.withheld.insert(Box::new(notice.clone()));
                kept.is_created |= is_created;
                if kept.stanza.len() > MAX_STANZA {
                    kept.stanza = Bytes::new();
                }
                self.gates.close(join.id);
                false
            }
            _ => true,
        }
    }

    /// The room has accepted `join` for the first time at this instance.
    fn note_acceptance(&mut self, join: &Join, notice: &RoomNotice, now: Instant) {
        let (stream, replay) = (join.location.stream, self.replays.joins.get(&join.id));
        let is_alone = replay.is_some_and(|replay| !replay.has_company);
        if replay.is_some() && join.location.crashes.is_suspect() {
            self.set_exposure(join, Exposure::Answered, now);
            self.note_response(join, now);
        }
        self.replays.accept(join, now);
        let deadline = now + FEATURES_WAIT + self.replays.batch_time(stream);
        let Some(check) = self.replays.check_of(stream, &join.occupant.room) else {
            if !self.record.is_confirmed(join.id) {
                self.learn_from_entry(join, notice);
            }
            return;
        };
        let acceptance = Acceptance {
            is_created: notice.is_created,
            is_alone,
            is_moderator: notice.is_moderator || notice.is_owner,
            is_outsider: notice.is_member == Some(false),
            has_password: join.presence.has_password(),
        };
        let asks = check.accepted(&acceptance, deadline);
        check
            .waiting
            .extend(check.verdict(now).is_none().then_some(join.id));
        if asks {
            self.send_to_current(join, join.presence.query_features());
        }
    }

    fn end_of_probation(&self, join: &Join) -> Option<Instant> {
        let is_suspect = join.location.crashes.is_suspect();
        let replay = is_suspect.then(|| self.replays.joins.get(&join.id))??;
        Some(replay.accepted_at? + PROBATION)
    }

    /// Acts on a replay whose acceptance has not counted yet, and returns when it needs the next
    /// check.
    pub(super) fn check_accepted(&mut self, join: &Join, now: Instant) -> Instant {
        let replay = self.replays.joins.get_mut(&join.id);
        if let Some(notice) = replay.and_then(|replay| replay.withheld.take()) {
            let stanza = notice.stanza.clone();
            if self.on_current_notice(join.clone(), *notice, true, now) && !stanza.is_empty() {
                self.output.to_users.push(stanza);
            }
        } else if let Some(deadline) = self.replays.created_by(join).map(|room| room.deadline) {
            if self.creates_open_rooms(join) {
                self.accept_created(join, now);
            } else if deadline <= now {
                self.withdraw(join, now);
            }
        }
        let end = self.end_of_probation(join);
        end.filter(|end| now < *end).unwrap_or(now + TICK)
    }

    /// Acts on the verdict of the check of `room`, if it has one.
    pub(super) fn resume_room(&mut self, room: &str, stream: InstanceStreamId, now: Instant) {
        let Some(check) = self.replays.check_of(stream, room) else {
            return;
        };
        match check.verdict(now) {
            None => {}
            Some(false) => self.remove_occupants(room, stream, UNPROTECTED, now),
            Some(true) => {
                for id in std::mem::take(&mut check.waiting) {
                    if let Some(join) = self.record.get(id).cloned() {
                        self.check_accepted(&join, now);
                    }
                }
            }
        }
    }

    /// The replayed join that has just created the room of `join`, at the same instance.
    pub(in crate::rooms) fn creator_of(&self, join: &Join) -> Option<Join> {
        let created = self.replays.created.get(&join.occupant.room)?;
        let creator = self.record.get(created.creator)?;
        (creator.location.stream == join.location.stream).then(|| creator.clone())
    }

    fn creates_open_rooms(&self, join: &Join) -> bool {
        let domain = self.domains.get(&join.occupant.domain);
        domain.is_some_and(|it| it.creates_open_rooms == Some(join.location.stream))
    }

    fn accept_created(&mut self, creator: &Join, now: Instant) {
        let created = self.replays.created.remove(&creator.occupant.room);
        let response = created.and_then(|it| it.response);
        self.output.to_users.extend(response);
        self.set(creator.clone(), JoinPhase::Joined, None, now);
    }

    /// Removes the room that `creator` has created, and tells its occupants. The first to join
    /// again then configures it, as without `rejoin`.
    pub(in crate::rooms) fn withdraw(&mut self, creator: &Join, now: Instant) {
        // jabber-muc keeps an empty room locked for minutes.
        self.send_to_current(creator, creator.presence.cancel_creation());
        self.remove_occupants(&creator.occupant.room, creator.location.stream, LOCKED, now);
    }

    /// Takes the users whose joins were replayed out of `room`.
    fn remove_occupants(
        &mut self,
        room: &str,
        stream: InstanceStreamId,
        reason: &str,
        now: Instant,
    ) {
        let joins = self.record.in_room(room).filter(|join| {
            join.location.stream == stream
                && join.location.moves > 0
                && matches!(join.phase, JoinPhase::Replayed | JoinPhase::Joined)
        });
        for join in Vec::from_iter(joins.cloned()) {
            self.inject_leave(&join, now);
            self.end_with_reason(&join, reason, now);
        }
    }
}
