//! Follows a replayed join until the room accepts it or its user is told (contract J2, J3).
//!
//! biboumi reports most failures only in chat messages. It ignores a join while it waits for the
//! IRC server's welcome, which after a nickname conflict lasts until that server hangs up. So a
//! join is also repeated without a response, and a ping tells a refusal from a slow or lost
//! connection.

mod admission;
mod crashes;
mod failures;
mod protection;
#[cfg(test)]
mod tests;

use std::time::Duration;

use tokio::time::Instant;

use super::guards::attempts::{MAX_SEEN, RESPONSE_WAIT, TICK};
use super::guards::room_check::RoomCheck;
use super::join::{Join, JoinPhase};
use super::presence::{Occupant, RoomError};
use super::state::Rooms;
use crate::instances::InstanceStreamId;

/// How long stanzas wait for a join that no instance has accepted yet, if this one has sent their
/// user nothing.
const SILENT_WAIT: Duration = Duration::from_secs(3);
/// When a join that is not repeated gets a ping.
const PING_DELAY: Duration = Duration::from_secs(8);
/// How long a sign of progress extends the wait.
const PING_EXTENSION: Duration = Duration::from_secs(10);
/// The limit of those extensions.
const SLOW_WAIT: Duration = Duration::from_secs(120);
/// The longest time between two checks of a join that the instance has not reached. With one at each
/// tick, a takeover would take quadratic time.
const MAX_QUEUED_PAUSE: Duration = Duration::from_secs(5);
/// Up to that limit, the time between its checks is at least this for each join ahead of it.
const PAUSE_PER_JOIN: Duration = Duration::from_millis(1);

impl Rooms {
    /// Sends `join` to the instance that it has moved to.
    pub(super) fn send_replay(&mut self, join: &Join, now: Instant) {
        let check = self
            .replays
            .check_of(join.location.stream, &join.occupant.room);
        if check.is_some_and(RoomCheck::asks_ahead) {
            self.send_to_current(join, join.presence.query_features());
        }
        if let Some(replay) = self.replays.joins.get_mut(&join.id) {
            replay.note_sent(now);
        }
        self.send_to_current(join, join.presence.bytes().clone());
        self.output.replayed += 1;
    }

    /// Acts on a replay at an instance of this node, and returns when it needs the next check.
    pub(super) fn check_replay(&mut self, join: &Join, now: Instant) -> Option<Instant> {
        self.gates.expire(join, now);
        let replay = self.replays.joins.get(&join.id)?;
        if replay.is_unsent {
            return Some(self.check_unsent(join, now));
        }
        if replay.accepted_at.is_some() {
            return Some(self.check_accepted(join, now));
        }
        let check = self
            .replays
            .check_of(join.location.stream, &join.occupant.room);
        let may_leak = check.is_some_and(|check| !check.is_kept());
        let mut batch_time = self.replays.batch_time(join.location.stream);
        let replay = self.replays.joins.get_mut(&join.id)?;
        let addressed = self.replays.addressed.get_mut(&join.stream_and_user());
        let addressed = addressed.filter(|it| it.at >= Some(replay.started));
        let mut pause = ((now - replay.started) / 4).clamp(TICK, MAX_QUEUED_PAUSE);
        let mut is_progressing = false;
        if let Some(accepted) = self.replays.streams.get(&join.location.stream) {
            let deadline = replay.deadline.get_or_insert(now + RESPONSE_WAIT);
            // The instance may still be working through the joins before this one, which can be
            // those of the same user.
            let is_queued = accepted.is_some_and(|it| it.count <= replay.position);
            replay.is_reached |= accepted.is_some_and(|it| it.furthest > replay.position);
            let was_queued = std::mem::replace(&mut replay.is_queued, is_queued);
            if let Some(accepted) =
                accepted.filter(|_| is_queued || was_queued || addressed.is_none())
            {
                *deadline = (accepted.at + PING_EXTENSION).max(*deadline);
                is_progressing = is_queued && now < accepted.at + 2 * pause;
                let ahead = replay.position.saturating_sub(accepted.count);
                let backlog = PAUSE_PER_JOIN * u32::try_from(ahead).unwrap_or(u32::MAX);
                pause = backlog.clamp(pause, MAX_QUEUED_PAUSE);
            }
        }
        // Another node may have taken the join over, and this one may not have heard.
        let domain = self.domains.get(&join.occupant.domain);
        if domain.is_some_and(|domain| domain.impaired_until.is_some()) {
            replay.deadline = replay.deadline.map(|at| at.max(now + PING_EXTENSION));
        }
        if replay.is_reached {
            batch_time = Duration::ZERO;
        }
        if replay.deferred.is_none() && replay.deadline.is_some_and(|at| at + batch_time <= now) {
            self.time_out(join, now);
            return Some(now + TICK);
        }
        // Pings and repetitions would only lengthen the instance's backlog.
        let is_waiting = is_progressing && replay.deferred.is_none();
        let pacer = self.replays.pacers.entry(join.location.stream).or_default();
        let repeats = !is_waiting && replay.repeats(addressed.as_deref(), pacer, now);
        let pings = match replay.deferred {
            None if is_waiting => false,
            None if repeats => true,
            None => !replay.is_pinged && replay.started + PING_DELAY <= now && pacer.admits(now),
            Some(_) => repeats && replay.refusals > 0,
        };
        replay.is_pinged |= pings;
        let is_silent = addressed.is_none() && !replay.is_repeated && replay.deadline.is_some();
        // A service that has accepted the join before may be logging the user in, and an instance
        // with a backlog may not have read the join.
        let may_ignore_joins = replay.is_awaited
            && is_silent
            && !may_leak
            && !is_waiting
            && batch_time < RESPONSE_WAIT;
        match may_ignore_joins && (SILENT_WAIT..PING_DELAY).contains(&(now - replay.started)) {
            true => self.gates.open(join, Some(join.location.stream)),
            false => self.gates.close(join.id),
        }
        if let Some(addressed) = addressed.filter(|_| repeats) {
            let reporter = join.occupant.network().to_owned();
            if !addressed.reporters.contains(&reporter) && addressed.reporters.len() < MAX_SEEN {
                addressed.reporters.push(reporter);
            }
        }
        // The ping goes first, so that it reports on the previous attempt.
        if pings {
            self.send_to_current(join, join.presence.ping());
        }
        if repeats {
            self.send_to_current(join, join.presence.bytes().clone());
            self.output.replayed += 1;
        }
        Some(match is_waiting && !self.gates.has_stanzas(join.id) {
            true => now + pause,
            false => now + TICK,
        })
    }

