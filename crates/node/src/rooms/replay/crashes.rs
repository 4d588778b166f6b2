//! Ends the joins that make instances crash, and replays suspects one at a time (contract J7).

use std::sync::Arc;

use switchyard_listener::{Domain, Stanza, StanzaKind, jid};
use switchyard_registry::{ConnectionKey, Policy};
use tokio::time::Instant;

use crate::instances::{Failure, InstanceStreamId};
use crate::rooms::guards::attempts::TICK;
use crate::rooms::guards::suspects::{LostSuspects, SHORT_RUN, Verdict};
use crate::rooms::join::{CrashCount, Exposure, Join, JoinPhase};
use crate::rooms::state::Rooms;
use crate::rooms::view::DomainView;

const CRASHED: &str = "The service failed repeatedly after it had received this join.";
/// How many lost streams of a domain are remembered.
const MAX_LOST_STREAMS: usize = 64;

impl Rooms {
    /// The crash count with which `join` goes to another stream. `None` if it has ended instead.
    pub(in crate::rooms) fn count_crash(
        &mut self,
        join: &Join,
        view: &DomainView<'_>,
        now: Instant,
    ) -> Option<CrashCount> {
        if is_rebalanced(join, view) {
            return Some(CrashCount::after_move(join, self.age_of_phase(join, now)));
        }
        let crashes = self.count_after_loss(join, now);
        if crashes == join.location.crashes {
            return Some(crashes);
        }
        // The cluster may have failed the instance. The first end counts anyway, as one does no harm.
        let is_excused = join.location.moves > 0
            && (self.is_lost_in_outage(join) || !(view.has_node_survived)(&join.location));
        if is_excused && crashes != CrashCount::default() {
            return Some(join.location.crashes);
        }
        // This must look at the other suspects before the first of them ends.
        let (before, suspects) = (join.location.crashes, self.lost_suspects(join));
        // A join that has seen nothing but crashes can be a second cause.
        let is_bystander =
            !before.is_suspect() && join.location.moves > u32::from(before.immediate);
        if is_bystander && crashes.immediate > 0 && suspects.explain_crash() {
            return Some(before);
        }
        let Some(count) = crashes.fatal() else {
            return Some(crashes);
        };
        self.end_for_crashes(join, count, now);
        None
    }

    /// Ends `join`, which has no instance to go to, if it has reached its limit. A restart of this node
    /// would excuse the last crash.
    pub(in crate::rooms) fn ends_before_replay(
        &mut self,
        join: &Join,
        view: &DomainView<'_>,
        now: Instant,
    ) -> bool {
        join.location.connection.0 == self.own
            && self.count_after_loss(join, now).fatal().is_some()
            && self.count_crash(join, view, now).is_none()
    }

    /// `stream`, an instance of this node, has failed.
    pub(in crate::rooms) fn count_failure(
        &mut self,
        domain: &Domain,
        stream: InstanceStreamId,
        failure: Failure,
        now: Instant,
    ) {
        let state = self.domains.get(domain);
        let Some(state) = state.filter(|state| !state.is_cut_off && state.impaired_until.is_none())
        else {
            return;
        };
        let joins = state.joins.keys().filter_map(|id| self.record.get(*id));
        let joins = joins.filter(|join| join.location.stream == stream);
        let was_stable = joins.clone().any(|join| {
            join.phase == JoinPhase::Joined && self.age_of_phase(join, now) >= SHORT_RUN
        });
        let mut counted = Vec::new();
        for join in joins {
            let age = self.age_of_phase(join, now);
            // The timing singles out a join, which spares the others.
            if CrashCount::after_loss(join, age).fatal().is_some() {
                return;
            }
            // Restarts look the same. They must not empty the rooms of a service whose joins are all
            // new, or that has announced its shutdown.
            let is_plausible = (was_stable || join.location.moves > 0)
                && (join.phase, join.exposure) != (JoinPhase::Joined, Exposure::Answered);
            if (failure == Failure::Reported || is_plausible)
                && let Some(crashes) = CrashCount::after_failure(join, age)
            {
                counted.push((join.clone(), crashes));
            }
        }
        for (mut join, crashes) in counted {
            join.location.crashes = crashes;
            match crashes.fatal() {
                Some(count) => self.end_for_crashes(&join, count, now),
                None => self.put(join, now),
            }
        }
    }

