//! Finds the names whose components do not survive a ping (contract B6). It has no I/O and no clock.
//!
//! A program that expects only messages can fail on any iq. Its supervisor restarts it, and the first
//! ping would end each run. A program that crashes while it starts looks the same once, so the next
//! run gets its first ping only after it has outlived the previous one.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::timers::PING_GRACE;
use crate::xmpp::Domain;

/// By how much a run must outlive the previous ones before it is pinged.
const MARGIN: Duration = Duration::from_secs(2);
/// A longer run has not crashed while it started.
const START_TIME: Duration = Duration::from_secs(8);
/// After this time, a new connection is pinged as usual. The program may have been fixed.
const MEMORY: Duration = Duration::from_secs(3600);
const MAX_NAMES: usize = 1024;

/// When a name's components get their first ping.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::component) enum FirstPing {
    #[default]
    AsUsual,
    /// Not before they have been connected for this long.
    Delayed(Duration),
    Never,
}

/// One connection of a program. A connector's command can have several during one instance.
#[derive(Debug, Clone, Copy)]
pub(in crate::component) struct ComponentRun {
    pub(super) first_ping: FirstPing,
    phase: RunPhase,
    pinged_at: Option<Instant>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RunPhase {
    /// The command has not connected.
    Absent,
    Connected(Instant),
    /// The instance resumed at that time, and its connector has not said whether the command runs.
    Resumed(Instant),
    /// The program has replied to a ping.
    Tolerant,
}

impl ComponentRun {
    pub(in crate::component) const fn new(
        first_ping: FirstPing,
        runs_command: bool,
        is_resumed: bool,
        now: Instant,
    ) -> Self {
        let phase = match (runs_command, is_resumed) {
            (_, true) => RunPhase::Resumed(now),
            (true, false) => RunPhase::Absent,
            (false, false) => RunPhase::Connected(now),
        };
        Self {
            first_ping,
            phase,
            pinged_at: None,
        }
    }

    pub(super) fn may_ping(&self, now: Instant) -> bool {
        self.first_ping == FirstPing::AsUsual || self.delay_end().is_some_and(|end| end <= now)
    }

    /// `None` if no delay is running.
    pub(super) fn delay_end(&self) -> Option<Instant> {
        match (self.first_ping, self.phase) {
            (FirstPing::Delayed(delay), RunPhase::Connected(at) | RunPhase::Resumed(at)) => {
                Some(at + delay)
            }
            _ => None,
        }
    }

    pub(super) fn note_ping(&mut self, now: Instant) {
        self.pinged_at.get_or_insert(now);
    }

    pub(super) const fn is_pinged(&self) -> bool {
        self.pinged_at.is_some()
    }

    /// Whether its first ping could be the cause if it ended now.
    pub(super) fn was_just_pinged(&self, now: Instant) -> bool {
        matches!(self.phase, RunPhase::Connected(_))
            && self.pinged_at.is_some_and(|at| now - at < PING_GRACE)
    }

    pub(super) const fn note_reply(&mut self) {
        (self.first_ping, self.phase) = (FirstPing::AsUsual, RunPhase::Tolerant);
    }

    pub(super) fn has_replied(&self) -> bool {
        self.phase == RunPhase::Tolerant
    }

    /// The command has connected, possibly long after its instance. `first_ping` comes too late if
    /// its connector has kept a ping for it.
    pub(super) fn note_connected(&mut self, first_ping: FirstPing, now: Instant) {
        if self.has_replied() {
            return;
        }
        self.phase = RunPhase::Connected(now);
        match &mut self.pinged_at {
            Some(at) => *at = now,
            None => self.first_ping = first_ping,
        }
    }
}

/// For each name, what the ends of its runs have shown, and when the last one did.
#[derive(Debug, Default)]
pub(in crate::component) struct PingIntolerance(BTreeMap<Domain, (FirstPing, Instant)>);

impl PingIntolerance {
    pub(in crate::component) fn first_ping(&self, name: &Domain, now: Instant) -> FirstPing {
        let known = self.0.get(name).filter(|(_, at)| now < *at + MEMORY);
        known.map(|(first_ping, _)| *first_ping).unwrap_or_default()
    }

