//! Moves joins to the instances that take their traffic, and ends those that no instance takes
//! (contract J2, J3).
//!
//! Only the node of the new instance moves a join, because only it can put the join ahead of other
//! stanzas.

use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::Domain;
use switchyard_registry::{NodeId, Policy};
use tokio::time::Instant;

use super::guards::sessions::checkable_at;
use super::join::{Exposure, Join, JoinId, JoinLocation, JoinPhase};
use super::presence::Occupant;
use super::state::Rooms;
use super::view::{DomainView, RoomInstance};
use crate::instances::InstanceStreamId;

/// How long a join stays in the record without the room's confirmation.
const UNCONFIRMED_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a published leave stays there, so that the other nodes get more than its end.
const PUBLICATION_TIME: Duration = Duration::from_secs(2);
/// How long a replayed join is retried. IRC servers keep a lost client's nickname for up to five
/// minutes.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(7 * 60);
/// How long a node waits before it moves a join that another node placed at the same revision.
const OVERRIDE_DELAY: Duration = Duration::from_secs(2);
/// How long after a move the old instance can still receive stanzas that were routed before it.
const IN_FLIGHT_WINDOW: Duration = Duration::from_secs(3);
/// Under shares, the nodes of copies that start together can each take a suspect. They agree on one
/// within this time, and only then may an instance get it.
const CLAIM_TIME: Duration = Duration::from_millis(100);
/// The changes of a larger record can reach a standby's node after the next crash, so its suspects wait too.
const SMALL_RECORD_BYTES: usize = 128 * 1024;
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);
const IMPAIRED_INTERVAL: Duration = Duration::from_secs(1);
const SILENCE_INTERVAL: Duration = Duration::from_secs(1);
/// The delay between nodes that report a lost join, so that a user normally gets one notice.
const STAGGER: Duration = Duration::from_millis(500);
/// After `hold` and this time, a join that a connected instance has not taken ends. Its node runs
/// an older release. This time restarts with each other join that is taken, because the changes of a
/// large takeover can take longer to arrive.
const UNCLAIMED_TIMEOUT: Duration = Duration::from_secs(10);

impl Rooms {
    /// Checks the joins of `domain` that are due, or all of them if its instances have changed.
    pub(crate) fn reconcile(&mut self, domain: &Domain, view: &DomainView<'_>, now: Instant) {
        self.expire_injected_leaves(now);
        self.recount_last_end(domain, now);
        let Some(state) = self.domains.get_mut(domain) else {
            return;
        };
        let uplinks = (!view.is_impaired).then_some(&*view.uplinks);
        let is_start = state.sessions.is_starting() && uplinks.is_some();
        let is_new = state.sessions.is_new();
        if state.sessions.observe(self.own, uplinks, now) {
            let joins = state.joins.keys().copied();
            state.sessions.request_after_gap(joins, view.revision, now);
            let is_holder = view.holder() == Some(self.own);
            for (occupant, removal) in state.recent_notices.take().filter(|_| is_holder) {
                self.notices.keep(self.own, occupant, removal, 0, now);
            }
        } else if is_start {
            // These may still wait for their check after a gap, which a rolling restart would forget.
            let joins = state.joins.keys().filter_map(|id| self.record.get(*id));
            let waiting = joins.filter(|join| checkable_at(join, &view.members).is_none());
            state.sessions.request(waiting.map(|join| join.id), now);
        } else if is_new {
            let joins = state.joins.keys().filter_map(|id| self.record.get(*id));
            state
                .sessions
                .assume_gap(self.own, joins, view.revision, now);
        }
        if !view.is_impaired && !view.is_cut_off() {
            state.recent_notices.expire(now);
        }
        state.has_shares = view.policy != Policy::Standby;
        let was_impaired = state.impaired_until.is_some();
        state.impaired_until = view.is_impaired.then_some(now + IMPAIRED_INTERVAL);
        let is_unchanged = state.members == view.members
            && was_impaired == view.is_impaired
            && (state.is_settled, state.is_cut_off) == (view.is_settled, view.is_cut_off());
        let mut ids: Vec<JoinId> = if is_unchanged {
            let due = state.due.iter().take_while(|(at, _)| *at <= now);
            due.map(|(_, id)| *id).collect()
        } else {
            let is_new =
                |it: &RoomInstance| it.is_connected && it.is_active && !state.members.contains(it);
            if view.members.iter().any(is_new) {
                state.sessions.note_new_instance(now);
            }
            state.members.clone_from(&view.members);
            (state.is_settled, state.is_cut_off) = (view.is_settled, view.is_cut_off());
            state.joins.keys().copied().collect()
        };
        if is_unchanged {
            state.moved_joins.expire(now);
        } else {
            if state.has_shares {
                state
                    .moved_joins
                    .prolong(|join| view.may_be_away(&join.location), now);
            }
            self.repeat_leaves(domain, view, now);
        }
        ids.sort_unstable();
        for id in ids {
            if let Some(join) = self.record.get(id).cloned() {
                let next = self.check(&join, view, now);
                if self.record.get(id).is_some() {
                    self.schedule(&join, next);
                }
            }
        }
        self.forget_if_unused(domain);
    }

