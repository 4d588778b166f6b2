//! Finds the join that makes instances crash (contract J7).
//!
//! Each crash counts against all joins that the instance had just been given. After two, such a
//! join is a *suspect*. Suspects are replayed one at a time, so that the third crash has few.
//!
//! A crash that comes later looks like a restart, unless it always follows the join after the same
//! delay. Such a suspect is replayed late and its user gets the response late, so a restart that
//! follows a timer or waits for the users has another delay the third time.
//!
//! A connector knows whether its command has failed, and then the delay does not matter. Nor does
//! it if a service was stable until the join came.
//!
//! A join can leave an instance with its share of the traffic, and still crash it afterwards. Nothing
//! connects that crash with the join, so such a move counts like one, except as the last.

use std::collections::BTreeSet;
use std::num::NonZeroU16;
use std::time::Duration;

use tokio::time::Instant;

use crate::rooms::join::{CrashCount, Exposure, Join, JoinId, JoinPhase};

const MAX_CRASHES: u8 = 3;
/// A crash this soon after a room's acceptance still counts against the join.
pub(crate) const PROBATION: Duration = Duration::from_millis(1500);
/// Delays that differ by this much are the same.
const TOLERANCE: Duration = Duration::from_millis(600);
/// A crash this close to the end of the probation can fall on either side of it.
const JITTER: Duration = Duration::from_millis(250);
/// The longest delay that starts a pattern after a replay. Replays arrive together, so with longer
/// ones a rolling restart would make suspects of them all.
const MAX_REPLAY_DELAY: Duration = Duration::from_secs(6);
/// Crashes after varying delays cannot be told from restarts, so a join gets more of those.
const MAX_SHORT_RUNS: u8 = 10;
pub(crate) const SHORT_RUN: Duration = Duration::from_secs(60);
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

impl CrashCount {
    pub(crate) const fn is_suspect(self) -> bool {
        self.immediate >= MAX_CRASHES - 1 || self.same_delays >= MAX_CRASHES - 1
    }

    fn delay(self) -> Option<Duration> {
        self.delay_ms
            .map(|ms| Duration::from_millis(ms.get().into()))
    }

    /// For how long an instance must have had the join before its share can take it away.
    pub(crate) fn trial_time(self) -> Duration {
        match self.delay() {
            _ if self.failures >= MAX_CRASHES - 1 => SHORT_RUN,
            Some(delay) if self.is_suspect() => delay + TOLERANCE,
            _ if self.immediate > 0 => PROBATION,
            _ => Duration::ZERO,
        }
    }

    /// How long a new instance must run before it gets this suspect.
    pub(crate) fn head_start(self) -> Duration {
        MAX_SPACING * u32::from(self.same_delays >= MAX_CRASHES - 1)
    }

    /// The count of `join` after its instance has ended. By then it had been in its phase for `age`.
    pub(crate) fn after_loss(join: &Join, age: Duration) -> Self {
        let before = join.location.crashes;
        let immediate = match (join.phase, join.exposure) {
            (JoinPhase::Joined, _) if age >= SHORT_RUN => return Self::default(),
            (JoinPhase::Joined, exposure) if age >= PROBATION || exposure != Exposure::Sent => 0,
            // It has passed its probation.
            (JoinPhase::Joined, _) if before.is_suspect() => 1,
            (_, Exposure::Unsent) => return before,
            _ => before.immediate.saturating_add(1),
        };
        let (delay_ms, same_delays) = before.delay_pattern(join, age).unwrap_or_default();
        Self {
            immediate,
            short_runs: before.short_runs.saturating_add(1),
            delay_ms,
            same_delays,
            has_moved_early: false,
            failures: before.failures,
        }
    }

    /// The count of `join` when it leaves a working instance, which has had it in its phase for `age`.
    pub(crate) fn after_move(join: &Join, age: Duration) -> Self {
        let (mut count, if_lost) = (join.location.crashes, Self::after_loss(join, age));
        if if_lost == count || if_lost == Self::default() {
            return if_lost;
        }
        let presumed = |count: u8| count.max(MAX_CRASHES - 1);
        let run = count.observed_delay(join, age).map(|(delay, _)| delay);
        match count.delay() {
            Some(delay) if run > Some(delay + TOLERANCE) => {
                (count.delay_ms, count.same_delays) = (None, 0);
            }
            // This makes it a suspect, which is replayed late. With longer delays, every restart would
            // do that to all who joined in the minute before.
            Some(delay) if delay <= MAX_REPLAY_DELAY => {
                count.same_delays = presumed(count.same_delays);
            }
            _ => {}
        }
        count.has_moved_early = run <= Some(MAX_REPLAY_DELAY);
        if count.failures > 0 && join.location.moves == u32::from(count.failures) {
            count.failures = presumed(count.failures);
        }
        count.immediate = count.immediate.max(1).min(if_lost.immediate);
        count
    }

