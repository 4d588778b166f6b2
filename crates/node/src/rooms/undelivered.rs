//! Keeps the record and the users right when presence is not routed: it is uncertain, recalled,
//! bounced or dropped (contract J1, J3).

use std::sync::Arc;

use bytes::Bytes;
use switchyard_listener::internal::system::HashMap;
use tokio::time::Instant;

use super::join::{Exposure, Join, JoinChange, JoinId, JoinPhase};
use super::presence::{Occupant, Presence, RoomNotice, RoomNoticeKind, UserRequest};
use super::state::Rooms;
use super::view::DomainView;
use crate::instances::InstanceStreamId;

/// In a [`JoinChange::End`], makes the instance that has the join get `unavailable`.
pub(super) const NO_STREAM: InstanceStreamId = InstanceStreamId(0, 0);

/// The joins that a run of uncertain stanzas ends, each with the stream whose room has ended it, or
/// `None` if the user has left.
///
/// The previous node may have routed these stanzas, and the user may have joined again. The run
/// then also has the later presence, so a join ends only with the run.
#[derive(Default)]
pub(super) struct UncertainEnds(HashMap<JoinId, Option<InstanceStreamId>>);

impl UncertainEnds {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Rooms {
    /// The `leave` of `occupant` has ended its join, and then bounced. Nobody repeats it, so an
    /// instance that resumes would keep the user in the room.
    pub(super) fn keep_leave(&mut self, occupant: Arc<Occupant>, leave: &[u8], now: Instant) {
        if self.record.find(&occupant).is_none()
            && let Some((id, location)) = self.notices.last_join(&occupant)
        {
            let addresses_only = Presence::stored(Bytes::copy_from_slice(leave)).leave();
            let unsent = Join {
                id: id.of_unsent_leave(),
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

    /// Sends the unsent `leave` if its instance is here, and drops it if that has gone.
    pub(super) fn check_unsent_leave(&mut self, leave: &Join, view: &DomainView<'_>, now: Instant) {
        let instance = view.current_instance(&leave.location);
        if instance.is_none_or(|instance| instance.is_local && instance.is_connected) {
            self.merge(JoinChange::End(leave.id, NO_STREAM), now);
        }
    }

    /// A user has resent its join or leave as uncertain.
    pub(super) fn uncertain_request(
        &self,
        (occupant, request): (Arc<Occupant>, UserRequest),
        ends: &mut UncertainEnds,
    ) {
        match (self.record.find(&occupant), request) {
            (Some(join), UserRequest::Leave) => drop(ends.0.insert(join.id, None)),
            (Some(join), UserRequest::Join(_)) => drop(ends.0.remove(&join.id)),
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
                ends.0.insert(join.id, Some(stream));
                return;
            }
            if is_current && notice.kind == RoomNoticeKind::Present {
                ends.0.remove(&join.id);
            }
        }
        self.notice(stream, (occupant, notice), now);
    }

    /// Ends the joins, and tells the side that the uncertain stanza was meant for.
    pub(super) fn end_uncertain(&mut self, ends: UncertainEnds, now: Instant) {
        for (id, room) in ends.0 {
            let Some(join) = self.record.get(id).cloned() else {
                continue;
            };
            self.update_progress(id, |it| it.withheld = None);
            self.merge(JoinChange::End(id, room.unwrap_or(NO_STREAM)), now);
            if room.is_some() && join.phase != JoinPhase::Refused {
                self.output.to_users.push(join.presence.removal());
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
