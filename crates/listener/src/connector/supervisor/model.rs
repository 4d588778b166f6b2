//! Runs the supervisor against a random node and a random command, in simulated time.

use std::time::Duration;

use fastrand::Rng;
use tokio::time::Instant;

use super::machine::{InstanceEnding, StopReason, Supervisor, SupervisorAction};
use crate::connector::session::CommandLease;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
const LEASE: Duration = Duration::from_secs(10);
const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Registration {
    None,
    Open,
    InstanceEnding,
    Ended,
    Releasing,
}

#[derive(Debug, Clone, Copy)]
struct Running {
    /// When it started, or lost its connection.
    unconnected_since: Option<Instant>,
    has_exited: bool,
    terminated_at: Option<Instant>,
    killed_at: Option<Instant>,
    is_unkillable: bool,
}

struct World {
    supervisor: Supervisor,
    random: Rng,
    now: Instant,
    is_standby_policy: bool,
    /// The node sends permits.
    is_granting: bool,
    is_usable: bool,
    registration: Registration,
    lease: Option<CommandLease>,
    command: Option<Running>,
    starts_in_round: u32,
    released_at: Option<Instant>,
    shutdown_at: Option<Instant>,
    has_exited: bool,
    actions: Vec<(Instant, SupervisorAction)>,
}

impl World {
    fn new(seed: u64) -> Self {
        let now = Instant::now();
        Self {
            supervisor: Supervisor::new(CONNECT_TIMEOUT, now),
            random: Rng::with_seed(seed),
            now,
            is_standby_policy: !seed.is_multiple_of(4),
            is_granting: true,
            is_usable: true,
            registration: Registration::None,
            lease: None,
            command: None,
            starts_in_round: 0,
            released_at: None,
            shutdown_at: None,
            has_exited: false,
            actions: Vec::new(),
        }
    }

