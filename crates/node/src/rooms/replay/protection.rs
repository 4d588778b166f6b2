//! Learns which rooms have a password or are members-only, so that a replay can check that they
//! still do (contract J6).
//!
//! A room's features decide, if it lists these settings. Otherwise the stanzas that pass do.

use std::time::Duration;

use tokio::time::Instant;

use crate::instances::InstanceStreamId;
use crate::rooms::join::{Join, JoinPhase};
use crate::rooms::presence::{Occupant, PasswordUse, Protection, ProtectionReport, RoomNotice};
use crate::rooms::state::Rooms;

/// A service may apply a configuration only after it has responded to the next request.
const SECOND_QUERY_DELAY: Duration = Duration::from_secs(1);

impl Rooms {
    /// A room has accepted a user's own `join` with `notice`.
    pub(super) fn learn_from_entry(&mut self, join: &Join, notice: &RoomNotice) {
        let room = &*join.occupant.room;
        let is_occupied =
            (self.record.in_room(room)).any(|other| self.record.is_confirmed(other.id));
        // The room may have been destroyed and created again.
        let known = match is_occupied {
            true => self.record.protection(room),
            false => Protection::default(),
        };
        let (has_password, mut learnt) = (join.presence.has_password(), known);
        learnt.password = match known.password {
            password if known.is_advertised => password,
            PasswordUse::None if has_password => PasswordUse::Offered,
            PasswordUse::Offered if !has_password && notice.is_member == Some(false) => {
                PasswordUse::None
            }
            password => password,
        };
        // A members-only room admits no others, so most open rooms are never asked.
        let asks = notice
            .is_member
            .is_some_and(|is_member| match has_password {
                true => known.password == PasswordUse::None,
                false => is_member && known.version == 0,
            });
        if asks {
            self.send_to_current(join, join.presence.query_features());
        }
        if asks || learnt != self.record.protection(room) {
            self.record.protect(room, learnt);
        }
    }

    /// A user has sent `room` a configuration.
    pub(in crate::rooms) fn learn_from_form(
        &mut self,
        room: &str,
        stream: InstanceStreamId,
        form: ProtectionReport,
        now: Instant,
    ) {
        self.learn(room, stream, |known| known.with_claim(form));
        if let Some(occupant) = self.first_occupant(room, stream) {
            self.send_to_current(&occupant, occupant.presence.query_features());
            self.update_progress(occupant.id, |progress| {
                progress.query_at = Some(now + SECOND_QUERY_DELAY)
            });
            self.check_soon(&occupant, now);
        }
    }

    /// Asks the room of `join` for its features if that is due, or returns when it is.
    pub(in crate::rooms) fn check_query(&mut self, join: &Join, now: Instant) -> Option<Instant> {
        let at = self.progress.get(&join.id)?.query_at?;
        if now < at {
            return Some(at);
        }
        self.update_progress(join.id, |progress| progress.query_at = None);
        self.send_to_current(join, join.presence.query_features());
        None
    }

    /// A room has refused `occupant` for a reason that shows `report`.
    pub(in crate::rooms) fn learn_from_refusal(
        &mut self,
        occupant: &Occupant,
        stream: InstanceStreamId,
        report: ProtectionReport,
        now: Instant,
    ) {
        let room = &*occupant.room;
        if let Some(check) = self.replays.check_of(stream, room) {
            check.refused(report);
            self.resume_room(room, stream, now);
        }
        let known = self.record.protection(room);
        let is_requested = |join: &Join| join.phase == JoinPhase::Requested;
        if known.with_report(report) == known
            || !self.record.unanswered_of(occupant).any(is_requested)
        {
            return;
        }
        // Gateways also use these errors for users who have no account.
        if !known.is_advertised {
            self.learn(room, stream, |known| known.with_report(report));
        }
        if let Some(occupant) = self.first_occupant(room, stream) {
            self.send_to_current(&occupant, occupant.presence.query_features());
        }
    }

    /// `room` has told `user` of a change.
    pub(in crate::rooms) fn learn_from_announcement(
        &mut self,
        (room, user): (&str, &str),
        stream: InstanceStreamId,
        report: ProtectionReport,
    ) {
        // Each occupant gets the same message.
        let first = self.first_occupant(room, stream);
        if let Some(occupant) = first.filter(|join| *join.occupant.user == *user) {
            self.learn(room, stream, |known| known.with_report(report));
            self.send_to_current(&occupant, occupant.presence.query_features());
        }
    }

    /// `room` has listed its `features`, or has responded with an error.
    pub(in crate::rooms) fn learn_from_features(
        &mut self,
        room: &str,
        stream: InstanceStreamId,
        features: Option<ProtectionReport>,
        now: Instant,
    ) {
        if let Some(check) = self.replays.check_of(stream, room) {
            check.responded(features);
            self.resume_room(room, stream, now);
        }
        if let Some(features) = features {
            self.learn(room, stream, |known| {
                known.with_features(features).unwrap_or(known)
            });
        }
    }

    /// Only a room that has its occupants counts: a new instance must not overwrite what is expected
    /// of it.
    fn learn(
        &mut self,
        room: &str,
        stream: InstanceStreamId,
        change: impl FnOnce(Protection) -> Protection,
    ) {
        let known = self.record.protection(room);
        let learnt = change(known);
        let check = self.replays.check_of(stream, room);
        if learnt != known
            && (learnt.covers(known) || check.is_none_or(|check| check.is_kept()))
            && self.first_occupant(room, stream).is_some()
        {
            self.record.protect(room, learnt);
        }
    }

    fn first_occupant(&self, room: &str, stream: InstanceStreamId) -> Option<Join> {
        let mut joins = self.record.in_room(room);
        joins
            .find(|join| (join.phase, join.location.stream) == (JoinPhase::Joined, stream))
            .cloned()
    }
}
