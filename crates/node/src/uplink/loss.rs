//! Decides which commands started while an uplink was losing stanzas, and when to restart them
//! (contract U9). No I/O: observations of the table and time are inputs.

use std::hash::Hash;
use std::time::Duration;

use switchyard_listener::system::HashMap;
use tokio::time::Instant;

use super::machine::RecordOwner;

/// A loss that shows this soon after a takeover, or after an earlier loss, dates from then.
const HORIZON: Duration = Duration::from_secs(60);
/// A loss has ended when one connection has been open for this long without it. That covers the
/// reconnects that restore the grants.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// Any new connection starts without a reported loss. After a change of holder or a relapse, it gets
/// the time to find one.
const DOUBTFUL_SETTLE_TIME: Duration = Duration::from_secs(20);

/// What the table says about one uplink. `T` identifies a run of a command on every node.
pub(super) struct Observation<T> {
    /// The open connection's holder and number.
    pub(super) connection: Option<(RecordOwner, u64)>,
    /// If a loss is reported, how long its first missing probe preceded the report.
    pub(super) loss_age: Option<Duration>,
    pub(super) running: Vec<T>,
}

pub(super) struct LossTracker<T> {
    /// When each command started. `None`: before the first observation.
    starts: HashMap<T, Option<Instant>>,
    due: Vec<T>,
    connection: Option<(RecordOwner, u64)>,
    /// The last holder, and when its connection was first missed.
    last_holder: Option<(RecordOwner, Instant)>,
    suspicion: Option<Suspicion>,
    loss: Option<Loss>,
}

/// A loss that begins before `until` becomes `loss`.
#[derive(Clone, Copy)]
struct Suspicion {
    loss: Loss,
    until: Instant,
}

#[derive(Clone, Copy)]
struct Loss {
    since: Instant,
    settle_time: Duration,
    /// Since when the present connection has been open without a reported loss.
    calm_since: Option<Instant>,
}

impl<T: Copy + Eq + Hash> LossTracker<T> {
    pub(super) fn new(first: &Observation<T>) -> Self {
        Self {
            starts: first.running.iter().map(|it| (*it, None)).collect(),
            due: Vec::new(),
            connection: None,
            last_holder: None,
            suspicion: None,
            loss: None,
        }
    }

