//! Decides when a command runs, and when its instance is registered. No I/O: events and time are
//! inputs.
//!
//! One round registers an instance, runs the command, stops both, and releases the instance. The role
//! is kept until the command is seen gone, even if it cannot be killed.

use std::time::Duration;

use tokio::time::Instant;

use crate::connector::session::CommandLease;
use crate::timers::{
    DRAIN_LIMIT, DRAIN_SLACK, KILL_MARGIN, KILL_RETRY, MIN_COMMAND_LEASE, PLANNED_GRACE,
    RELEASE_LIMIT, TERM_MARGIN, URGENT_GRACE,
};

/// How long to read the last stanzas of a command that has exited, if a child keeps its socket
/// open.
const LAST_INPUT: Duration = Duration::from_millis(500);
/// The pause between rounds doubles between these.
const MIN_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// A round that has worked for this long resets the pause.
const STABLE: Duration = Duration::from_secs(5);
/// The pause after a round in which the command did not start, for example after a refusal.
const REFUSAL_PAUSE: Duration = Duration::from_secs(1);

/// What the caller must do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SupervisorAction {
    Register,
    Start,
    Drain,
    /// End the instance, and forward nothing more from the command.
    End(StopReason),
    /// Drop the session, but leave the instance resumable, and report it as ended.
    Abandon,
    Terminate,
    Kill,
    /// Tell the cluster that the command is gone, so that another copy may start.
    Release,
    Exit,
}