    /// The instance with `stream` has responded to a ping of [`Self::check_replay`].
    pub(super) fn ping_response(
        &mut self,
        stream: InstanceStreamId,
        (occupant, error): (&Occupant, Option<RoomError>),
        now: Instant,
    ) {
        self.replays.note_written(stream);
        let join = self.record.find(occupant);
        let join = join.filter(|it| it.location.stream == stream);
        let Some(replay) = join.and_then(|it| self.replays.joins.get_mut(&it.id)) else {
            return;
        };
        replay.is_reached = true;
        let deadline = replay.deadline.get_or_insert(now + PING_EXTENSION);
        match error {
            Some(RoomError::Temporary | RoomError::Conflict) => replay.deferred = Some(now),
            // The gateway has reached its network, which refuses the join.
            Some(RoomError::NotJoined) if replay.refusals > 1 => replay.deferred = None,
            // A gateway that refuses the join would have said so again.
            Some(RoomError::NotJoined) if replay.is_repeated && replay.refusals == 0 => {
                *deadline = (now + PING_EXTENSION)
                    .min(replay.started + SLOW_WAIT)
                    .max(*deadline);
            }
            // slidge has the user in the room before it has fetched the other occupants.
            None => *deadline = (replay.started + SLOW_WAIT).max(*deadline),
            _ => {}
        }
    }

    /// The room has responded to the replay of `join` with `error`. False if the user must not get
    /// that.
    pub(super) fn replay_failed(&mut self, join: &Join, error: RoomError, now: Instant) -> bool {
        self.note_response(join, now);
        let addressed = self.replays.addressed.get(&join.stream_and_user());
        let messaged = addressed.and_then(|it| it.messaged);
        let replay = self.replays.joins.get_mut(&join.id);
        let is_temporary = match error {
            // The client has never had this nickname, and can ask for another.
            RoomError::Conflict if replay.as_ref().is_some_and(|it| it.is_awaited) => false,
            RoomError::Temporary | RoomError::Conflict => true,
            // biboumi reports an unreachable IRC server like this, after a message.
            RoomError::NotFound => replay
                .as_ref()
                .is_some_and(|it| messaged >= Some(it.started)),
            RoomError::NotJoined | RoomError::Other => false,
        };
        if !is_temporary {
            // The client did not ask to join, so it may ignore the error.
            self.give_up(join, now);
        } else if let Some(replay) = replay {
            replay.deferred = Some(now);
            replay.deadline.get_or_insert(now);
            self.gates.close(join.id);
        }
        !is_temporary
    }

    /// Tells the user that the replay has failed. The room can still accept it.
    fn give_up(&mut self, join: &Join, now: Instant) {
        self.set(join.clone(), JoinPhase::Refused, None, now);
        self.output.to_users.push(join.presence.removal());
        self.output.lost += 1;
    }

    /// Ends a replay that the room has not accepted in time.
    pub(super) fn time_out(&mut self, join: &Join, now: Instant) {
        let check = (self.replays).check_of(join.location.stream, &join.occupant.room);
        // A later acceptance would skip the room's check, or the suspect's probation.
        if check.is_some_and(|check| !check.is_kept()) || join.location.crashes.is_suspect() {
            self.inject_leave(join, now);
            self.end_and_notify(join, now);
        } else {
            self.give_up(join, now);
        }
    }
}