    /// Whether `occupant` has a join on another stream that was not refused.
    pub(crate) fn is_on_other_stream(&self, occupant: &Occupant, stream: InstanceStreamId) -> bool {
        let join = self.record.find(occupant);
        join.is_some_and(|it| it.location.stream != stream && it.phase != JoinPhase::Refused)
    }

    /// Whether this node has just taken `occupant` out of the room at `stream`, because its join is
    /// now on another.
    pub(super) fn has_moved_from(
        &self,
        occupant: &Arc<Occupant>,
        stream: InstanceStreamId,
    ) -> bool {
        !self.injected_leaves.is_empty()
            && self
                .injected_leaves
                .contains_key(&(stream, Arc::clone(occupant)))
            && self.is_on_other_stream(occupant, stream)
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
        // An older table does not show the instance that has taken the join since. The record can also
        // be ahead of a healthy node's table, as after a short freeze.
        let is_out_of_sight = |rooms: &Self, join: &Join| {
            view.revision < join.location.revision
                && (view.is_impaired || rooms.has_moved_from(&join.occupant, member.stream))
        };
        let Some(first) = self.record.find(occupant).cloned() else {
            return;
        };
        let is_orphan = view.current_instance(&first.location).is_none();
        if !self.is_on_other_stream(occupant, member.stream)
            || is_out_of_sight(self, &first)
            || !is_orphan && is_stale(self, occupant)
        {
            return;
        }
        let is_alone = !is_orphan && matches!(view.policy, Policy::Local | Policy::Sender);
        let ids: Vec<JoinId> = match self.domains.get(&occupant.domain) {
            Some(_) if !is_orphan && view.policy == Policy::Recipient => {
                let mut ids = Vec::from_iter(self.record.in_room(&occupant.room).map(|it| it.id));
                ids.sort_unstable();
                ids
            }
            Some(state) if !is_alone => state.joins.keys().copied().collect(),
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
                    && !is_out_of_sight(self, it)
                    && (it.id == first.id || !self.awaits_uplink(it, view, now))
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
        let instance = view.current_instance(&join.location);
        let is_connected = instance.is_some_and(|it| it.is_connected);
        let is_here = is_connected && instance.is_some_and(|it| it.is_local);
        let timeout = match join.phase {
            _ if view.is_impaired => None,
            _ if join.is_published_leave() => Some(PUBLICATION_TIME),
            JoinPhase::Joined => None,
            JoinPhase::Replayed => is_connected.then_some(REPLAY_TIMEOUT),
            JoinPhase::Requested | JoinPhase::Refused => Some(UNCONFIRMED_TIMEOUT),
        };
        // No instance can return without a quorum or a required uplink.
        let is_outage = view.is_impaired || view.is_cut_off();
        let is_overdue = !is_connected && view.is_settled && !is_outage;
        let (unconfirmed, withheld) = self.update_progress(join.id, |it| {
            let since = |known: Option<Instant>, holds: bool| holds.then(|| known.unwrap_or(now));
            it.unconfirmed_since = since(it.unconfirmed_since, timeout.is_some());
            if it.lost_at.is_none() || is_connected {
                it.is_lost_in_outage = !is_connected && is_outage;
            }
            it.is_lost_in_outage |= instance.is_some_and(RoomInstance::has_lost_its_node);
            // The link to its node fails before this node's lease ends.
            it.is_lost_in_outage |= view.is_impaired && instance.is_some() && !is_connected;
            it.lost_at = since(it.lost_at, !is_connected);
            it.orphaned_since = since(it.orphaned_since, is_overdue);
            it.withheld.take_if(|(at, _)| *at <= now && !is_connected);
            let unconfirmed = it.unconfirmed_since.zip(timeout).map(|it| it.0 + it.1);
            (unconfirmed, it.withheld.as_ref().map(|(at, _)| *at))
        });
        let unconfirmed = unconfirmed.map(|at| at + self.stagger(join.location.connection.0, view));
        if unconfirmed.is_some_and(|at| at <= now) && join.phase == JoinPhase::Replayed {
            self.time_out(join, now);
            return Some(now);
        }
        let deadline = unconfirmed.into_iter().chain(withheld).min();
        if deadline.is_some_and(|at| at <= now) {
            self.end(join, now);
            return None;
        }
        if !is_here {
            if self.gates.abandon(join, Some(join.location.stream)) {
                self.record.announce(join.id);
            }
            self.replays.end(join);
        }
        // An instance that resumes gets the returned stanzas without a gate.
        if join.phase != JoinPhase::Replayed
            && instance.is_some_and(|it| is_connected && it.connection != join.location.connection)
        {
            self.gates.orders.remove(&join.id);
        }
        if join.id.is_leave_in_transit() {
            let next = self.check_transit(join, view, now);
            return deadline.into_iter().chain(next).min();
        }
        if view.is_settled && join.is_unsent_leave() {
            self.check_unsent_leave(join, view, now);
        }
        let next = (view.is_settled && join.phase != JoinPhase::Refused)
            .then(|| self.check_location(join, view, now))
            .flatten();
        let join = self.record.get(join.id)?.clone();
        let follow_up = match join.phase {
            JoinPhase::Replayed => self.check_replay(&join, now),
            JoinPhase::Joined if is_connected && !view.is_cut_off() => self.check_query(&join, now),
            _ => None,
        };
        deadline.into_iter().chain(next).chain(follow_up).min()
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
        let stays_until = self.stays_until(join, view, now);
        // A join that stays although its share has moved waits for this instance's response.
        if (stays_until.is_some() || join.awaits_verdict(view))
            && let Some(own) = current_instance.filter(|it| it.is_local && it.rejoin.is_some())
            && self.may_have_lost_replay(join, own)
        {
            self.replay_to(join, own, view, now);
            return Some(now + RECHECK_INTERVAL);
        }
        match wanted.filter(|it| it.is_local) {
            Some(member) if view.is_impaired && member.rejoin.is_none() => None,
            Some(member) if member.stream == join.location.stream => {
                if member.rejoin.is_none() || self.may_have_lost_replay(join, member) {
                    self.replay_to(join, member, view, now);
                }
                if view.policy == Policy::Recipient && view.members.len() > 1 {
                    let has_moved = |it: &Occupant| view.target_instance(it) != Some(member);
                    self.gates.reroute_private(join, has_moved);
                }
                None
            }
            Some(_) if self.awaits_uplink(join, view, now) || join.awaits_verdict(view) => None,
            Some(_) if stays_until.is_some() => stays_until,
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
                if wanted.is_none() && self.ends_before_replay(join, view, now) {
                    return None;
                }
                let has_successor = wanted.is_some_and(|it| it.is_connected);
                let held_until = since + join.location.hold;
                let claimed_at = self.domains.get(&join.occupant.domain)?.claimed_at;
                let deadline = match has_successor {
                    true => held_until.max(claimed_at.unwrap_or(since)) + UNCLAIMED_TIMEOUT,
                    false => held_until + self.stagger(view.reporter(&join.location), view),
                };
                if deadline <= now {
                    // The notice would wait on this node, and be lost with it.
                    if view.is_server_silent {
                        return Some(now + SILENCE_INTERVAL);
                    }
                    self.end_and_notify(join, now);
                }
                Some(deadline)
            }
        }
    }

