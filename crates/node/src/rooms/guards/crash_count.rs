//! The evidence that a join makes instances crash (contract J7).
//!
//! A crash looks like a restart, so each end of an instance counts against all joins that it had
//! got lately. Three kinds of evidence tell the two apart: the end came at once, it came after the
//! same delay as the last, or the instance is known to have failed.
//!
//! After two ends of the first or second kind, a join is a *suspect*, and its next instance is a
//! trial. Suspects are replayed one at a time, so that the third crash fits only its cause. They
//! are replayed late and their users get the response late, so a restart that follows a timer or
//! waits for the users has another delay the third time.
//!
//! An instance can still crash after the join has left it with its share. That end counts too.

use std::num::NonZeroU32;
use std::time::Duration;

use crate::rooms::join::{CrashCount, Exposure, Join, JoinPhase, Trial};

const MAX_CRASHES: u8 = 3;
/// Crashes after varying delays cannot be told from restarts, so a join gets more of those.
const MAX_SHORT_RUNS: u8 = 10;
/// A crash this soon after a room's acceptance is immediate.
pub(crate) const PROBATION: Duration = Duration::from_millis(1500);
/// A crash this close to the end of the probation can fall on either side of it.
pub(super) const JITTER: Duration = Duration::from_millis(250);
/// Delays that differ by this much are the same.
const TOLERANCE: Duration = Duration::from_millis(600);
pub(crate) const SHORT_RUN: Duration = Duration::from_secs(60);
/// The longest delay that can be a pattern. Beyond it, equal delays are scheduled restarts.
pub(crate) const MAX_DELAY: Duration = Duration::from_secs(600);
/// Instances that get a join this far apart have different delays if they are stopped together.
const SPACING: Duration = TOLERANCE.saturating_add(JITTER);

/// How far an instance has got with a join.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Run {
    Unsent,
    /// With the time since it got the join.
    Unaccepted(Duration),
    /// It has accepted a suspect, whose probation may be about to end.
    EndOfProbation,
    /// With the time since the acceptance.
    Accepted(Duration),
    /// The same, but it has announced its shutdown.
    Stopping(Duration),
}

impl Run {
    /// `age` is the time for which `join` has been in its phase.
    pub(crate) fn of(join: &Join, age: Duration) -> Self {
        let count = join.location.crashes;
        match (join.phase, join.exposure) {
            // A node that was cut off sees the end late.
            (JoinPhase::Joined, _) if let Some(ms) = count.ended_after_ms => {
                Self::Accepted(Duration::from_millis(ms.get().into()))
            }
            (JoinPhase::Joined, Exposure::Sent) => Self::Accepted(count.probation() + age),
            (JoinPhase::Joined, _) => Self::Stopping(count.probation() + age),
            (_, Exposure::Unsent) => Self::Unsent,
            (JoinPhase::Replayed, Exposure::Answered)
                if age + JITTER >= count.head_start() + PROBATION =>
            {
                Self::EndOfProbation
            }
            _ => Self::Unaccepted(age),
        }
    }

    /// For how long the instance has certainly survived its acceptance.
    const fn length(self) -> Duration {
        match self {
            Self::Accepted(length) | Self::Stopping(length) => length,
            _ => Duration::ZERO,
        }
    }

    /// For how long it has certainly had the join.
    const fn exposure(self) -> Duration {
        match self {
            Self::Unaccepted(time) => time,
            Self::EndOfProbation => PROBATION,
            _ => self.length(),
        }
    }

    pub(crate) fn is_immediate(self) -> bool {
        !matches!(self, Self::Unsent | Self::Stopping(_)) && self.length() < PROBATION
    }

    pub(crate) fn is_short(self) -> bool {
        self != Self::Unsent && self.length() < SHORT_RUN
    }

    /// The delay of a crash at this point, and by how much an equal one may differ.
    const fn delay(self) -> Option<(Duration, Duration)> {
        match self {
            Self::Accepted(delay) => Some((delay, TOLERANCE)),
            Self::EndOfProbation => Some((PROBATION, JITTER)),
            _ => None,
        }
    }
}

impl CrashCount {
    pub(crate) fn is_suspect(self) -> bool {
        self.trial != Trial::None
    }

    /// How long the current instance must run before it gets the join.
    pub(crate) fn head_start(self) -> Duration {
        (PROBATION + JITTER) * u32::from(self.trial == Trial::Delayed)
    }

    /// How long the join's user waits after the acceptance.
    pub(crate) fn probation(self) -> Duration {
        PROBATION * u32::from(self.is_suspect())
    }

    /// The number of crashes, if the join must end for them.
    pub(crate) fn fatal(self) -> Option<u8> {
        match self.immediate.max(self.failures).max(self.same_delays) {
            count @ MAX_CRASHES.. => Some(count),
            _ => (self.short_runs >= MAX_SHORT_RUNS).then_some(self.short_runs),
        }
    }

