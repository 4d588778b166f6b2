//! Keeps a leave in the record while it is on its way to the instance, so that it outlasts the node
//! that has read it (contract J1).

use std::time::Duration;

use tokio::time::Instant;

use super::join::{Exposure, Join, JoinChange, JoinId, JoinLocation, JoinPhase};
use super::presence::{Occupant, Presence, RoomNotice, RoomNoticeKind};
use super::state::Rooms;
use super::view::DomainView;
use crate::instances::InstanceStreamId;

/// A node that was only out of reach gets this time to deliver the leave itself, behind the user's last
/// messages.
const RETURN_TIME: Duration = Duration::from_secs(10);
/// No route need change when that node is lost.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Rooms {
    /// This node has read the leave of `occupant` from its sender, at the registry's `revision`.
    pub(super) fn start_transit(&mut self, occupant: &Occupant, revision: u64, now: Instant) {
        let Some(join) = self.record.find(occupant).cloned() else {
            return;
        };
        let domain = self.domains.get(&occupant.domain);
        // Its share can move to another node while the leave waits here.
        let has_shares = domain.is_some_and(|domain| domain.has_shares);
        self.leave(occupant, now);
        let ends_with_node = join.location.is_plain() && join.location.connection.0 == self.own;
        if join.phase != JoinPhase::Refused && (has_shares || !ends_with_node) {
            let leave = Join {
                id: join.id.of_leave_in_transit(),
                occupant: join.occupant,
                edit: (0, self.own),
                phase: JoinPhase::Refused,
                exposure: Exposure::Unsent,
                presence: Presence::stored(join.presence.leave()),
                location: JoinLocation {
                    revision: revision.max(join.location.revision),
                    ..join.location
                },
            };
            self.put(leave, now);
        }
    }

    /// The leave of `occupant` is queued for the instance at `location`. If this node has also read it,
    /// no other would notice its loss in a crash, which a resumable instance survives with its rooms.
    /// It then stays in transit until the room responds.
    pub(super) fn note_queued_leave(
        &mut self,
        occupant: &Occupant,
        location: JoinLocation,
        now: Instant,
    ) {
        let is_only_here = self
            .leave_in_transit(occupant, location.stream)
            .is_some_and(|leave| leave.edit.1 == self.own && !location.is_plain());
        if let Some(id) = self.transit_to_unknown_instance(occupant, location.stream) {
            // An end that names another stream makes that instance's node send a leave.
            self.merge(JoinChange::End(id, location.stream), now);
        } else if !is_only_here {
            self.end_transit(occupant, now);
        }
    }

    /// The leave in transit of `occupant`, if it is meant neither for `stream` nor for the instance that
    /// last had the join here. This node has then missed the join or its move.
    fn transit_to_unknown_instance(
        &self,
        occupant: &Occupant,
        stream: InstanceStreamId,
    ) -> Option<JoinId> {
        let entry = self.record.entry_of(occupant)?;
        let last = self.notices.last_join(occupant);
        let known = [Some(stream), last.map(|(_, location)| location.stream)];
        (entry.id.is_leave_in_transit() && !known.contains(&Some(entry.location.stream)))
            .then_some(entry.id)
    }

    /// Ends the transit of a leave if `notice`, which the instance with `stream` has sent, confirms it.
    pub(super) fn confirm_leave(
        &mut self,
        stream: InstanceStreamId,
        (occupant, notice): (&Occupant, &RoomNotice),
        now: Instant,
    ) {
        use RoomNoticeKind::{Absent, Fault, Removed};
        if let Some(leave) = self.leave_in_transit(occupant, stream)
            && notice.is_about_user(Some(&leave.presence))
            && matches!(notice.kind, Absent | Fault | Removed)
        {
            self.end_transit(occupant, now);
        }
    }

    fn leave_in_transit(&self, occupant: &Occupant, stream: InstanceStreamId) -> Option<&Join> {
        let entry = self.record.entry_of(occupant);
        entry.filter(|entry| entry.id.is_leave_in_transit() && entry.location.stream == stream)
    }

    /// The leave of `occupant` has reached an instance, or has bounced. It can be ahead of its entry in
    /// the record.
    pub(super) fn end_transit(&mut self, occupant: &Occupant, now: Instant) {
        let entry = self.record.entry_of(occupant);
        let entry = entry.map(|entry| (entry.id, entry.location));
        if let Some((id, location)) = entry.or_else(|| self.notices.last_join(occupant)) {
            let end = JoinChange::End(id.of_leave_in_transit(), location.stream);
            self.merge(end, now);
        }
    }

    /// Treats `leave` as unsent if its node was lost. Returns when it needs the next check.
    pub(super) fn check_transit(
        &mut self,
        leave: &Join,
        view: &DomainView<'_>,
        now: Instant,
    ) -> Option<Instant> {
        let instance = view.current_instance(&leave.location);
        // Without `rejoin`, the record would have missed the leave and any later join.
        let can_send = view.is_settled
            && instance.is_some_and(|instance| instance.rejoin.is_some() && instance.is_connected);
        let mut source = leave.location;
        source.connection.0 = leave.edit.1;
        let is_lost = can_send && !(view.has_node_survived)(&source);
        let since = self.update_progress(leave.id, |progress| {
            progress.deferred_since = is_lost.then(|| progress.deferred_since.unwrap_or(now));
            progress.deferred_since
        });
        let is_due = since.is_some_and(|since| since + RETURN_TIME <= now);
        if is_due || view.is_settled && instance.is_none() {
            self.check_unsent_leave(leave, view, now);
        }
        can_send.then_some(now + CHECK_INTERVAL)
    }
}