    /// Nothing was written to `connection`, which may have been given joins.
    pub(in crate::rooms) fn note_unsent(
        &mut self,
        domain: &Domain,
        connection: ConnectionKey,
        now: Instant,
    ) {
        let ids = self
            .domains
            .get(domain)
            .into_iter()
            .flat_map(|state| state.joins.keys());
        let joins = ids.filter_map(|id| self.record.get(*id));
        let unsent = joins.filter(|join| {
            (join.location.connection, join.phase) == (connection, JoinPhase::Replayed)
        });
        for join in Vec::from_iter(unsent.cloned()) {
            self.set_exposure(&join, Exposure::Unsent, now);
        }
    }

    fn end_for_crashes(&mut self, join: &Join, count: u8, now: Instant) {
        self.gates.reject_rerouted(join.id, now);
        self.end_with_reason(join, CRASHED, now);
        self.output
            .crashing
            .push((Arc::clone(&join.occupant), count));
    }

    /// `join` has ended. If it was on trial, every node takes that for the verdict, because the other
    /// suspects can move to any of them.
    pub(in crate::rooms) fn note_verdict(&mut self, join: &Join, now: Instant) {
        if join.is_on_trial()
            && let Some(domain) = self.domains.get_mut(&join.occupant.domain)
            && let Some((&newest, _)) = domain.joins.last_key_value()
        {
            domain.verdict = Some(Verdict {
                at: now,
                join: join.id,
                newest,
            });
        }
    }

    fn count_after_loss(&self, join: &Join, now: Instant) -> CrashCount {
        let progress = self.progress.get(&join.id);
        let lost_at = progress.and_then(|progress| progress.lost_at);
        CrashCount::after_loss(join, self.age_of_phase(join, lost_at.unwrap_or(now)))
    }

    fn is_lost_in_outage(&self, join: &Join) -> bool {
        let progress = self.progress.get(&join.id);
        progress.is_some_and(|progress| progress.is_lost_in_outage)
    }

    /// Whether `join` may have crashed an instance since the uplinks went down. Such crashes do not
    /// count, so nothing else would limit them.
    pub(in crate::rooms) fn awaits_uplink(
        &self,
        join: &Join,
        view: &DomainView<'_>,
        now: Instant,
    ) -> bool {
        view.is_cut_off()
            && self.is_lost_in_outage(join)
            && self.count_after_loss(join, now).immediate > 0
    }

    /// Whether `join` has crashed an instance before, and may yet crash this one. A move of its share
    /// would hide that crash.
    pub(in crate::rooms) fn is_on_probation(
        &self,
        join: &Join,
        view: &DomainView<'_>,
        now: Instant,
    ) -> bool {
        let trial_time = join.location.crashes.trial_time();
        !trial_time.is_zero()
            && join.exposure == Exposure::Sent
            && (join.phase == JoinPhase::Replayed || self.age_of_phase(join, now) < trial_time)
            && is_rebalanced(join, view)
    }

    /// The suspects that the stream of `join` had when it ended.
    fn lost_suspects(&mut self, join: &Join) -> LostSuspects {
        let (stream, mut found) = (join.location.stream, LostSuspects::default());
        let Some(domain) = self.domains.get_mut(&join.occupant.domain) else {
            return found;
        };
        if let Some((_, known)) = domain.lost_streams.iter().find(|known| known.0 == stream) {
            return *known;
        }
        for other in domain.joins.keys().filter_map(|id| self.record.get(*id)) {
            if (other.location.stream, other.phase) == (stream, JoinPhase::Replayed)
                && other.location.crashes.is_suspect()
            {
                found.add(other.exposure);
            }
        }
        domain.lost_streams.insert(0, (stream, found));
        domain.lost_streams.truncate(MAX_LOST_STREAMS);
        found
    }