    /// How much longer `run` must last before another instance may get the join. Both could crash.
    pub(crate) fn time_to_wait(self, run: Run) -> Duration {
        let needed = match self.delay() {
            _ if matches!(run, Run::Unsent | Run::Stopping(_)) => Duration::ZERO,
            // A survivor shows that the join is harmless, or harmless once it has left.
            Some(delay) if self.same_delays >= MAX_CRASHES - 1 && self.survivors == 0 => {
                delay + TOLERANCE
            }
            _ if self.immediate >= MAX_CRASHES - 1 => PROBATION,
            Some(_) => return SPACING.saturating_sub(run.exposure()),
            None => Duration::ZERO,
        };
        needed.saturating_sub(run.length())
    }

    /// How much longer the join should stay with its instance although its share has moved.
    pub(crate) fn time_to_stay(self, run: Run) -> Duration {
        let wanted = match run {
            Run::Unsent | Run::Stopping(_) => Duration::ZERO,
            _ if self.failures >= MAX_CRASHES - 1 => SHORT_RUN,
            _ => PROBATION * u32::from(self.immediate > 0),
        };
        (wanted.saturating_sub(run.length())).max(self.time_to_wait(run))
    }

    /// Notes that the current instance has ended at `run`. False if such an end is no evidence.
    pub(crate) fn note_end(&mut self, run: Run) -> bool {
        let is_evidence =
            !matches!(run, Run::Unsent | Run::Stopping(_)) && run.length() <= MAX_DELAY;
        if is_evidence {
            let ms = NonZeroU32::new(run.length().as_millis() as u32);
            self.ended_after_ms
                .get_or_insert_with(|| ms.unwrap_or(NonZeroU32::MIN));
        }
        is_evidence
    }

    /// The count for the next instance, if the current one has ended at `run`.
    pub(crate) fn after_loss(self, run: Run) -> Self {
        let mut count = self.after_excused_loss(run).outlived_by(run);
        if run == Run::Unsent {
            return count;
        }
        count.immediate = count.immediate.saturating_add(run.is_immediate().into());
        count.short_runs = count.short_runs.saturating_add(run.is_short().into());
        (count.delay_ms, count.same_delays) = self.pattern_with(run).unwrap_or_default();
        if count.same_delays <= 1 {
            count.survivors = 0;
        }
        count.for_next_instance()
    }

    /// The same if that end has another explanation.
    pub(crate) fn after_excused_loss(self, run: Run) -> Self {
        // A node that was cut off sees the end late, so only a long run disproves anything.
        let mut count = match run.is_short() {
            true => self,
            false => self.outlived_by(run),
        };
        if !self.has_failed {
            count.failures = 0;
        }
        count.for_next_instance()
    }

    /// The same if the join follows its share away from a working instance.
    pub(crate) fn after_move(self, run: Run) -> Self {
        let mut count = self.outlived_by(run).for_next_instance();
        // A join passes quickly through copies that start together, unless an earlier end makes it
        // stay. Their next restart must not count three times.
        let has_stayed = self.immediate > 0 || self.delay().is_some() || run.exposure() >= SPACING;
        if run != Run::Unsent && run.length() < MAX_DELAY && (self.survivors == 0 || has_stayed) {
            count.survivors = count.survivors.saturating_add(1);
        }
        count
    }

    /// The count if an instance that the join has left with its share has ended at `run`.
    pub(crate) fn after_late_end(self, run: Run) -> Self {
        let pattern = self.pattern_with(run);
        let (delay_ms, same_delays) = pattern.unwrap_or((self.delay_ms, self.same_delays));
        Self {
            immediate: self.immediate.saturating_add(run.is_immediate().into()),
            short_runs: self.short_runs.saturating_add(1),
            delay_ms,
            same_delays,
            survivors: self.survivors.saturating_sub(1),
            ..self
        }
    }

    /// Without what `run` has disproved.
    pub(crate) fn outlived_by(mut self, run: Run) -> Self {
        if run != Run::Unsent && !run.is_immediate() {
            (self.immediate, self.was_spared) = (0, false);
        }
        if run.length() >= SHORT_RUN {
            (self.short_runs, self.failures) = (0, 0);
        }
        if self
            .delay()
            .is_some_and(|delay| run.length() > delay + TOLERANCE)
        {
            (self.delay_ms, self.same_delays) = (None, 0);
        }
        self
    }

    fn for_next_instance(self) -> Self {
        let trial = match self {
            _ if self.same_delays >= MAX_CRASHES - 1 => Trial::Delayed,
            _ if self.immediate >= MAX_CRASHES - 1 => Trial::Immediate,
            _ => Trial::None,
        };
        Self {
            trial,
            has_failed: false,
            ended_after_ms: None,
            ..self
        }
    }

    fn delay(self) -> Option<Duration> {
        self.delay_ms
            .map(|ms| Duration::from_millis(ms.get().into()))
    }

    /// The delay of an end at `run`, and how many in a row have had it.
    fn pattern_with(self, run: Run) -> Option<(Option<NonZeroU32>, u8)> {
        let (delay, tolerance) = run.delay()?;
        if self
            .delay()
            .is_some_and(|known| known.abs_diff(delay) <= tolerance)
        {
            return Some((self.delay_ms, self.same_delays.saturating_add(1)));
        }
        let delay_ms = NonZeroU32::new(delay.as_millis().try_into().ok()?);
        (PROBATION - JITTER..=MAX_DELAY)
            .contains(&delay)
            .then_some((delay_ms, 1))
    }
}
