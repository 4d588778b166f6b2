//! Keeps the record and the users right when presence is not routed: it is uncertain, recalled,
//! bounced or dropped (contract J1, J3).

use std::sync::Arc;

use bytes::Bytes;
use switchyard_listener::Domain;
use switchyard_listener::internal::system::HashMap;
use switchyard_registry::ConnectionKey;
use tokio::time::Instant;

use super::join::{Exposure, Join, JoinChange, JoinId, JoinLocation, JoinPhase, NO_STREAM};
use super::presence::{Occupant, Presence, RoomNotice, RoomNoticeKind, UserRequest};
use super::state::Rooms;
use super::view::{DomainView, RoomInstance};
use crate::instances::InstanceStreamId;

/// What a run of uncertain stanzas leaves to do.
///
/// The previous node may have routed these stanzas, and the user may have joined again. The run
/// then also has the later presence, so a join ends only with the run.
#[derive(Default)]
pub(super) struct UncertainEnds {
    /// The joins to end, each with the stream whose room has ended it, or `None` if the user has left.
    joins: HashMap<JoinId, Option<InstanceStreamId>>,
    /// The joins whose users still wait for the room's acceptance, which is dropped (contract C6).
    accepted: Vec<JoinId>,
}

impl UncertainEnds {
    pub(super) fn is_empty(&self) -> bool {
        self.joins.is_empty() && self.accepted.is_empty()
    }
}

impl Rooms {
    /// Whether this node has recorded this very `join` since the wall-clock `time`, so that a replay
    /// stands in for it. Its instance has then ended and returned it unwritten.
    pub(super) fn is_replayed(&self, occupant: &Occupant, join: &Presence, time: u64) -> bool {
        let recorded = match self.record.find(occupant) {
            Some(known) if known.phase != JoinPhase::Refused => {
                Some((known.id, known.location)).filter(|_| known.presence == *join)
            }
            _ => {
                (self.notices.last_join(occupant)).filter(|_| self.notices.was_last(occupant, join))
            }
        };
        recorded.is_some_and(|(id, location)| {
            id.node == self.own && id.time >= time && (location.is_plain() || location.moves > 0)
        })
    }

    /// The `leave` of `occupant` has ended its join, and then bounced or reached another instance.
    /// Nobody repeats it, so the instance that had the join would keep the user in the room.
    pub(super) fn keep_leave(&mut self, occupant: Arc<Occupant>, leave: &[u8], now: Instant) {
        if self.record.find(&occupant).is_none()
            && let Some((id, location)) = self.notices.last_join(&occupant)
        {
            let addresses_only = Presence::stored(Bytes::copy_from_slice(leave)).leave();
            let unsent = Join {
                id: id.of_unsent_leave(location.moves),
                occupant,
                edit: (0, self.own),
                phase: JoinPhase::Refused,
                exposure: Exposure::Unsent,
                presence: Presence::stored(addresses_only),
                location,
            };
            self.put(unsent, now);
        }
    }

    /// The instance at `location` has got a leave that ends no known join. A node that is cut off may
    /// have that join, and would replay it when it returns. So all nodes learn of the leave as a newer
    /// join, which soon ends.
    pub(super) fn publish_leave(
        &mut self,
        location: JoinLocation,
        (occupant, leave): (Arc<Occupant>, Bytes),
        (now, time): (Instant, u64),
    ) {
        let leave = Presence::stored(leave);
        // Presence for a contact has no nickname.
        if leave.nick.is_some() && self.record.find(&occupant).is_none() {
            let published = Join {
                id: self.record.next_id(self.own, time),
                occupant,
                edit: (0, self.own),
                phase: JoinPhase::Refused,
                exposure: Exposure::Answered,
                presence: Presence::stored(leave.leave()),
                location,
            };
            self.put(published, now);
        }
    }

    /// Applies the changes of another node, which `decode` reads against the record. A join that was
    /// replayed here after its leave gets another, unless they include a later join.
    pub(super) fn merge_remote<T>(
        &mut self,
        changes: impl IntoIterator<Item = T>,
        decode: impl Fn(&Self, T) -> Option<JoinChange>,
        now: Instant,
    ) {
        let mut replayed = Vec::new();
        for change in changes {
            if let Some(change) = decode(self, change) {
                replayed.extend(self.replayed_after_leave(&change));
                self.merge(change, now);
            }
        }
        for join in replayed {
            if self.record.find(&join.occupant).is_none() {
                self.send_to_current(&join, join.presence.leave());
            }
        }
    }