/// Why the connector ends an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StopReason {
    Exited,
    NotConnected,
    LeaseEnds,
    CannotStart,
    Shutdown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InstancePhase {
    Absent {
        register_at: Instant,
    },
    /// Being registered, or registered.
    Open,
    Draining {
        until: Instant,
    },
    Ending,
    Ended,
    Releasing {
        since: Instant,
    },
    /// The connector exits.
    Finished,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum ProcessPhase {
    #[default]
    NotStarted,
    Running,
    Terminated {
        kill_at: Instant,
    },
    Killed {
        retry_at: Instant,
        /// It has outlasted an earlier SIGKILL.
        is_overdue: bool,
    },
    /// With all its children.
    Gone,
}

#[derive(Debug, Default)]
struct SupervisionRound {
    process: ProcessPhase,
    /// The latest lease that the session has received.
    lease: Option<CommandLease>,
    /// Since when the running command has had no connection.
    unconnected_since: Option<Instant>,
    /// When the instance was requested or, once the command has started, when that first connected.
    working_since: Option<Instant>,
    exited_at: Option<Instant>,
    is_planned: bool,
    is_unkillable: bool,
    /// The pause before the next round.
    pause: Duration,
}

/// Owns the command's lease: starts the command only under one, and kills it before that expires.
#[derive(Debug)]
pub(super) struct Supervisor {
    connect_timeout: Duration,
    instance: InstancePhase,
    round: SupervisionRound,
    backoff: Duration,
    shutdown_at: Option<Instant>,
    /// Since when the command is known to be unable to start.
    unusable_since: Option<Instant>,
}

// === events ===

impl Supervisor {
    pub(super) fn new(connect_timeout: Duration, now: Instant) -> Self {
        Self {
            connect_timeout,
            instance: InstancePhase::Absent { register_at: now },
            round: SupervisionRound::default(),
            backoff: MIN_BACKOFF,
            shutdown_at: None,
            unusable_since: None,
        }
    }

    /// Takes the session's latest lease, and whether the command is connected.
    pub(super) fn observe(
        &mut self,
        lease: Option<CommandLease>,
        is_connected: bool,
        now: Instant,
    ) {
        if !self.is_open() {
            return;
        }
        let round = &mut self.round;
        round.lease = lease;
        if round.process != ProcessPhase::NotStarted {
            round.unconnected_since =
                (!is_connected).then(|| round.unconnected_since.unwrap_or(now));
            round.working_since = round.working_since.or_else(|| is_connected.then_some(now));
        }
    }

    /// The end `is_planned` after a drain, or if an operator has disconnected the instance.
    pub(super) fn instance_ended(&mut self, is_planned: bool, now: Instant) {
        if self.is_open() {
            self.end_round(is_planned, now);
            if self.round.process == ProcessPhase::NotStarted {
                (self.round.pause, self.backoff) = (REFUSAL_PAUSE, MIN_BACKOFF);
            }
        }
        self.instance = InstancePhase::Ended;
    }

    /// The command's first process has exited, or could not start.
    pub(super) fn command_exited(&mut self, now: Instant) {
        self.round.exited_at.get_or_insert(now);
    }

    /// No process of the command is left.
    pub(super) fn command_gone(&mut self, now: Instant) {
        self.command_exited(now);
        (self.round.process, self.round.is_unkillable) = (ProcessPhase::Gone, false);
    }

    /// Whether a process of the command is out of reach of signals.
    pub(super) const fn set_unkillable(&mut self, is_unkillable: bool) {
        self.round.is_unkillable = is_unkillable && self.is_running();
    }

    /// Whether the command could start. While it could not, it gets no instance.
    pub(super) fn set_usable(&mut self, is_usable: bool, now: Instant) {
        self.unusable_since = (!is_usable).then(|| self.unusable_since.unwrap_or(now));
    }

    pub(super) fn released(&mut self, now: Instant) {
        let register_at = now + self.round.pause;
        self.instance = InstancePhase::Absent { register_at };
    }

    /// The machine was suspended for this long, which `now` omits. The session needs to know too.
    pub(super) fn suspended(&mut self, duration: Duration) {
        self.round.lease = self.round.lease.map(|it| it.after_suspend(duration));
        if let Some(latest) = self.before_lease_end(KILL_MARGIN)
            && let ProcessPhase::Terminated { kill_at } = &mut self.round.process
        {
            *kill_at = latest.min(*kill_at);
        }
    }

    pub(super) fn shut_down(&mut self, now: Instant) {
        self.shutdown_at.get_or_insert(now);
    }
}

// === decisions ===

impl Supervisor {
    /// The next action. Call it after each event until it returns `None`, and at
    /// [`Self::deadline`].
    pub(super) fn poll(&mut self, now: Instant) -> Option<SupervisorAction> {
        if let Some((_, reason)) = self.end().filter(|(at, _)| *at <= now) {
            self.end_round(reason == StopReason::Shutdown, now);
            self.instance = InstancePhase::Ending;
            return Some(match self.stays_open() {
                true => SupervisorAction::Abandon,
                false => SupervisorAction::End(reason),
            });
        }
        let is_stopping = self.shutdown_at.is_some() && !self.stays_open();
        Some(match (self.instance, self.round.process) {
            _ if self.exit_at().is_some_and(|at| at <= now) => {
                self.instance = InstancePhase::Finished;
                SupervisorAction::Exit
            }
            _ if self.register_at().is_some_and(|at| at <= now) => {
                (self.instance, self.round) = (InstancePhase::Open, SupervisionRound::default());
                self.round.working_since = Some(now);
                SupervisorAction::Register
            }
            (InstancePhase::Open, ProcessPhase::NotStarted) if self.may_start(now) => {
                self.round.process = ProcessPhase::Running;
                (self.round.unconnected_since, self.round.working_since) = (Some(now), None);
                SupervisorAction::Start
            }
            (InstancePhase::Open, ProcessPhase::Running) if is_stopping => {
                let until = now + DRAIN_LIMIT + DRAIN_SLACK;
                self.instance = InstancePhase::Draining { until };
                SupervisorAction::Drain
            }
            (InstancePhase::Ending | InstancePhase::Ended, ProcessPhase::Running) => {
                let grace = match self.round.is_planned {
                    true => PLANNED_GRACE,
                    false => URGENT_GRACE,
                };
                let latest = self.before_lease_end(KILL_MARGIN);
                let kill_at = latest.map_or(now + grace, |it| it.min(now + grace));
                self.round.process = ProcessPhase::Terminated { kill_at };
                SupervisorAction::Terminate
            }
            (_, process) if self.kill_at().is_some_and(|at| at <= now) => {
                self.round.process = ProcessPhase::Killed {
                    retry_at: now + KILL_RETRY,
                    is_overdue: matches!(process, ProcessPhase::Killed { .. }),
                };
                SupervisorAction::Kill
            }
            (InstancePhase::Ended, ProcessPhase::NotStarted | ProcessPhase::Gone) => {
                self.instance = InstancePhase::Releasing { since: now };
                SupervisorAction::Release
            }
            _ => return None,
        })
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let own = self.register_at().or_else(|| self.kill_at());
        let all = [own, self.exit_at(), self.end().map(|(at, _)| at)];
        all.into_iter().flatten().min()
    }

    /// Whether a connection for the domain can come from the command.
    pub(super) fn expects_connection(&self) -> bool {
        self.is_open()
            && self.round.process == ProcessPhase::Running
            && self.round.exited_at.is_none()
    }

    /// Whether a process of the command may exist.
    pub(super) const fn is_running(&self) -> bool {
        !matches!(
            self.round.process,
            ProcessPhase::NotStarted | ProcessPhase::Gone
        )
    }

    /// Whether the command should have stopped, and cannot be made to.
    pub(super) fn has_survivor(&self, now: Instant) -> bool {
        match self.round.process {
            ProcessPhase::Killed { .. } => self.resists_signals(),
            _ => {
                let is_due = self.voluntary_end().is_some_and(|(at, _)| at <= now);
                self.is_open() && self.stays_open() && (is_due || self.shutdown_at.is_some())
            }
        }
    }

    /// Whether the caller must keep the lease from running out, although the instance has ended.
    pub(super) fn must_extend_lease(&self) -> bool {
        self.instance == InstancePhase::Ended && self.is_exclusive() && self.resists_signals()
    }

    /// When the watchdog must take over, because the connector would have acted unless it hangs.
    pub(super) fn watchdog_deadline(&self) -> Option<Instant> {
        match self.kill_at() {
            Some(at) if self.must_extend_lease() => Some(at + URGENT_GRACE),
            // It needs time to extend the lease.
            None if self.round.is_unkillable => self.before_lease_end(URGENT_GRACE),
            _ => self.before_lease_end(KILL_MARGIN / 2),
        }
    }

    /// The pause that follows the current round.
    pub(super) const fn pause(&self) -> Duration {
        self.round.pause
    }

    /// Whether an instance is registered, or being registered.
    pub(super) const fn is_open(&self) -> bool {
        matches!(
            self.instance,
            InstancePhase::Open | InstancePhase::Draining { .. }
        )
    }

    /// The time `margin` before another copy may start.
    fn before_lease_end(&self, margin: Duration) -> Option<Instant> {
        match self.round.lease? {
            CommandLease::Unlimited => None,
            CommandLease::Until(end) => Some(end.checked_sub(margin).unwrap_or(end)),
        }
    }

    const fn is_exclusive(&self) -> bool {
        matches!(self.round.lease, Some(CommandLease::Until(_)))
    }

    /// Ending the instance would not stop the command, and would risk its role.
    const fn stays_open(&self) -> bool {
        self.round.is_unkillable && self.is_exclusive()
    }

    const fn resists_signals(&self) -> bool {
        match self.round.process {
            ProcessPhase::Killed { is_overdue, .. } => is_overdue || self.round.is_unkillable,
            _ => self.round.is_unkillable,
        }
    }

    const fn register_at(&self) -> Option<Instant> {
        match (self.instance, self.unusable_since) {
            (InstancePhase::Absent { register_at }, None) => Some(register_at),
            _ => None,
        }
    }

    const fn kill_at(&self) -> Option<Instant> {
        match self.round.process {
            ProcessPhase::Terminated { kill_at: at }
            | ProcessPhase::Killed { retry_at: at, .. } => Some(at),
            _ => None,
        }
    }

    fn may_start(&self, now: Instant) -> bool {
        self.round.lease.is_some()
            && self
                .before_lease_end(MIN_COMMAND_LEASE)
                .is_none_or(|it| now < it)
    }

    /// When and why to end the instance, unless an event changes that.
    fn end(&self) -> Option<(Instant, StopReason)> {
        if !self.is_open() {
            return None;
        }
        if self.round.process == ProcessPhase::NotStarted {
            let shutdown = self.shutdown_at.map(|at| (at, StopReason::Shutdown));
            return shutdown.or_else(|| Some((self.unusable_since?, StopReason::CannotStart)));
        }
        let lease_ends = self.before_lease_end(TERM_MARGIN);
        let all = [
            lease_ends.map(|at| (at, StopReason::LeaseEnds)),
            self.voluntary_end().filter(|_| !self.stays_open()),
        ];
        all.into_iter().flatten().min_by_key(|(at, _)| *at)
    }

    /// When and why to stop a command whose lease lasts.
    fn voluntary_end(&self) -> Option<(Instant, StopReason)> {
        let round = &self.round;
        let (exit_delay, shutdown) = match (round.unconnected_since, self.instance) {
            (Some(_), _) => (Duration::ZERO, self.shutdown_at),
            (None, InstancePhase::Draining { until }) => (LAST_INPUT, Some(until)),
            (None, _) => (LAST_INPUT, None),
        };
        let unconnected_since = round
            .unconnected_since
            .filter(|_| round.exited_at.is_none());
        let connect_by = unconnected_since.map(|it| it + self.connect_timeout);
        let all = [
            (
                round.exited_at.map(|at| at + exit_delay),
                StopReason::Exited,
            ),
            (connect_by, StopReason::NotConnected),
            (shutdown, StopReason::Shutdown),
        ];
        let due = all.into_iter().filter_map(|(at, why)| Some((at?, why)));
        due.min_by_key(|(at, _)| *at)
    }

    fn exit_at(&self) -> Option<Instant> {
        match self.instance {
            InstancePhase::Absent { .. } => self.shutdown_at,
            InstancePhase::Releasing { since } => {
                Some(self.shutdown_at?.max(since) + RELEASE_LIMIT)
            }
            _ => None,
        }
    }

    fn end_round(&mut self, is_planned: bool, now: Instant) {
        let round = &mut self.round;
        if round.working_since.is_some_and(|it| now >= it + STABLE) {
            self.backoff = MIN_BACKOFF;
        }
        (round.is_planned, round.pause) = (is_planned, self.backoff);
        self.backoff = (self.backoff * 2).min(MAX_BACKOFF);
    }
}
