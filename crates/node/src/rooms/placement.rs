//! Moves joins to the instances that take their traffic, and ends those that no instance takes
//! (contract J2, J3).
//!
//! Only the node of the new instance moves a join, because only it can put the join ahead of other
//! stanzas.

use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::Domain;
use switchyard_registry::Policy;
use tokio::time::Instant;

use super::join::{Join, JoinId, JoinLocation, JoinPhase};
use super::presence::Occupant;
use super::state::Rooms;
use super::view::{DomainView, RoomInstance};
use crate::instances::InstanceStreamId;

/// How long a join stays in the record without the room's confirmation.
const UNCONFIRMED_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a node waits before it moves a join that another node placed at the same revision.
const OVERRIDE_DELAY: Duration = Duration::from_secs(2);
/// How long after a move the old instance can still receive stanzas that were routed before it.
const IN_FLIGHT_WINDOW: Duration = Duration::from_secs(3);
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The delay between nodes that report a lost join, so that a user normally gets one notice.
const STAGGER: Duration = Duration::from_millis(500);
/// After `hold` and this time, a join that a connected instance has not taken is dropped. Its node
/// runs an older release.
const UNCLAIMED_TIMEOUT: Duration = Duration::from_secs(10);

impl Rooms {
    /// Checks the joins of `domain` that are due, or all of them if its instances have changed.
    pub(crate) fn reconcile(&mut self, domain: &Domain, view: &DomainView<'_>, now: Instant) {
        self.expire_injected_leaves(now);
        let Some(state) = self.domains.get_mut(domain) else {
            return;
        };
        let mut ids: Vec<JoinId> =
            if (&state.members, state.is_settled) == (&view.members, view.is_settled) {
                let due = state.due.iter().take_while(|(at, _)| *at <= now);
                due.map(|(_, id)| *id).collect()
            } else {
                (state.members, state.is_settled) = (view.members.clone(), view.is_settled);
                state.joins.iter().copied().collect()
            };
        ids.sort_unstable();
        for id in ids {
            if let Some(join) = self.record.get(id).cloned() {
                let next = self.check(&join, view, now);
                if self.record.get(id).is_some() {
                    self.schedule(&join, next);
                }
            }
        }
    }

    /// Whether `occupant` has a join on another stream that was not refused.
    pub(crate) fn is_on_other_stream(&self, occupant: &Occupant, stream: InstanceStreamId) -> bool {
        let join = self.record.find(occupant);
        join.is_some_and(|it| it.location.stream != stream && it.phase != JoinPhase::Refused)
    }

    /// Replays the join of `occupant` to `member`, which is about to receive one of its stanzas.
    /// This is needed because the sender's node can have a newer table than this one, and under
    /// `local` makes its own choice.
    pub(crate) fn catch_up(
        &mut self,
        occupant: &Arc<Occupant>,
        member: &RoomInstance,
        view: &DomainView<'_>,
        now: Instant,
    ) {
        // A stanza that was in flight must not move a join back to the old instance.
        let is_stale = |rooms: &Self, it: &Arc<Occupant>| {
            let injected = rooms.injected_leaves.get(&(member.stream, Arc::clone(it)));
            injected.is_some_and(|it| now < it.at + IN_FLIGHT_WINDOW)
                && (view.policy == Policy::Local || view.target_instance(it) != Some(member))
        };
        let Some(first) = self.record.find(occupant).cloned() else {
            return;
        };
        let is_orphan = view.current_instance(&first.location).is_none();
        if !self.is_on_other_stream(occupant, member.stream)
            || !is_orphan && is_stale(self, occupant)
        {
            return;
        }
        let is_alone = !is_orphan && matches!(view.policy, Policy::Local | Policy::Sender);
        let ids: Vec<JoinId> = match self.domains.get(&occupant.domain) {
            Some(state) if !is_alone => state.joins.iter().copied().collect(),
            _ => vec![first.id],
        };
        for id in ids {
            let follows = |it: &&Join| {
                let has_same_route = match view.policy {
                    Policy::Standby => true,
                    Policy::Recipient => it.occupant.room == occupant.room,
                    _ => it.id == first.id,
                };
                (it.location.stream, it.phase != JoinPhase::Refused)
                    == (first.location.stream, true)
                    && (has_same_route
                        || is_orphan && view.target_instance(&it.occupant) == Some(member))
            };
            if let Some(join) = self.record.get(id).filter(follows).cloned() {
                self.replay_to(&join, member, view, now);
            }
        }
    }