    /// The join that another node's `change` ends, if that node may have given its stream the leave
    /// before the stream resumed here and got a replay. A full record also ends joins without a leave.
    fn replayed_after_leave(&self, change: &JoinChange) -> Option<Join> {
        let JoinChange::End(id, stream) = change else {
            return None;
        };
        let join = self.record.get(*id).filter(|join| {
            let location = &join.location;
            (location.stream, location.connection.0) == (*stream, self.own)
                && location.moves > 0
                && !location.is_plain()
                && matches!(join.phase, JoinPhase::Replayed | JoinPhase::Joined)
                && self.is_local(join)
        })?;
        let gets_leave = self.progress.get(id).is_some_and(|it| it.may_follow_leave);
        (!gets_leave && !self.is_full()).then(|| join.clone())
    }

    /// Sends the unsent `leave` if its instance is here, and drops it if that has gone for good.
    pub(super) fn check_unsent_leave(&mut self, leave: &Join, view: &DomainView<'_>, now: Instant) {
        let is_due = match view.current_instance(&leave.location) {
            Some(instance) if !instance.is_local || !instance.is_connected => false,
            Some(instance) if instance.is_plain() => true,
            Some(instance) => return self.queue_leave(leave, instance.connection),
            // An older table may not list the instance yet.
            None => view.revision >= leave.location.revision && !view.may_return(&leave.location),
        };
        if is_due && !self.pass_on_leave(leave, view, now) {
            self.merge(JoinChange::End(leave.id, NO_STREAM), now);
        }
    }

    /// Readdresses an unsent `leave` whose instance has gone. A lost node may have replayed the join to
    /// the successor without telling any other, and a resumable one keeps that replay.
    fn pass_on_leave(&mut self, leave: &Join, view: &DomainView<'_>, now: Instant) -> bool {
        let successor = view.target_instance(&leave.occupant).filter(|next| {
            view.current_instance(&leave.location).is_none()
                && !leave.id.is_leave_in_transit()
                && !next.is_plain()
                && (!next.is_connected || !(view.has_node_survived)(&leave.location))
        });
        let Some(next) = successor else {
            return false;
        };
        let location = JoinLocation {
            moves: leave.location.moves.saturating_add(1),
            stream: next.stream,
            connection: next.connection,
            revision: view.revision,
            ..leave.location
        };
        let passed = Join {
            location,
            ..leave.clone()
        };
        self.edit(passed.clone(), now);
        self.check_unsent_leave(&passed, view, now);
        true
    }

    /// The session of `join` has gone, so its instance, which is now at `location`, gets a leave.
    pub(super) fn end_session(&mut self, join: &Join, location: JoinLocation, now: Instant) {
        if location.is_plain() {
            return self.merge(JoinChange::End(join.id, NO_STREAM), now);
        }
        self.update_progress(join.id, |it| it.may_follow_leave = false);
        self.end(join, now);
        self.keep_leave(Arc::clone(&join.occupant), &join.presence.leave(), now);
        match self.record.find(&join.occupant).cloned() {
            Some(leave) => self.queue_leave(&leave, location.connection),
            None => self.send_to_current(join, join.presence.leave()),
        }
    }

    /// Sends the unsent `leave` once on each `connection` of a resumable stream. That keeps its rooms
    /// if this node crashes, so the record keeps the leave until it is acknowledged.
    fn queue_leave(&mut self, leave: &Join, connection: ConnectionKey) {
        if self.update_progress(leave.id, |it| it.queued_on.replace(connection)) != Some(connection)
        {
            self.send_to_current(leave, leave.presence.leave());
        }
    }

    /// An instance has received the unsent leave with this `id`.
    pub(super) fn leave_acknowledged(&mut self, id: JoinId, now: Instant) {
        if let Some(leave) = self.record.get(id).cloned() {
            self.end(&leave, now);
        }
    }

    /// The end for a `join` that this node learns of after its user's next one. Its stream needs a leave,
    /// unless it has that one too.
    pub(super) fn end_outdated(&mut self, join: &Join, now: Instant) -> JoinChange {
        let current = self.record.find(&join.occupant).map(|it| it.location);
        let later = current.or_else(|| Some(self.notices.last_join(&join.occupant)?.1));
        let later = later.filter(|_| join.phase != JoinPhase::Refused);
        let stream = later.unwrap_or(join.location).stream;
        if stream != join.location.stream {
            self.inject_leave(join, now);
            self.note_moved_join(join, now);
        } else if join.phase == JoinPhase::Requested
            && later.is_some_and(|it| it.connection != join.location.connection)
            && !self.is_in_room(&join.occupant)
        {
            // The node that recorded this join may have dropped the leave of the later one in its favour.
            // An end without a stream makes the instance get a leave again.
            return JoinChange::End(join.id, NO_STREAM);
        }
        JoinChange::End(join.id, stream)
    }

