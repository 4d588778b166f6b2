//! Ends the joins that make instances crash, and replays suspects one at a time (contract J7).

use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::{Domain, Stanza, StanzaKind, jid};
use switchyard_registry::{ConnectionKey, Policy};
use tokio::time::Instant;

use crate::instances::InstanceStreamId;
use crate::rooms::guards::attempts::TICK;
use crate::rooms::guards::crash_count::{Run, SHORT_RUN};
use crate::rooms::guards::suspects::{LostSuspects, Verdict};
use crate::rooms::join::{CrashCount, Exposure, Join, JoinPhase, NO_STREAM};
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
        let (before, run) = (join.location.crashes, self.run_of(join, now));
        let connected = view
            .current_instance(&join.location)
            .filter(|it| it.is_connected);
        // Stanzas from a node with an older table can move a join back and forth between two copies.
        let is_running = connected.is_some_and(|it| it.is_local && !it.runs_command);
        if is_running || is_rebalanced(join, view) {
            return Some(before.after_move(run));
        }
        // The cluster may have failed the instance. The first end counts anyway, unless an old join
        // would pass for a new one. That would become a suspect before the cause of a later crash.
        let is_age_unknown = (self.progress.get(&join.id)).is_some_and(|it| it.is_age_unknown);
        let is_excused = (join.location.moves > 0 || is_age_unknown)
            && before.ended_after_ms.is_none()
            && (self.is_lost_in_outage(join)
                || !(view.has_node_survived)(&join.location)
                || leaves_awaited_instance(join, view));
        if is_excused || run == Run::Unsent {
            return Some(CrashCount {
                unsent_moves: before
                    .unsent_moves
                    .saturating_add((run == Run::Unsent).into()),
                ..before.after_excused_loss(run)
            });
        }
        // This must look at the other suspects before the first of them ends.
        let suspects = self.lost_suspects(join);
        // A join that has seen nothing but crashes can be a second cause. Any other is spared only
        // once, because new joins could become suspects and take the blame without end.
        let is_bystander = !before.is_suspect()
            && !before.was_spared
            && join.location.moves > u32::from(before.immediate) + u32::from(before.unsent_moves);
        if is_bystander && run.is_immediate() && suspects.explain_crash() {
            return Some(CrashCount {
                was_spared: true,
                ..before.after_excused_loss(run)
            });
        }
        let crashes = before.after_loss(run);
        let Some(count) = crashes.fatal() else {
            return Some(crashes);
        };
        let mut join = join.clone();
        // That crash is only presumed, and the instance must not keep the user if it still runs.
        if connected.is_some() {
            join.location.stream = NO_STREAM;
        }
        self.end_for_crashes(&join, count, now);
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
        let crashes = join.location.crashes.after_loss(self.run_of(join, now));
        join.location.connection.0 == self.own
            && crashes.fatal().is_some()
            && self.count_crash(join, view, now).is_none()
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

    pub(super) fn end_for_crashes(&mut self, join: &Join, count: u8, now: Instant) {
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

    /// How far the instance of `join` has got with it, or had got when it was lost.
    pub(super) fn run_of(&self, join: &Join, now: Instant) -> Run {
        let progress = self.progress.get(&join.id);
        let lost_at = progress.and_then(|progress| progress.lost_at);
        Run::of(join, self.age_of_phase(join, lost_at.unwrap_or(now)))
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
            && (join.location.crashes.after_loss(self.run_of(join, now))).immediate > 0
    }

    /// Until when `join` stays with a working instance that has lost its share. It may yet crash that
    /// one, and would crash the next as well.
    pub(in crate::rooms) fn stays_until(
        &self,
        join: &Join,
        view: &DomainView<'_>,
        now: Instant,
    ) -> Option<Instant> {
        let time = join.location.crashes.time_to_stay(self.run_of(join, now));
        (!time.is_zero() && is_rebalanced(join, view)).then(|| now + time)
    }

    /// How long the next instance must wait for a join whose user has made it move before that.
    /// A longer wait would harm an innocent user more than another crash harms the service.
    pub(in crate::rooms) fn wait_after_move(
        &self,
        join: &Join,
        view: &DomainView<'_>,
        now: Instant,
    ) -> Duration {
        let time = (join.location.crashes).time_to_wait(self.run_of(join, now));
        time * u32::from(time <= SHORT_RUN && is_rebalanced(join, view))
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

    /// Sends `join` if it is its turn, and returns when it needs the next check.
    pub(in crate::rooms) fn check_unsent(&mut self, join: &Join, now: Instant) -> Instant {
        let replay = self.replays.joins.get(&join.id);
        let earliest = replay.map_or(now, |replay| replay.started + replay.head_start);
        let turn = match join.location.crashes.is_suspect() {
            true => self.turn_of_suspect(join, now).max(earliest),
            false => earliest,
        };
        if now < turn {
            return turn;
        }
        if let Some(queue) = self.replays.suspects.get_mut(&join.location.stream)
            && queue.first() == Some(join.id)
        {
            queue.sent(join.id, now);
        }
        self.set_exposure(join, Exposure::Sent, now);
        self.send_replay(join, now);
        self.wake_next_suspect(join, now);
        now + TICK
    }

    /// The earliest time at which the suspects before `join` can let it go.
    fn turn_of_suspect(&mut self, join: &Join, now: Instant) -> Instant {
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
        let domain = self.domains.get(&join.occupant.domain);
        let next_at = queue.next_at(domain.and_then(|domain| domain.verdict));
        next_at.unwrap_or(now)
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

    /// A stanza has begun to wait at the gate of `join`.
    pub(in crate::rooms) fn note_waiting_user(&mut self, join: &Join, now: Instant) {
        let queue = self.replays.suspects.get_mut(&join.location.stream);
        if queue.is_some_and(|queue| queue.note_urgent(join.id)) {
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

/// Whether `join` follows a share that has moved, while its instance is between two nodes. An instance
/// that has crashed keeps its shares for as long as it is listed.
fn leaves_awaited_instance(join: &Join, view: &DomainView<'_>) -> bool {
    let previous = view.current_instance(&join.location);
    previous.is_some_and(|instance| !instance.is_connected && instance.is_active)
        && matches!(view.policy, Policy::Sender | Policy::Recipient)
        && view.target_instance(&join.occupant) != previous
}
