//! Counts what only an instance's own node knows about its end: that the node was not the cause,
//! whether it has failed, and which joins it had before they left with their share (contract J7).

use switchyard_listener::Domain;
use tokio::time::Instant;

use crate::instances::{Failure, InstanceStreamId};
use crate::rooms::guards::crash_count::Run;
use crate::rooms::guards::former::LastEnd;
use crate::rooms::join::{CrashCount, Join, JoinId, JoinPhase};
use crate::rooms::state::Rooms;

/// A join that an instance had when it ended, or had before.
struct Exposed {
    /// With its count after that end, apart from the failure.
    join: Join,
    run: Run,
    is_first: bool,
    has_left: bool,
}

impl Exposed {
    /// Notes the time of the end for a node that sees it late. Returns whether the join has changed.
    fn mark_end(&mut self) -> bool {
        // Nothing excuses a first end, and marking each would copy all recent joins at a takeover.
        let is_needed = !self.has_left && (!self.is_first || self.run.is_immediate());
        is_needed && self.join.location.crashes.note_end(self.run)
    }
}

impl Rooms {
    /// `earlier` is about to be replaced by `join`, on another stream.
    pub(in crate::rooms) fn note_former_instance(
        &mut self,
        (earlier, join): (&Join, &Join),
        now: Instant,
    ) {
        let state = self.domains.get_mut(&join.occupant.domain);
        let last_end = state.and_then(|state| state.last_end.as_mut());
        let last_end = last_end.filter(|end| end.stream == earlier.location.stream);
        if join.location.crashes.survivors <= earlier.location.crashes.survivors {
            return;
        } else if let Some(end) = last_end {
            end.needs_recount = true;
        } else if !self.is_local(earlier) {
            return;
        }
        let replay = self.replays.joins.get(&join.id);
        let accepted_at = match self.run_of(earlier, now) {
            Run::Accepted(length) => now.checked_sub(length),
            Run::Stopping(_) => return,
            _ => replay.and_then(|replay| replay.accepted_at),
        };
        self.update_progress(join.id, |it| {
            it.former_instances.add(earlier, accepted_at, now);
        });
    }

    /// `stream`, an instance of this node, has ended, and the node is not the cause.
    pub(in crate::rooms) fn count_end(
        &mut self,
        domain: &Domain,
        stream: InstanceStreamId,
        failure: Option<Failure>,
        now: Instant,
    ) {
        let Some(state) = self.domains.get_mut(domain) else {
            return;
        };
        state.last_end = Some(LastEnd {
            stream,
            needs_recount: false,
        });
        let is_outage = state.is_cut_off || state.impaired_until.is_some();
        // A node that recovers from a fault serves for a moment before it counts as healthy.
        let is_serving = state.is_settled && !state.is_cut_off;
        let ids = Vec::from_iter(state.joins.keys().copied());
        let exposed = Vec::from_iter(
            ids.into_iter()
                .filter_map(|id| self.exposed(id, stream, now)),
        );
        if is_outage {
            // Only a join's first end counts in an outage, or an immediate one on a node that serves.
            for mut it in exposed {
                if (it.is_first || is_serving && it.run.is_immediate()) && it.mark_end() {
                    self.put(it.join, now);
                }
            }
            return;
        }
        let was_stable = (exposed.iter()).any(|it| !it.has_left && !it.run.is_short());
        // The timing singles out a join, which spares the others.
        let is_explained = exposed.iter().any(|it| {
            let count = match it.has_left {
                true => self.standing_count(&it.join, now),
                false => it.join.location.crashes.after_loss(it.run),
            };
            count.fatal().is_some()
        });
        for mut it in exposed {
            let is_marked = it.mark_end();
            let count = &mut it.join.location.crashes;
            let is_evidence = match failure {
                Some(Failure::Reported) => true,
                // Restarts look the same. They must not empty the rooms of a service whose joins are
                // all new, or that has announced its shutdown.
                Some(Failure::Presumed) => {
                    (count.failures > 0 || was_stable && it.is_first)
                        && !matches!(it.run, Run::Stopping(_))
                }
                None => false,
            };
            if is_evidence && it.run.is_short() && !is_explained && !count.has_failed {
                count.failures = count.failures.saturating_add(1);
                count.has_failed = !it.has_left;
            } else if !it.has_left && !is_marked {
                continue;
            }
            match self.standing_count(&it.join, now).fatal() {
                Some(crashes) => {
                    // Any other instance that has the join must hear of its end.
                    it.join.location.stream = stream;
                    self.end_for_crashes(&it.join, crashes, now);
                }
                None => self.put(it.join, now),
            }
        }
    }

    /// Counts the last end against the joins that were taken from that instance just then.
    pub(in crate::rooms) fn recount_last_end(&mut self, domain: &Domain, now: Instant) {
        let last_end = (self.domains.get(domain)).and_then(|state| state.last_end.as_ref());
        if let Some(end) = last_end.filter(|end| end.needs_recount) {
            self.count_end(domain, end.stream, None, now);
        }
    }

    /// The join `id`, if it can have caused the end of `stream`.
    fn exposed(&mut self, id: JoinId, stream: InstanceStreamId, now: Instant) -> Option<Exposed> {
        let former = self.update_progress(id, |it| it.former_instances.take(stream));
        let join = self.record.get(id)?;
        let current = self.run_of(join, now);
        let (run, is_first, has_left) = match former {
            _ if join.phase == JoinPhase::Refused => return None,
            _ if join.location.stream == stream && current != Run::Unsent => {
                (current, join.location.moves == 0, false)
            }
            Some(former) => (former.run(current, now)?, former.is_first, true),
            None => return None,
        };
        let mut join = join.clone();
        if has_left {
            join.location.crashes = join.location.crashes.after_late_end(run);
        }
        Some(Exposed {
            join,
            run,
            is_first,
            has_left,
        })
    }

    /// The count of `join`, without what its present instance has disproved so far.
    fn standing_count(&self, join: &Join, now: Instant) -> CrashCount {
        join.location.crashes.outlived_by(self.run_of(join, now))
    }
}