    /// Lets `time` pass, and wakes the supervisor only at its deadlines.
    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(at) = self.supervisor.deadline().filter(|at| *at <= end) {
            assert!(at > self.now || self.actions.is_empty(), "a busy loop");
            self.now = at;
            self.check();
            self.act();
        }
        self.now = end;
        self.check();
    }

    /// The node's clock advances by `time`, and this machine's does not.
    fn suspend(&mut self, time: Duration) {
        if let Some(CommandLease::Until(end)) = &mut self.lease {
            *end -= time;
        }
        self.supervisor.suspended(time);
        self.act();
        self.check();
    }

    fn check(&self) {
        if let Some(command) = self.command.filter(|it| it.is_unkillable) {
            return self.check_unkillable(command);
        }
        assert!(!self.supervisor.must_extend_lease() && !self.supervisor.has_survivor(self.now));
        if let Some(at) = self.shutdown_at {
            assert!(self.has_exited || self.now < at + 25 * SECOND, "no exit");
        }
        let is_waiting = self.registration == Registration::Open && self.starts_in_round == 0;
        assert!(self.is_usable || !is_waiting, "a standby that cannot start");
        let Some(command) = self.command else { return };
        if let Some(CommandLease::Until(end)) = self.lease {
            assert!(self.now < end, "it runs beside another copy");
        }
        match command.terminated_at {
            Some(at) => assert!(self.now <= at + 5 * SECOND, "no SIGKILL"),
            None => assert!(
                command
                    .unconnected_since
                    .is_none_or(|at| self.now <= at + CONNECT_TIMEOUT),
                "it keeps the role without a connection"
            ),
        }
    }

    fn check_unkillable(&self, command: Running) {
        match (self.lease, self.registration) {
            (Some(CommandLease::Until(end)), Registration::Open) => {
                assert!(self.now + SECOND < end, "no time to extend the lease");
            }
            (Some(CommandLease::Until(_)), Registration::Ended) => {
                assert!(self.supervisor.must_extend_lease());
                assert!(self.supervisor.watchdog_deadline() > Some(self.now));
            }
            _ => assert!(!self.supervisor.must_extend_lease()),
        }
        if let Some(at) = command.killed_at {
            assert!(self.now <= at + SECOND, "no retry");
            assert!(self.supervisor.has_survivor(self.now));
        }
    }

    fn keeps_role(&self) -> bool {
        self.is_standby_policy && self.command.is_some_and(|it| it.is_unkillable)
    }

    fn act(&mut self) {
        loop {
            let is_connected = self
                .command
                .is_some_and(|it| it.unconnected_since.is_none());
            self.supervisor.observe(self.lease, is_connected, self.now);
            let Some(action) = self.supervisor.poll(self.now) else {
                return;
            };
            assert!(!self.has_exited);
            self.actions.push((self.now, action));
            self.apply(action);
        }
    }

    fn apply(&mut self, action: SupervisorAction) {
        let before = self.registration;
        match action {
            SupervisorAction::Register => {
                assert!(before == Registration::None && self.shutdown_at.is_none());
                assert!(self.is_usable);
                assert!(
                    self.released_at
                        .is_none_or(|at| self.now >= at + SECOND / 2)
                );
                (self.registration, self.lease, self.starts_in_round) =
                    (Registration::Open, None, 0);
            }
            SupervisorAction::Start => {
                self.starts_in_round += 1;
                assert!(before == Registration::Open && self.lease.is_some());
                assert!(!matches!(self.lease, Some(CommandLease::Until(end)) if end <= self.now));
                assert_eq!(self.starts_in_round, 1);
                assert!(self.command.is_none() && self.shutdown_at.is_none());
                self.command = Some(Running {
                    unconnected_since: Some(self.now),
                    has_exited: false,
                    terminated_at: None,
                    killed_at: None,
                    is_unkillable: false,
                });
            }
            SupervisorAction::Drain => {
                assert!(before == Registration::Open && self.shutdown_at.is_some());
                assert!(!self.keeps_role());
            }
            SupervisorAction::End(reason) => {
                assert_eq!(before, Registration::Open);
                self.registration = Registration::InstanceEnding;
                assert!(self.is_justified(reason), "{reason:?}");
                assert!(!self.keeps_role());
            }
            SupervisorAction::Abandon => {
                assert!(before == Registration::Open && self.keeps_role());
                assert!(self.is_justified(StopReason::LeaseEnds));
                self.end_instance(InstanceEnding::Other);
            }
            SupervisorAction::Terminate => {
                assert_ne!(before, Registration::Open, "users get its shutdown notices");
                let command = self.command.as_mut().unwrap();
                assert!(command.terminated_at.replace(self.now).is_none());
            }
            SupervisorAction::Kill => {
                let command = self.command.as_mut().unwrap();
                assert!(command.terminated_at.is_some());
                command.killed_at = Some(self.now);
                if !command.is_unkillable {
                    self.command_gone();
                }
            }
            SupervisorAction::Release => {
                assert!(before == Registration::Ended && self.command.is_none());
                self.registration = Registration::Releasing;
            }
            SupervisorAction::Exit => {
                assert!(self.shutdown_at.is_some() && self.command.is_none());
                assert!(matches!(
                    before,
                    Registration::None | Registration::Releasing
                ));
                self.has_exited = true;
            }
        }
    }

    fn is_justified(&self, reason: StopReason) -> bool {
        match reason {
            StopReason::Exited => self.command.is_none_or(|it| it.has_exited),
            StopReason::NotConnected => self.command.is_some_and(|it| {
                it.unconnected_since
                    .is_some_and(|at| self.now >= at + CONNECT_TIMEOUT)
            }),
            StopReason::LeaseEnds => {
                matches!(self.lease, Some(CommandLease::Until(end)) if end <= self.now + 2 * SECOND)
            }
            StopReason::CannotStart => !self.is_usable && self.command.is_none(),
            StopReason::Shutdown => self.shutdown_at.is_some(),
        }
    }

    fn command_gone(&mut self) {
        if let Some(command) = self.command.take() {
            // The time to exit counts from here.
            if command.is_unkillable {
                self.shutdown_at = self.shutdown_at.map(|_| self.now);
            }
            self.supervisor.command_gone(self.now);
        }
    }

    fn end_instance(&mut self, ending: InstanceEnding) {
        self.registration = Registration::Ended;
        self.supervisor.instance_ended(ending, self.now);
    }

    /// What a healthy node does.
    fn respond(&mut self) {
        match self.registration {
            Registration::Open if self.is_granting => {
                self.lease = Some(match self.is_standby_policy {
                    true => CommandLease::Until(self.now + LEASE),
                    false => CommandLease::Unlimited,
                });
            }
            Registration::InstanceEnding => self.end_instance(InstanceEnding::Other),
            Registration::Releasing if self.is_granting && !self.has_exited => {
                (self.registration, self.released_at) = (Registration::None, Some(self.now));
                self.supervisor.released(self.now);
            }
            _ => {}
        }
    }

    fn disturb(&mut self) {
        let now = self.now;
        match (self.random.u8(..120), &mut self.command) {
            (0..4, _) => self.is_granting = !self.is_granting,
            (4, _) if self.registration == Registration::Open => {
                let all = [InstanceEnding::Planned, InstanceEnding::Other];
                let ending = all[self.random.usize(..2)];
                self.end_instance(ending);
            }
            (5, Some(command)) => {
                command.has_exited = true;
                self.supervisor.command_exited(now);
            }
            (6, _) => self.command_gone(),
            (32..35, Some(command)) if !command.has_exited && !command.is_unkillable => {
                command.has_exited = true;
                self.supervisor.command_exited(now);
                if self.random.bool() {
                    self.command_gone();
                }
            }
            (7, Some(command)) => drop(command.unconnected_since.get_or_insert(now)),
            (8..14, Some(command)) => command.unconnected_since = None,
            (14..24, Some(command)) if command.terminated_at.is_some() => self.command_gone(),
            (24, _) if self.random.u8(..3) == 0 => {
                self.shutdown_at.get_or_insert(now);
                self.supervisor.shut_down(now);
            }
            (28, Some(command)) => {
                command.is_unkillable = true;
                self.supervisor.set_unkillable(true);
            }
            (29..32, _) => {
                self.is_usable = self.random.u8(..3) > 0;
                self.supervisor.set_usable(self.is_usable, now);
            }
            (25..28, _) => {
                let time = Duration::from_millis(self.random.u64(..15_000));
                self.suspend(time);
            }
            _ => {}
        }
    }

    fn times_of(&self, wanted: SupervisorAction) -> Vec<Instant> {
        let all = self.actions.iter();
        all.filter(|it| it.1 == wanted).map(|it| it.0).collect()
    }
}

