//! Replays the suspects of a crash one at a time, so that the next crash has few (contract J7).

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::crash_count::{JITTER, PROBATION, SHORT_RUN};
use crate::rooms::join::{Exposure, Join, JoinId, JoinPhase, Trial};

/// The longest time between two suspects.
const MAX_SPACING: Duration = PROBATION.saturating_add(JITTER);
/// A queue shares this time for the pauses after the suspects that its instance has read.
const TOTAL_PAUSE: Duration = MAX_SPACING.saturating_mul(5);
/// The same once a join has ended for the crashes. A second cause is unlikely.
const TOTAL_PAUSE_AFTER_VERDICT: Duration = Duration::from_secs(2);
/// The same for the waits until the instance shows that it has read one.
const TOTAL_WAIT: Duration = Duration::from_secs(120);
/// How many of the newest suspects pass the others in a long queue.
const LIKELY_CAUSES: u32 = 8;

/// How far a stream had got with its suspects when it ended.
#[derive(Clone, Copy, Default)]
pub(crate) struct LostSuspects {
    has_sent: bool,
    has_unsent: bool,
}

impl LostSuspects {
    pub(crate) const fn add(&mut self, exposure: Exposure) {
        match exposure {
            Exposure::Sent | Exposure::Answered => self.has_sent = true,
            Exposure::Unsent => self.has_unsent = true,
        }
    }

    /// Whether the crash counts only against them. Unsent ones could take the blame for another
    /// join's crashes, one after the other.
    pub(crate) const fn explain_crash(self) -> bool {
        self.has_sent && !self.has_unsent
    }
}

/// The end of a suspect, which explains the crashes before it.
#[derive(Clone, Copy)]
pub(crate) struct Verdict {
    pub(crate) at: Instant,
    pub(crate) join: JoinId,
    /// The domain's newest join at that time. A later one can be a new cause.
    pub(crate) newest: JoinId,
}

/// The suspects that one stream has yet to get, oldest first.
///
/// In a long queue their probations overlap, and a crash ends several and repeats the wait of all.
/// So the most likely causes follow the first: the join at which the last instance stopped, and the
/// newest. That join and the very newest have the full spacing on both sides.
///
/// An idle user does not notice the wait, so the joins of users who have written come next. After
/// delayed crashes, which tell little about their cause, these even pass the likely causes.
#[derive(Default)]
pub(crate) struct SuspectQueue {
    waiting: BTreeSet<JoinId>,
    /// Those of `waiting` that have stanzas at their gates.
    urgent: BTreeSet<JoinId>,
    has_immediate: bool,
    total: u32,
    /// Leaves out the urgent ones before the oldest, and `stopped_at` unless that was the first.
    sent: u32,
    /// The last one that was sent, until the instance responds to it.
    unanswered: Option<JoinId>,
    /// The instance has written to its user.
    is_read: bool,
    /// When it was sent, was read, or got that response.
    since: Option<Instant>,
    newest: Option<JoinId>,
    /// The oldest that the last instance had got and not accepted.
    stopped_at: Option<JoinId>,
}

impl SuspectQueue {
    /// `earlier` is the suspect as its last instance had it.
    pub(super) fn add(&mut self, earlier: &Join, trial: Trial) {
        let id = earlier.id;
        self.has_immediate |= trial == Trial::Immediate;
        self.total += u32::from(self.waiting.insert(id));
        self.newest = self.newest.max(Some(id));
        if earlier.phase != JoinPhase::Joined && earlier.exposure == Exposure::Sent {
            self.stopped_at = Some(self.stopped_at.map_or(id, |known| known.min(id)));
        }
    }

    pub(super) fn remove(&mut self, id: JoinId) {
        self.waiting.remove(&id);
        self.urgent.remove(&id);
        self.unanswered.take_if(|last| *last == id);
    }

    /// A stanza waits for the join `id`. True if that is the first for a suspect in this queue.
    pub(crate) fn note_urgent(&mut self, id: JoinId) -> bool {
        self.waiting.contains(&id) && self.urgent.insert(id)
    }

    fn is_long(&self) -> bool {
        MAX_SPACING * self.total > TOTAL_PAUSE
    }

    /// The urgent one that goes next, if any may. The newest keeps its place and its spacing.
    fn passing(&self) -> Option<JoinId> {
        let may_pass = self.sent > LIKELY_CAUSES || !self.has_immediate && self.sent != 1;
        let oldest = self.urgent.first().copied();
        oldest.filter(|id| may_pass && self.is_long() && self.newest != Some(*id))
    }

    pub(crate) fn first(&self) -> Option<JoinId> {
        let usual = match (1..=LIKELY_CAUSES).contains(&self.sent) && self.is_long() {
            true => (self.stopped_at.filter(|id| self.waiting.contains(id)))
                .or_else(|| self.waiting.last().copied()),
            false => self.waiting.first().copied(),
        };
        self.passing().or(usual)
    }

    pub(crate) fn sent(&mut self, id: JoinId, now: Instant) {
        let extra = match self.sent {
            0 => self.passing(),
            _ => self.stopped_at,
        };
        self.remove(id);
        (self.unanswered, self.since) = (Some(id), Some(now));
        (self.is_read, self.sent) = (false, self.sent + u32::from(extra != Some(id)));
    }

    pub(crate) fn unread(&self) -> Option<JoinId> {
        self.unanswered.filter(|_| !self.is_read)
    }

    pub(crate) const fn read(&mut self, now: Instant) {
        (self.is_read, self.since) = (true, Some(now));
    }

    /// The instance cannot have got the last suspect before `now`.
    pub(crate) const fn restart_wait(&mut self, now: Instant) {
        self.since = Some(now);
    }

    pub(crate) fn responded(&mut self, id: JoinId, now: Instant) {
        if self.unanswered.take_if(|last| *last == id).is_some() {
            self.since = Some(now);
        }
    }

    /// The time before which the next suspect must not be sent.
    pub(crate) fn next_at(&self, verdict: Option<Verdict>) -> Option<Instant> {
        let since = self.since?;
        let has_verdict = verdict.is_some_and(|verdict| {
            since < verdict.at + SHORT_RUN && self.newest <= Some(verdict.newest)
        });
        // An end with another cause can have convicted the first, before the newest had its turn.
        let is_doubtful =
            self.sent <= 2 && self.is_long() && self.newest > verdict.map(|it| it.join);
        let total = match self.unread() {
            None if has_verdict && !is_doubtful => {
                TOTAL_PAUSE_AFTER_VERDICT.min(JITTER * self.total)
            }
            _ if (1..=2).contains(&self.sent) => return Some(since + MAX_SPACING),
            None => TOTAL_PAUSE,
            Some(_) => TOTAL_WAIT,
        };
        Some(since + (total / self.total.max(1)).min(MAX_SPACING))
    }
}