    /// The count of `join` after its instance has failed. `None` unless that can be due to the join,
    /// like the end of every instance that had it before.
    pub(crate) fn after_failure(join: &Join, age: Duration) -> Option<Self> {
        let before = join.location.crashes;
        let is_exposed = join.phase != JoinPhase::Refused
            && Self::after_loss(join, age).short_runs > before.short_runs;
        (is_exposed && join.location.moves == u32::from(before.failures)).then(|| Self {
            failures: before.failures.saturating_add(1),
            ..before
        })
    }

    /// The time since the instance has accepted `join`, and how exact that is.
    fn observed_delay(self, join: &Join, age: Duration) -> Option<(Duration, Duration)> {
        match (join.phase, join.exposure) {
            (JoinPhase::Joined, Exposure::Sent) if self.is_suspect() => {
                Some((PROBATION + age, TOLERANCE))
            }
            (JoinPhase::Joined, Exposure::Sent) => Some((age, TOLERANCE)),
            // Its probation can have been about to end.
            (JoinPhase::Replayed, Exposure::Answered)
                if age + JITTER >= self.head_start() + PROBATION =>
            {
                Some((PROBATION, JITTER))
            }
            _ => None,
        }
    }

    /// The delay of the latest end, and how many in a row have had it.
    fn delay_pattern(self, join: &Join, age: Duration) -> Option<(Option<NonZeroU16>, u8)> {
        let (delay, tolerance) = self.observed_delay(join, age)?;
        if self
            .delay()
            .is_some_and(|known| known.abs_diff(delay) <= tolerance)
        {
            return Some((self.delay_ms, self.same_delays.saturating_add(1)));
        }
        let is_short = delay <= MAX_REPLAY_DELAY;
        let count = 1 + u8::from(self.has_moved_early && is_short);
        let can_start = is_short || join.location.moves == 0;
        let delay_ms = NonZeroU16::new(delay.as_millis().try_into().ok()?);
        (can_start && delay + JITTER >= PROBATION).then_some((delay_ms, count))
    }

    /// The number of crashes, if the join must end for them.
    pub(crate) fn fatal(self) -> Option<u8> {
        match self.immediate.max(self.failures).max(self.same_delays) {
            count @ MAX_CRASHES.. => Some(count),
            _ => (self.short_runs >= MAX_SHORT_RUNS).then_some(self.short_runs),
        }
    }
}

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
#[derive(Default)]
pub(crate) struct SuspectQueue {
    waiting: BTreeSet<JoinId>,
    total: u32,
    /// Leaves out `stopped_at`, unless that was the first.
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
    pub(super) fn add(&mut self, earlier: &Join) {
        let id = earlier.id;
        self.total += u32::from(self.waiting.insert(id));
        self.newest = self.newest.max(Some(id));
        if earlier.phase != JoinPhase::Joined && earlier.exposure == Exposure::Sent {
            self.stopped_at = Some(self.stopped_at.map_or(id, |known| known.min(id)));
        }
    }

    pub(super) fn remove(&mut self, id: JoinId) {
        self.waiting.remove(&id);
        self.unanswered.take_if(|last| *last == id);
    }

    fn is_long(&self) -> bool {
        MAX_SPACING * self.total > TOTAL_PAUSE
    }

    pub(crate) fn first(&self) -> Option<JoinId> {
        match (1..=LIKELY_CAUSES).contains(&self.sent) && self.is_long() {
            true => (self.stopped_at.filter(|id| self.waiting.contains(id)))
                .or_else(|| self.waiting.last().copied()),
            false => self.waiting.first().copied(),
        }
    }

    pub(crate) fn sent(&mut self, id: JoinId, now: Instant) {
        self.waiting.remove(&id);
        (self.unanswered, self.since) = (Some(id), Some(now));
        let is_extra = self.sent > 0 && self.stopped_at == Some(id);
        (self.is_read, self.sent) = (false, self.sent + u32::from(!is_extra));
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
            _ if self.sent <= 2 => return Some(since + MAX_SPACING),
            None => TOTAL_PAUSE,
            Some(_) => TOTAL_WAIT,
        };
        Some(since + (total / self.total.max(1)).min(MAX_SPACING))
    }
}