    /// The stream of `join` needs `unavailable`, because the join has moved away or was replaced.
    /// Every node notes that, as the stream can resume on any.
    pub(super) fn note_moved_join(&mut self, join: &Join, now: Instant) {
        let Some(state) = self.domains.get_mut(&join.occupant.domain) else {
            return;
        };
        let old = state.members.iter().find(|it| it.is_at(&join.location));
        let is_plain = old.map_or_else(|| join.location.is_plain(), RoomInstance::is_plain);
        if is_plain || old.is_none() && !state.has_shares {
            return;
        }
        let may_be_away = state.has_shares
            && (state.impaired_until.is_some() || old.is_none_or(|old| !old.is_connected));
        let mut join = join.clone();
        join.location.connection = old.map_or(join.location.connection, |it| it.connection);
        state.moved_joins.add(join, may_be_away, now);
    }

    /// Repeats the `unavailable` of those joins for the streams that have since resumed here. Nothing
    /// reports its loss with their last connection.
    pub(super) fn repeat_leaves(&mut self, domain: &Domain, view: &DomainView<'_>, now: Instant) {
        let Some(state) = self.domains.get_mut(domain) else {
            return;
        };
        let mut missed = Vec::new();
        state.moved_joins.retain(now, |join| {
            let resumed = view.current_instance(&join.location).filter(|old| {
                old.is_local && old.is_connected && old.connection != join.location.connection
            });
            let Some(resumed) = resumed else { return true };
            let current = self.record.find(&join.occupant);
            let is_due =
                current.is_none_or(|current| current.location.stream != join.location.stream);
            // This resumption can still fail, as it does without a quorum.
            join.location.connection = resumed.connection;
            missed.extend(is_due.then(|| join.clone()));
            is_due
        });
        for join in missed {
            self.inject_leave(&join, now);
        }
    }

    /// A user has resent its join or leave as uncertain.
    pub(super) fn uncertain_request(
        &self,
        (occupant, request): (Arc<Occupant>, UserRequest),
        ends: &mut UncertainEnds,
    ) {
        match (self.record.find(&occupant), request) {
            (Some(join), UserRequest::Leave) => drop(ends.joins.insert(join.id, None)),
            (Some(join), UserRequest::Join(_)) => drop(ends.joins.remove(&join.id)),
            _ => {}
        }
    }

    /// The instance with `stream` has resent `notice` as uncertain.
    pub(super) fn uncertain_notice(
        &mut self,
        stream: InstanceStreamId,
        (occupant, notice): (Arc<Occupant>, RoomNotice),
        ends: &mut UncertainEnds,
        now: Instant,
    ) {
        let join = self.record.find(&occupant).cloned();
        if let Some(join) = join.filter(|it| notice.is_about_user(Some(&it.presence))) {
            let is_current = join.location.stream == stream;
            let is_shutting_down = self.update_progress(join.id, |it| it.withheld.is_some());
            let is_end = match (&notice.kind, join.phase) {
                // It can precede this join, whose response is still to come.
                (RoomNoticeKind::Removed, JoinPhase::Requested) if is_current => {
                    return self.set(join, JoinPhase::Refused, None, now);
                }
                (RoomNoticeKind::Removed, _) => true,
                (RoomNoticeKind::Absent | RoomNoticeKind::Fault, JoinPhase::Joined) => {
                    is_current && !is_shutting_down
                }
                _ => false,
            };
            if is_end {
                ends.joins.insert(join.id, Some(stream));
                return;
            }
            if is_current && notice.kind == RoomNoticeKind::Present {
                ends.joins.remove(&join.id);
                if join.phase == JoinPhase::Requested {
                    ends.accepted.push(join.id);
                }
            }
        }
        self.notice(stream, (occupant, notice), now);
    }

    /// Ends the joins, and tells the side that the uncertain stanza was meant for.
    pub(super) fn end_uncertain(&mut self, ends: UncertainEnds, now: Instant) {
        for (id, room) in ends.joins {
            let Some(join) = self.record.get(id).cloned() else {
                continue;
            };
            self.update_progress(id, |it| it.withheld = None);
            self.merge(JoinChange::End(id, room.unwrap_or(NO_STREAM)), now);
            if room.is_some() && join.phase != JoinPhase::Refused {
                self.output.to_users.push(join.presence.removal());
            }
        }
        // A room responds to an occupant's join as to the first (XEP-0045 §7.2).
        for id in ends.accepted {
            if let Some(join) = self.record.get(id).cloned()
                && join.phase == JoinPhase::Joined
            {
                self.send_to_current(&join, join.presence.bytes().clone());
            }
        }
    }

    /// The instance with `stream` gets `notice` back, and will send it and its later stanzas again.
    /// A join that has outlived the notice is a newer one, which the repetition must not end.
    pub(super) fn recalled_notice(
        &mut self,
        stream: InstanceStreamId,
        (occupant, notice): (Arc<Occupant>, RoomNotice),
        now: Instant,
    ) {
        if let Some(join) = self.record.find(&occupant).cloned()
            && notice.is_exit()
            && (join.location.stream, join.phase) == (stream, JoinPhase::Joined)
        {
            self.set(join, JoinPhase::Requested, None, now);
        }
    }
}