    /// Sends the suspect `join` if it is its turn, and returns when it needs the next check.
    pub(in crate::rooms) fn check_suspect(&mut self, join: &Join, now: Instant) -> Instant {
        let queue = self.replays.suspects.get_mut(&join.location.stream);
        let Some(queue) = queue.filter(|queue| queue.first() == Some(join.id)) else {
            return now + TICK;
        };
        let last = queue.unread().and_then(|id| self.replays.joins.get(&id));
        // A command that has yet to connect would get them all at once.
        if last.is_some_and(|replay| replay.deadline.is_none()) {
            queue.restart_wait(now);
            return now + TICK;
        }
        let replay = self.replays.joins.get(&join.id);
        let earliest = replay.map(|replay| replay.started + join.location.crashes.head_start());
        let domain = self.domains.get(&join.occupant.domain);
        let next_at = queue.next_at(domain.and_then(|domain| domain.verdict));
        if let Some(at) = next_at.max(earliest).filter(|at| now < *at) {
            return at;
        }
        queue.sent(join.id, now);
        self.set_exposure(join, Exposure::Sent, now);
        self.send_replay(join, now);
        self.wake_next_suspect(join, now);
        now + TICK
    }

    /// `stream` sends `stanza`. False if it only repeats a report on an earlier attempt.
    pub(in crate::rooms) fn observe(
        &mut self,
        stream: InstanceStreamId,
        (buffer, stanza): (&[u8], &Stanza),
        now: Instant,
    ) -> bool {
        // A gateway reports that it is connecting long before it accepts the join. An error can
        // come from the connector of a command that has crashed.
        if let Some(queue) = self.replays.suspects.get_mut(&stream)
            && let Some(join) = queue.unread().and_then(|id| self.record.get(id))
            && stanza.kind == StanzaKind::Message
            && !matches!(&*stanza.type_in(buffer), "error" | "groupchat")
            && jid::bare_prepared(stanza.recipient_in(buffer))
                .is_ok_and(|user| *user == *join.occupant.bare_user())
        {
            let join = join.clone();
            queue.read(now);
            self.set_exposure(&join, Exposure::Answered, now);
            self.wake_next_suspect(&join, now);
        }
        self.replays.observe(stream, (buffer, stanza), now)
    }

    /// The instance has responded to the replay of `join`.
    pub(super) fn note_response(&mut self, join: &Join, now: Instant) {
        if let Some(queue) = self.replays.suspects.get_mut(&join.location.stream) {
            queue.responded(join.id, now);
            self.wake_next_suspect(join, now);
        }
    }

    fn wake_next_suspect(&mut self, join: &Join, now: Instant) {
        let queue = self.replays.suspects.get(&join.location.stream);
        if let Some(next) = queue.and_then(|queue| self.record.get(queue.first()?).cloned()) {
            self.check_soon(&next, now);
        }
    }

    pub(in crate::rooms) fn set_exposure(&mut self, join: &Join, exposure: Exposure, now: Instant) {
        if let Some(current) = self.record.get(join.id).cloned() {
            self.edit(
                Join {
                    exposure,
                    ..current
                },
                now,
            );
        }
    }
}

impl Join {
    /// Whether a working instance has got this suspect. If its share moved now, it could crash two.
    pub(in crate::rooms) fn awaits_verdict(&self, view: &DomainView<'_>) -> bool {
        self.is_on_trial() && is_rebalanced(self, view)
    }

    /// Whether it is a suspect that an instance has got, and has not cleared.
    fn is_on_trial(&self) -> bool {
        self.location.crashes.is_suspect()
            && self.phase == JoinPhase::Replayed
            && self.exposure != Exposure::Unsent
    }
}

/// Whether `join` leaves a working instance, because its share of the traffic has moved.
fn is_rebalanced(join: &Join, view: &DomainView<'_>) -> bool {
    // A command that has crashed can still be listed as draining.
    let previous = view.current_instance(&join.location);
    previous.is_some_and(|instance| instance.is_connected && instance.is_active)
        // The traffic of a crashed instance can arrive here before the table shows its end.
        && (view.policy == Policy::Local || view.target_instance(&join.occupant) != previous)
}