    /// The program has ended `run`, which now stands for its next connection. True if the name gets
    /// no pings because of this end.
    pub(super) fn note_end(&mut self, name: &Domain, run: &mut ComponentRun, now: Instant) -> bool {
        if run.has_replied() {
            return false;
        }
        let follows_ping = run.was_just_pinged(now);
        let RunPhase::Connected(since) = std::mem::replace(&mut run.phase, RunPhase::Absent) else {
            return false;
        };
        run.pinged_at = None;
        let (before, age) = (self.first_ping(name, now), now - since);
        let after = match before {
            FirstPing::Delayed(_) if follows_ping && run.first_ping >= before => FirstPing::Never,
            FirstPing::Delayed(_) if age < START_TIME => {
                before.max(FirstPing::Delayed(age + MARGIN))
            }
            FirstPing::AsUsual if follows_ping => FirstPing::Delayed(age.min(START_TIME) + MARGIN),
            _ => before,
        };
        self.0.retain(|_, (_, at)| now < *at + MEMORY);
        if after != before && (self.0.len() < MAX_NAMES || self.0.contains_key(name)) {
            self.0.insert(name.clone(), (after, now));
        }
        run.first_ping = after;
        after != before && after == FirstPing::Never
    }

    /// A component of `name` has replied to pings.
    pub(super) fn forget(&mut self, name: &Domain) {
        self.0.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(50);

    struct Fixture {
        names: PingIntolerance,
        name: Domain,
        now: Instant,
    }

    impl Fixture {
        fn new() -> Self {
            Self {
                names: PingIntolerance::default(),
                name: Domain::prepare("bot.test").unwrap(),
                now: Instant::now(),
            }
        }

        fn first_ping(&self) -> FirstPing {
            self.names.first_ping(&self.name, self.now)
        }

        /// Runs a command that is due a ping after `due`. It ends after `life`, or just after a ping
        /// if it `is_intolerant`.
        fn run(&mut self, due: Duration, life: Duration, is_intolerant: bool) {
            let mut run = ComponentRun::new(self.first_ping(), true, false, self.now);
            if due.is_zero() && run.may_ping(self.now) {
                run.note_ping(self.now);
            }
            self.now += Duration::from_secs(20);
            let start = self.now;
            run.note_connected(self.first_ping(), start);
            while self.now < start + life && !(is_intolerant && run.pinged_at.is_some()) {
                if self.now >= start + due && run.may_ping(self.now) {
                    run.note_ping(self.now);
                }
                self.now += TICK;
            }
            self.names.note_end(&self.name, &mut run, self.now);
        }
    }

    #[test]
    fn contract_b6_two_ends_on_a_ping_spare_a_name_for_an_hour() {
        for due in [0, 1, 4, 100].map(Duration::from_secs) {
            let mut it = Fixture::new();
            it.run(due, MEMORY, true);
            assert!(matches!(it.first_ping(), FirstPing::Delayed(_)), "{due:?}");
            it.run(due, MEMORY, true);
            assert_eq!(it.first_ping(), FirstPing::Never, "{due:?}");
            it.now += MEMORY;
            assert_eq!(it.first_ping(), FirstPing::AsUsual);
        }
    }

    #[test]
    fn contract_b6_a_program_that_crashes_while_it_starts_keeps_its_pings() {
        for seed in 0..200 {
            let (mut it, mut rng) = (Fixture::new(), fastrand::Rng::with_seed(seed));
            let due = Duration::from_secs(4 * rng.u64(..2));
            let usual = rng.u64(..6000);
            for _ in 0..20 {
                it.run(due, Duration::from_millis(usual + rng.u64(..1900)), false);
            }
            assert_ne!(it.first_ping(), FirstPing::Never, "seed {seed}");
        }
    }

    #[test]
    fn contract_b6_a_ping_that_waited_at_a_standby_does_not_confirm_a_suspicion() {
        let mut it = Fixture::new();
        let mut standby = ComponentRun::new(it.first_ping(), true, false, it.now);
        standby.note_ping(it.now);
        it.run(Duration::ZERO, TICK, false);
        standby.note_connected(it.first_ping(), it.now);
        assert!(!it.names.note_end(&it.name, &mut standby, it.now + TICK));
    }

    #[test]
    fn contract_b6_a_standby_gets_the_delay_that_holds_when_its_command_connects() {
        let mut it = Fixture::new();
        it.run(Duration::ZERO, TICK, false);
        let mut standby = ComponentRun::new(it.first_ping(), true, false, it.now);
        it.run(Duration::ZERO, MARGIN / 2, false);
        standby.note_connected(it.first_ping(), it.now);
        let due = standby.delay_end().unwrap();
        standby.note_ping(due);
        assert!(it.names.note_end(&it.name, &mut standby, due + TICK));
    }
}