    /// Call it when the table has changed, and at [`Self::deadline`].
    pub(super) fn observe(&mut self, seen: &Observation<T>, now: Instant) {
        for command in &seen.running {
            self.starts.entry(*command).or_insert(Some(now));
        }
        if seen.connection != self.connection {
            self.connection_changed(seen.connection, now);
        }
        if let Some(age) = seen.loss_age.filter(|_| self.loss.is_none()) {
            let since = now.checked_sub(age).unwrap_or(now);
            let suspicion = self.suspicion.take().filter(|it| since < it.until);
            self.loss = Some(suspicion.map_or_else(|| Loss::new(since, SETTLE_TIME), |it| it.loss));
        }
        let Some(loss) = &mut self.loss else {
            return;
        };
        let is_calm = seen.connection.is_some() && seen.loss_age.is_none();
        loss.calm_since = is_calm.then(|| loss.calm_since.unwrap_or(now));
        if let Some(end) = loss.calm_since.filter(|it| now >= *it + loss.settle_time) {
            let starts = self.starts.iter();
            let during = starts.filter(|it| it.1.is_some_and(|at| loss.since <= at && at <= end));
            self.due.extend(during.map(|it| *it.0));
            self.loss = None;
            self.suspect(Loss::new(end, DOUBTFUL_SETTLE_TIME), now);
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let loss = self.loss?;
        Some(loss.calm_since? + loss.settle_time)
    }

    /// The commands to restart. They stay until they are forgotten, because one may be between two
    /// nodes.
    pub(super) fn due(&self) -> &[T] {
        &self.due
    }

    /// Forgets the commands whose instance can no longer resume.
    pub(super) fn retain(&mut self, may_resume: impl Fn(&T) -> bool) {
        self.starts.retain(|it, _| may_resume(it));
        self.due.retain(may_resume);
    }

    fn connection_changed(&mut self, next: Option<(RecordOwner, u64)>, now: Instant) {
        if let Some((holder, _)) = std::mem::replace(&mut self.connection, next) {
            self.last_holder = Some((holder, now));
        }
        let takeover = next.zip(self.last_holder);
        let takeover = takeover.filter(|((next, _), (last, _))| next != last);
        if let Some((_, (_, since))) = takeover {
            self.suspect(Loss::new(since, SETTLE_TIME), now);
        }
        if let Some(loss) = &mut self.loss {
            loss.calm_since = None;
            if takeover.is_some() {
                loss.settle_time = DOUBTFUL_SETTLE_TIME;
            }
        }
    }

    fn suspect(&mut self, loss: Loss, now: Instant) {
        let until = now + HORIZON;
        self.suspicion = Some(Suspicion { loss, until });
    }
}

impl Loss {
    const fn new(since: Instant, settle_time: Duration) -> Self {
        Self {
            since,
            settle_time,
            calm_since: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use switchyard_registry::{Incarnation, NodeId};

    use super::*;

    /// From this second on: the holder and number of the connection, and the age of the loss.
    type Phase = (u64, Option<(u64, u64)>, Option<u64>);

    /// Starts a command in each second. Returns those to restart, each with the second of that.
    fn restarts(phases: &[Phase]) -> Vec<(u64, u64)> {
        let start = Instant::now();
        let observation = |second: u64| {
            let (_, connection, age) = phases.iter().rfind(|it| it.0 <= second).unwrap();
            Observation {
                connection: connection.map(|(node, id)| ((NodeId(node), Incarnation(1)), id)),
                loss_age: age.map(Duration::from_secs),
                running: (0..=second).collect(),
            }
        };
        let (mut tracker, mut restarts) = (LossTracker::new(&observation(0)), Vec::new());
        for second in 0..phases.last().unwrap().0 + 30 {
            let (now, deadline) = (start + Duration::from_secs(second), tracker.deadline());
            tracker.observe(&observation(second), now);
            let new = &tracker.due()[restarts.len()..];
            assert!(new.is_empty() || deadline == Some(now));
            restarts.extend(new.iter().map(|it| (*it, second)));
        }
        restarts.sort_unstable();
        restarts
    }

    fn each(commands: std::ops::RangeInclusive<u64>, at: u64) -> Vec<(u64, u64)> {
        commands.map(|it| (it, at)).collect()
    }

    #[test]
    fn contract_u9_commands_since_the_takeover_restart_after_the_last_reconnect() {
        for seed in 0..200 {
            let (mut random, mut now) = (fastrand::Rng::with_seed(seed), 0);
            let mut phases = vec![(0, Some((1, 0)), None)];
            let mut then = |after: std::ops::Range<u64>, connection, age| {
                now += random.u64(after);
                phases.push((now, connection, age));
                now
            };
            let takeover = then(1..90, None, None);
            then(0..20, Some((2, 1)), None);
            // The holder reconnects for the delegation queries before it notices the loss.
            then(1..10, Some((2, 2)), None);
            then(4..30, Some((2, 2)), Some(4));
            then(1..60, Some((2, 2)), None);
            let mut end = 0;
            for id in 3..4 + seed % 2 {
                then(0..2, None, None);
                end = then(0..10, Some((2, id)), None);
            }
            let expected = each(takeover..=end, end + 2);
            assert_eq!(restarts(&phases), expected, "seed {seed}");
        }
    }

    #[test]
    fn contract_u9_without_a_recent_takeover_a_loss_dates_from_its_first_missing_probe() {
        let (first, open) = ((0, Some((1, 0)), None), Some((2, 1)));
        assert_eq!(restarts(&[first, (5, open, None)]), []);
        let (lossy, calm) = ((100, open, Some(7)), (120, open, None));
        let phases = [first, (5, open, None), lossy, calm];
        assert_eq!(restarts(&phases), each(93..=120, 122));
        assert_eq!(restarts(&[(0, open, Some(7)), calm]), each(1..=120, 122));
    }

    #[test]
    fn contract_u9_a_connection_that_has_not_found_the_loss_yet_does_not_end_it_twice() {
        let mut phases = vec![(0, Some((1, 0)), None), (10, Some((1, 0)), Some(4))];
        for (at, id) in [(20, 1), (40, 2)] {
            phases.extend([(at, Some((1, id)), None), (at + 10, Some((1, id)), Some(9))]);
        }
        phases.push((60, Some((1, 3)), None));
        let expected = [each(6..=20, 22), each(21..=60, 80)].concat();
        let mut restarted = restarts(&phases);
        restarted.dedup_by_key(|it| it.0);
        assert_eq!(restarted, expected);
        let moved = [(20, Some((2, 0)), None), (30, Some((2, 0)), Some(9))];
        let phases = [&phases[..2], &moved, &[(60, Some((2, 1)), None)]].concat();
        assert_eq!(restarts(&phases), each(6..=60, 80));
    }
}