    /// Acts on `join`, and returns when it needs the next check.
    fn check(&mut self, join: &Join, view: &DomainView<'_>, now: Instant) -> Option<Instant> {
        let is_connected = view
            .current_instance(&join.location)
            .is_some_and(|it| it.is_connected);
        let (unconfirmed, withheld) = self.update_progress(join.id, |it| {
            let since = |known: Option<Instant>, holds: bool| holds.then(|| known.unwrap_or(now));
            it.unconfirmed_since = since(it.unconfirmed_since, join.phase != JoinPhase::Joined);
            it.orphaned_since = since(it.orphaned_since, !is_connected);
            it.withheld.take_if(|(at, _)| *at <= now && !is_connected);
            let unconfirmed = it.unconfirmed_since.map(|at| at + UNCONFIRMED_TIMEOUT);
            (unconfirmed, it.withheld.as_ref().map(|(at, _)| *at))
        });
        let unconfirmed = unconfirmed.map(|at| at + self.stagger(join, view));
        if unconfirmed.is_some_and(|at| at <= now) && join.phase == JoinPhase::Replayed {
            self.end_and_notify(join, now);
            return None;
        }
        let deadline = unconfirmed.into_iter().chain(withheld).min();
        if deadline.is_some_and(|at| at <= now) {
            self.end(join, now);
            return None;
        }
        let is_command = view
            .current_instance(&join.location)
            .is_some_and(|it| it.runs_command);
        let gate = self.gates.deadline(join, is_command);
        let is_here = is_connected
            && view
                .current_instance(&join.location)
                .is_some_and(|it| it.is_local);
        if gate.is_some_and(|at| at <= now || !is_here) {
            self.gates.open(join, Some(join.location.stream));
        }
        let next = (view.is_settled && join.phase != JoinPhase::Refused)
            .then(|| self.check_location(join, view, now))
            .flatten();
        let gate = self.gates.deadline(join, is_command);
        deadline.into_iter().chain(next).chain(gate).min()
    }

    fn check_location(
        &mut self,
        join: &Join,
        view: &DomainView<'_>,
        now: Instant,
    ) -> Option<Instant> {
        let current_instance = view.current_instance(&join.location);
        // Under `local`, the route depends on the sender's node, so a join stays while its instance
        // can take traffic.
        let stays =
            |it: &&RoomInstance| view.policy == Policy::Local && (it.is_active || !it.is_connected);
        let wanted = current_instance
            .filter(stays)
            .or_else(|| view.target_instance(&join.occupant));
        let deferred = self.update_progress(join.id, |it| it.deferred_since.take());
        match wanted.filter(|it| it.is_local) {
            Some(member) if member.stream == join.location.stream => {
                self.check_in_place(join, member, view, now)
            }
            Some(member) => {
                let (since, placed) = (deferred.unwrap_or(now), join.location.revision);
                if view.revision > placed
                    || view.revision == placed && since + OVERRIDE_DELAY <= now
                {
                    self.replay_to(join, member, view, now);
                } else {
                    self.update_progress(join.id, |it| it.deferred_since = Some(since));
                }
                Some(now + RECHECK_INTERVAL)
            }
            None if current_instance.is_some() => None,
            None => {
                let since = self.update_progress(join.id, |it| it.orphaned_since)?;
                let has_successor = wanted.is_some_and(|it| it.is_connected);
                let grace = match has_successor {
                    true => UNCLAIMED_TIMEOUT,
                    false => self.stagger(join, view),
                };
                let deadline = since + join.location.hold + grace;
                match (deadline <= now, has_successor) {
                    (false, _) => {}
                    (true, true) => self.end(join, now),
                    (true, false) => self.end_and_notify(join, now),
                }
                Some(deadline)
            }
        }
    }

    /// Checks a join that is at the right instance, on this node.
    fn check_in_place(
        &mut self,
        join: &Join,
        member: &RoomInstance,
        view: &DomainView<'_>,
        now: Instant,
    ) -> Option<Instant> {
        let (is_retry_due, retry) = self.update_progress(join.id, |it| {
            let is_due = it.retry.at.take_if(|at| *at <= now).is_some();
            it.retry.count += u8::from(is_due);
            (is_due, it.retry.at)
        });
        // A replay can be lost with the connection of a stream that resumes.
        let is_in_doubt = is_retry_due || member.connection != join.location.connection;
        if member.rejoin.is_none() || join.phase == JoinPhase::Replayed && is_in_doubt {
            self.replay_to(join, member, view, now);
        }
        retry
    }

    /// Replays `join` to an instance of this node.
    fn replay_to(
        &mut self,
        join: &Join,
        member: &RoomInstance,
        view: &DomainView<'_>,
        now: Instant,
    ) {
        let Some(hold) = member.rejoin else {
            // Without `rejoin`, the instance's traffic would not update the record.
            return self.end(join, now);
        };
        let is_contested = view
            .current_instance(&join.location)
            .is_some_and(|it| it != member);
        let moved = Join {
            phase: JoinPhase::Replayed,
            location: JoinLocation {
                moves: join.location.moves.saturating_add(1),
                stream: member.stream,
                connection: member.connection,
                revision: view.revision,
                hold,
            },
            ..join.clone()
        };
        self.edit(moved.clone(), now);
        // The client of an unconfirmed join still waits for the room itself, so it needs no gate.
        if join.phase != JoinPhase::Requested {
            self.gates.close(join.id, now);
        }
        self.update_progress(join.id, |it| it.retry.is_contested |= is_contested);
        self.send_to_current(&moved, moved.presence.bytes().clone());
        self.output.replayed += 1;
    }

    /// Ends `join` and tells its user.
    pub(super) fn end_and_notify(&mut self, join: &Join, now: Instant) {
        self.update_progress(join.id, |it| it.withheld = None);
        self.end(join, now);
        self.output.to_users.push(join.presence.removal());
        self.output.lost += 1;
    }

    /// How long this node lets others act first. The node that received the join does not wait.
    fn stagger(&self, join: &Join, view: &DomainView<'_>) -> Duration {
        match join.location.connection.0 == self.own {
            true => Duration::ZERO,
            false => STAGGER * (view.node_rank + 1),
        }
    }
}
