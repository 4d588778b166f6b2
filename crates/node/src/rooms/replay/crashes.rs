//! Ends the joins that make instances crash, and replays suspects one at a time (contract J7).

use std::sync::Arc;

use tokio::time::Instant;

use crate::rooms::guards::attempts::TICK;
use crate::rooms::join::{CrashCount, Exposure, Join, JoinPhase};
use crate::rooms::state::Rooms;
use crate::rooms::view::DomainView;

const CRASHED: &str = "The service failed repeatedly after it had received this join.";
/// How many lost streams of a domain are remembered.
const MAX_LOST_STREAMS: usize = 8;

impl Rooms {
    /// The crash count with which `join` goes to another stream. `None` if it has ended instead.
    pub(in crate::rooms) fn count_crash(
        &mut self,
        join: &Join,
        view: &DomainView<'_>,
        now: Instant,
    ) -> Option<CrashCount> {
        // Only a share has moved. A command that has crashed can still be listed as draining.
        let previous = view.current_instance(&join.location);
        if previous.is_some_and(|instance| instance.is_connected && instance.is_active) {
            return Some(CrashCount::default());
        }
        let progress = self.progress.get(&join.id);
        let lost_at = progress.and_then(|progress| progress.lost_at);
        let crashes = CrashCount::after_loss(join, self.age_of_phase(join, lost_at.unwrap_or(now)));
        if crashes == join.location.crashes {
            return Some(crashes);
        }
        // The cluster has failed the instance, which says nothing about the join.
        let is_excused = progress.is_some_and(|progress| progress.is_lost_in_outage)
            || !(view.has_node_survived)(&join.location);
        if is_excused && crashes != CrashCount::default() {
            return Some(join.location.crashes);
        }
        // This must look at the other suspects before the first of them ends.
        let has_excuse = join.location.crashes.is_suspect()
            && self.has_unanswered_suspect(join)
            && join.exposure == Exposure::Answered;
        let Some(count) = crashes.fatal(has_excuse) else {
            return Some(crashes);
        };
        self.end_with_reason(join, CRASHED, now);
        self.output
            .crashing
            .push((Arc::clone(&join.occupant), count));
        None
    }

    /// Whether the stream of `join` ended before it had responded to a suspect.
    fn has_unanswered_suspect(&mut self, join: &Join) -> bool {
        let stream = join.location.stream;
        let Some(domain) = self.domains.get_mut(&join.occupant.domain) else {
            return false;
        };
        if let Some((_, found)) = domain.lost_streams.iter().find(|known| known.0 == stream) {
            return *found;
        }
        let mut joins = domain.joins.keys().filter_map(|id| self.record.get(*id));
        let found = joins.any(|other| {
            (other.location.stream, other.phase, other.exposure)
                == (stream, JoinPhase::Replayed, Exposure::Sent)
                && other.location.crashes.is_suspect()
        });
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
        let last = queue
            .unanswered()
            .and_then(|id| self.replays.joins.get(&id));
        // A command that has yet to connect would get them all at once.
        if last.is_some_and(|replay| replay.deadline.is_none()) {
            return now + TICK;
        }
        let replay = self.replays.joins.get(&join.id);
        let earliest = replay.map(|replay| replay.started + join.location.crashes.head_start());
        if let Some(at) = queue.next_at().max(earliest).filter(|at| now < *at) {
            return at;
        }
        queue.sent(join.id, now);
        self.set_exposure(join, Exposure::Sent, now);
        self.send_replay(join, now);
        self.wake_next_suspect(join, now);
        now + TICK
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