    /// A replay or its response can be lost with the connection of a stream that resumes as `member`.
    fn may_have_lost_replay(&self, join: &Join, member: &RoomInstance) -> bool {
        let is_followed = member.connection == join.location.connection
            && (self.replays.contains(join.id) || !member.is_connected);
        join.phase == JoinPhase::Replayed && !is_followed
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
            return match member.stream == join.location.stream {
                _ if view.is_impaired => {}
                true => self.end(join, now),
                false => self.end_and_notify(join, now),
            };
        };
        let is_new_stream = member.stream != join.location.stream;
        let crashes = match is_new_stream {
            true => self.count_crash(join, view, now),
            false => Some(join.location.crashes),
        };
        let Some(crashes) = crashes else {
            return;
        };
        let may_have_rival = crashes.is_suspect()
            && (view.policy != Policy::Standby || self.record.bytes() > SMALL_RECORD_BYTES);
        let claim_time = (CLAIM_TIME * may_have_rival.into()).saturating_sub(crashes.head_start());
        let extra_wait =
            self.wait_after_move(join, view, now).max(claim_time) * u32::from(is_new_stream);
        let waits = !extra_wait.is_zero()
            || crashes.is_suspect() && (is_new_stream || join.exposure == Exposure::Unsent);
        let moved = Join {
            exposure: if waits {
                Exposure::Unsent
            } else {
                Exposure::Sent
            },
            phase: JoinPhase::Replayed,
            location: JoinLocation {
                moves: join.location.moves.saturating_add(1),
                stream: member.stream,
                connection: member.connection,
                revision: view.revision,
                hold,
                crashes,
            },
            ..join.clone()
        };
        let key = (member.stream, Arc::clone(&join.occupant));
        let has_had_it = !is_new_stream || self.injected_leaves.contains_key(&key);
        self.edit(moved.clone(), now);
        self.update_progress(join.id, |it| it.may_follow_leave = has_had_it);
        self.gates.close(join.id);
        let protection = self.record.protection(&join.occupant.room);
        self.replays.start((join, &moved), member, protection, now);
        if let Some(replay) = self.replays.joins.get_mut(&join.id) {
            replay.head_start += extra_wait;
        }
        match waits {
            true => drop(self.check_unsent(&moved, now)),
            false => self.send_replay(&moved, now),
        }
    }

    /// Ends `join` and tells its user.
    pub(super) fn end_and_notify(&mut self, join: &Join, now: Instant) {
        self.end_with_reason(join, "", now);
    }

    pub(super) fn end_with_reason(&mut self, join: &Join, reason: &str, now: Instant) {
        self.update_progress(join.id, |it| it.withheld = None);
        self.end(join, now);
        self.notices.left(&join.occupant, None);
        self.output
            .to_users
            .push(join.presence.removal_because(reason));
        self.output.lost += 1;
    }

    /// How long this node lets others act first. The node `first` does not wait.
    fn stagger(&self, first: NodeId, view: &DomainView<'_>) -> Duration {
        match first == self.own {
            true => Duration::ZERO,
            false => STAGGER * (view.node_rank + 1),
        }
    }
}
