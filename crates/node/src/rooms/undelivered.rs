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
        let is_due = match view.current_instance(&leave.location) {
            Some(instance) => instance.is_local && instance.is_connected,
            // An older table may not list the instance yet.
            None => view.revision >= leave.location.revision,
        };
        if is_due {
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
