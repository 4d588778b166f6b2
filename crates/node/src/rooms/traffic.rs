//! Updates the record from the presence between users and rooms (contract J1).

use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::Delivery;
use tokio::time::Instant;

use super::gates::ReleasedDelivery;
use super::join::{Join, JoinChange, JoinLocation, JoinPhase};
use super::presence::{Occupant, Presence, RoomNotice, RoomNoticeKind, UserRequest};
use super::state::Rooms;
use crate::instances::InstanceStreamId;

/// A shutdown notice reaches the user only if the stream that sent it is still open after this
/// time.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// slidge refuses joins until it has logged the user in to the other network.
const LOGIN_RETRIES: u8 = 30;
const CONFLICT_RETRIES: u8 = 5;

impl Rooms {
    /// Ends the join of a user who has sent `unavailable`. Every node on the stanza's path calls
    /// this, so that the leave takes effect even while it is queued.
    pub(crate) fn leave(&mut self, occupant: &Occupant, now: Instant) {
        if let Some(join) = self.record.find(occupant).cloned() {
            self.end(&join, now);
        }
    }

    /// Ends a requested join whose presence has bounced.
    pub(crate) fn join_bounced(&mut self, occupant: &Occupant, now: Instant) {
        if self.record.find(occupant).map(|it| it.phase) == Some(JoinPhase::Requested) {
            self.leave(occupant, now);
        }
    }

    /// Whether the stanzas of `occupant` for `stream` must wait for a replayed join.
    pub(crate) fn must_wait(&self, occupant: &Occupant, stream: InstanceStreamId) -> bool {
        let join = self.record.find(occupant);
        join.is_some_and(|it| it.location.stream == stream && self.gates.is_closed(it.id))
    }

    /// Keeps stanzas that [must wait](Self::must_wait).
    pub(crate) fn hold(&mut self, occupant: &Occupant, delivery: Delivery, now: Instant) {
        match self.record.find(occupant) {
            Some(join) => self.gates.hold(join, delivery, now),
            None => self.gates.pass(ReleasedDelivery {
                domain: occupant.domain.clone(),
                stream: None,
                delivery,
            }),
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
            (UserRequest::Leave, _) => self.leave(&occupant, now),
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
                    presence,
                    location,
                };
                self.merge(JoinChange::Put(join), now);
            }
            (UserRequest::Update(presence), Some(join)) => {
                self.update_progress(join.id, |it| it.update = presence.rejoining(&join.presence));
            }
            (UserRequest::Update(_) | UserRequest::Other, _) => {}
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
        let join = self.record.find(&occupant).cloned();
        let is_self = notice.is_about_user(join.as_ref().map(|it| &it.presence));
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
        let injected = self.injected_leaves.get_mut(&(stream, occupant));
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

    fn on_current_notice(
        &mut self,
        join: Join,
        notice: RoomNotice,
        is_self: bool,
        now: Instant,
    ) -> bool {
        match notice.kind {
            RoomNoticeKind::Conflict | RoomNoticeKind::Deferred | RoomNoticeKind::Refused => {
                return self.refused(join, &notice, now);
            }
            _ if !is_self => {}
            RoomNoticeKind::Present => {
                let update = self.update_progress(join.id, |it| {
                    (it.withheld, it.retry) = Default::default();
                    it.update.take()
                });
                let mut presence = update.unwrap_or_else(|| join.presence.clone());
                if let Some(nick) = notice
                    .nick
                    .filter(|it| presence.nick().as_ref() != Some(it))
                {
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
                self.check_soon(&join, now);
                return false;
            }
            // A message has overtaken the join, whose own response is still to come.
            RoomNoticeKind::Fault if join.phase == JoinPhase::Replayed => return false,
            // A second notice waits with the first.
            _ if self.update_progress(join.id, |it| it.withheld.is_some()) => return false,
            _ if join.phase == JoinPhase::Joined => self.end(&join, now),
            // It can be the response to a leave that came just before this join.
            _ => self.set(join, JoinPhase::Refused, None, now),
        }
        true
    }

    fn refused(&mut self, join: Join, notice: &RoomNotice, now: Instant) -> bool {
        let update = self.update_progress(join.id, |it| it.update.take());
        let is_nick_change =
            update.is_some_and(|it| it.nick() == notice.nick && it.nick() != join.presence.nick());
        if is_nick_change || matches!(join.phase, JoinPhase::Joined | JoinPhase::Refused) {
            return true;
        }
        if join.phase == JoinPhase::Replayed {
            let is_retried = self.update_progress(join.id, |it| {
                let limit = match notice.kind {
                    RoomNoticeKind::Deferred => LOGIN_RETRIES,
                    RoomNoticeKind::Conflict if it.retry.is_contested => CONFLICT_RETRIES,
                    _ => 0,
                };
                it.retry.at = (it.retry.count < limit).then(|| now + RETRY_INTERVAL);
                it.retry.at.is_some()
            });
            if is_retried {
                self.check_soon(&join, now);
                return false;
            }
            // The client did not ask to join, so it may ignore the error.
            self.output.to_users.push(join.presence.removal());
            self.output.lost += 1;
        }
        self.set(join, JoinPhase::Refused, None, now);
        true
    }

    pub(super) fn set(
        &mut self,
        mut join: Join,
        phase: JoinPhase,
        presence: Option<Presence>,
        now: Instant,
    ) {
        join.phase = phase;
        join.presence = presence.unwrap_or(join.presence);
        self.edit(join, now);
    }
}