#[test]
fn contract_c7_a_command_runs_only_with_a_permit_and_is_gone_before_its_release() {
    let mut seen = Vec::new();
    for seed in 0..2000 {
        let mut world = World::new(seed);
        println!("seed {seed}");
        for _ in 0..300 {
            let time = Duration::from_millis(world.random.u64(1..900));
            world.pass(time);
            world.respond();
            world.disturb();
            world.act();
        }
        // Without further faults, the command runs again.
        (world.is_granting, world.is_usable) = (true, true);
        world.supervisor.set_usable(true, world.now);
        world.act();
        if world.command.is_some_and(|it| it.is_unkillable) {
            world.command_gone();
            world.act();
        }
        for _ in 0..200 {
            world.pass(SECOND / 2);
            world.respond();
            world
                .command
                .iter_mut()
                .for_each(|it| it.unconnected_since = None);
            world.act();
        }
        assert!(world.has_exited || world.supervisor.expects_connection());
        for (_, action) in world.actions {
            if !seen.contains(&action) {
                seen.push(action);
            }
        }
    }
    assert_eq!(seen.len(), 13, "{seen:?}");
}

#[test]
fn the_pause_doubles_while_the_command_fails_and_is_reset_when_it_has_worked() {
    let mut world = World::new(1);
    let tick = Duration::from_millis(10);
    let mut run_for = Duration::ZERO;
    while world.times_of(SupervisorAction::Start).len() < 11 {
        world.pass(tick);
        world.respond();
        let starts = world.times_of(SupervisorAction::Start);
        if starts.len() == 9 {
            run_for = 6 * SECOND;
        }
        world
            .command
            .iter_mut()
            .for_each(|it| it.unconnected_since = None);
        if starts.last().is_some_and(|at| world.now >= *at + run_for) {
            world.command_gone();
        }
        world.act();
    }
    let (released, registered) = (
        world.times_of(SupervisorAction::Release),
        world.times_of(SupervisorAction::Register),
    );
    let pauses = released.iter().zip(&registered[1..]);
    let pauses: Vec<_> = pauses.map(|(a, b)| (*b - *a - tick).as_millis()).collect();
    let expected = [
        500, 1000, 2000, 4000, 8000, 16_000, 30_000, 30_000, 500, 500,
    ];
    assert_eq!(pauses, expected);
}

#[test]
fn a_refusal_does_not_lengthen_the_pause() {
    let mut now = Instant::now();
    let mut supervisor = Supervisor::new(60 * SECOND, now);
    for _ in 0..10 {
        assert_eq!(supervisor.poll(now), Some(SupervisorAction::Register));
        supervisor.instance_ended(InstanceEnding::Other, now);
        assert_eq!(supervisor.poll(now), Some(SupervisorAction::Release));
        supervisor.released(now);
        now += SECOND;
    }
}
