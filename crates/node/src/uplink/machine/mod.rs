//! Decides when this node holds one uplink. It has no I/O and no clock. See
//! docs/internals/uplinks.md.
//!
//! The driver passes each event to [`UplinkMachine::handle`], calls [`UplinkMachine::poll`] when
//! the [`UplinkView`] changes or the [`UplinkMachine::deadline`] passes, and executes the commands
//! in order.
//!
//! - `acquire`: from standby to an open connection
//! - `hold`: the open connection, and its replacement by this node or another
//! - `silence`: the open connection while the server does not respond

mod acquire;
mod hold;
mod interface;
mod silence;
mod silent_server;

use std::collections::VecDeque;
use std::time::Duration;

use switchyard_listener::{HostEnd, HostFault, ServerType};
use switchyard_registry::Incarnation;
use tokio::time::Instant;

use self::silent_server::SilentServer;
use crate::timers::{REDIAL_PAUSE, SERVER_CHECK_PAUSE};

pub(super) use interface::{
    Epoch, HolderFailure, ListedRecord, RecordOwner, RowError, StatusChange, UplinkCommand,
    UplinkEvent, UplinkFailure, UplinkRecord, UplinkView,
};

/// A connection that has lasted this long counts as stable.
pub(crate) const STABLE_AFTER: Duration = Duration::from_secs(60);
/// The first pause after a refusal that only an operator can fix.
const LONG_PAUSE: Duration = Duration::from_secs(5);
const MAX_PAUSE: Duration = Duration::from_secs(10);

pub(super) struct UplinkMachine {
    state: State,
    /// When the current state times out.
    deadline: Option<Instant>,
    commands: VecDeque<UplinkCommand>,
    random: fastrand::Rng,
    /// The incarnation in which this node asked for the uplink.
    incarnation: Option<Incarnation>,
    /// Set by [`UplinkEvent::Stop`]: whether to hand over.
    stop: Option<bool>,
    /// A connection that the server has accepted, and that has not started.
    dialled: Option<DialledConnection>,
    connection: Option<StartedConnection>,
    /// The last other node that was seen with an open connection.
    last_holder: Option<RecordOwner>,
    /// An earlier connection ended without the server's knowledge, so the server may still use it.
    suspects_stale: bool,
    /// A check has succeeded since the uplink was last open, so a slow dial is worth the wait.
    has_checked: bool,
    /// The server preferred another connection to this node's last one.
    is_displaced: bool,
    pause: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    Acquiring(Acquiring),
    Open,
    Replacing(ReplaceReason, Replacing),
    /// Waits for the connection to end, and then fails.
    Closing(UplinkFailure),
    Stopped,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Acquiring {
    Paused,
    /// Checks an unreachable server, which needs no turn and so no write to the registry.
    AwaitingServer,
    /// Waits for the uplink to become available.
    Watching,
    /// Checks the server that this holder cannot reach. All checks have succeeded since the given
    /// time.
    Comparing(RecordOwner, Option<Instant>),
    /// Waits a random time before it competes.
    Delaying(Availability),
    Electing(RecordOwner, Availability),
    /// Gives a holder that is cut off time to see the election, and to suspend its connection.
    Displacing(RecordOwner),
    /// Dials while the predecessor is still connected.
    DiallingEarly(RecordOwner, Epoch),
    /// Waits for the predecessor's report. The epoch continues if that arrives.
    AwaitingClose(RecordOwner, Option<Epoch>),
    /// Dials after the predecessor has closed, and before taking the turn.
    DiallingLate(RecordOwner),
    Claiming,
    /// Dials with the turn.
    Dialling,
    Publishing,
}

/// Why this node may compete for the uplink.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Availability {
    /// No node has the turn.
    Free,
    /// The holder is stopping and has published an offer.
    Offered(RecordOwner, Option<Epoch>),
    /// The holder has failed.
    Orphaned(RecordOwner, HolderFailure),
    /// The holder cannot reach the server.
    CutOff(RecordOwner),
}

/// Why an open connection is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplaceReason {
    HandOver,
    RepeatQueries,
    RestoreGrants,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Replacing {
    Flushing,
    /// Registers the offer, or [`UplinkRecord::Reconnecting`].
    Offering,
    /// The value is the deadline for a successor that has been elected.
    AwaitingSuccessor(Instant),
    DiallingEarly,
    /// Gives the server time to send its grants and queries for the new connection.
    Overlapping,
    Closing,
    /// Gives the server time to revoke the old connection's grants.
    CleaningUp,
    DiallingLate,
    /// Keeps the offer and the turn until the successor that got the report has taken over, and at
    /// least until the given time.
    Lingering(Instant, Option<RecordOwner>),
}

#[derive(Debug, Clone, Copy)]
struct DialledConnection {
    server: ServerType,
    epoch: Epoch,
    inherits: bool,
    /// It was open when its predecessor closed, which revokes any privileges.
    has_overlapped: bool,
}

#[derive(Debug)]
struct StartedConnection {
    server: ServerType,
    epoch: Epoch,
    since: Instant,
    is_privileged: bool,
    is_lossy: bool,
    /// The replacement must not open before this connection has closed.
    closes_first: bool,
    /// Privileges that appear until then were revoked by the overlap with the previous connection.
    regrants_until: Option<Instant>,
    /// The server must repeat its delegation queries.
    needs_queries: bool,
    silent: Option<SilentServer>,
    listing: Listing,
    /// [`UplinkRecord::Silent`] is flagged.
    is_kept: bool,
    /// [`UplinkRecord::Unreachable`] is flagged.
    is_unreachable: bool,
    end: Option<HostEnd>,
}

/// Whether the registry lists a started connection as open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Listing {
    Open,
    Suspended,
    Resuming,
}

impl UplinkMachine {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            state: State::Acquiring(Acquiring::Watching),
            deadline: None,
            commands: VecDeque::new(),
            random: fastrand::Rng::with_seed(seed),
            incarnation: None,
            stop: None,
            dialled: None,
            connection: None,
            last_holder: None,
            suspects_stale: false,
            has_checked: false,
            is_displaced: false,
            pause: Duration::ZERO,
        }
    }

    pub(super) fn handle(&mut self, event: UplinkEvent, view: &impl UplinkView, now: Instant) {
        match (event, &mut self.connection, self.state.clone()) {
            (UplinkEvent::Stop { hands_over }, ..) => self.stop = Some(hands_over),
            (UplinkEvent::Ended(end), Some(connection), _) => {
                self.suspects_stale |= end.fault == HostFault::Silent;
                connection.end = Some(end);
            }
            (event, _, State::Acquiring(step)) => self.on_acquiring(step, event, view, now),
            (event, _, State::Open) => self.on_open(event, view, now),
            (event, _, State::Replacing(reason, step)) => {
                self.on_replacing(reason, step, event, view, now);
            }
            (_, _, State::Closing(_) | State::Stopped) => {}
        }
        self.poll(view, now);
    }

    /// Makes every transition that needs no event.
    pub(super) fn poll(&mut self, view: &impl UplinkView, now: Instant) {
        loop {
            let before = self.state.clone();
            let is_due = self.deadline.is_some_and(|at| at <= now);
            match before.clone() {
                State::Acquiring(step) => self.poll_acquiring(step, is_due, view, now),
                State::Open => self.poll_open(view, now),
                State::Replacing(reason, step) => {
                    self.poll_replacing(reason, step, is_due, view, now)
                }
                State::Closing(failure) => {
                    if let Some(end) = self.connection.as_ref().and_then(|it| it.end.as_ref()) {
                        self.notify(StatusChange::Closed(end.reason.clone()));
                        self.fail(failure, now);
                    }
                }
                State::Stopped => {}
            }
            if self.state == before {
                return;
            }
        }
    }

    pub(super) fn next_command(&mut self) -> Option<UplinkCommand> {
        self.commands.pop_front()
    }

    pub(super) const fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.state == State::Stopped
    }

    fn enter(&mut self, state: State, deadline: Option<Instant>) {
        (self.state, self.deadline) = (state, deadline);
    }

    fn command(&mut self, command: UplinkCommand) {
        self.commands.push_back(command);
    }

    fn notify(&mut self, change: StatusChange) {
        self.command(UplinkCommand::Notify(change));
    }

    fn new_epoch(&mut self) -> Epoch {
        Epoch::MIN.saturating_add(self.random.u32(..))
    }

    /// Why an attempt to connect must end now, if it must.
    fn interruption(&self, view: &impl UplinkView) -> Option<UplinkFailure> {
        let has_expired = view.incarnation() != self.incarnation;
        let stopped = self.stop.map(|_| UplinkFailure::Stopped);
        stopped.or_else(|| has_expired.then_some(UplinkFailure::Expired))
    }

    /// Closes the started connection, and then fails.
    fn close(&mut self, failure: UplinkFailure) {
        let is_down = |it: &StartedConnection| it.listing != Listing::Open;
        let flushes =
            failure == UplinkFailure::Stopped && !self.connection.as_ref().is_some_and(is_down);
        self.commands.extend([
            UplinkCommand::Cancel,
            UplinkCommand::Release(UplinkRecord::Unreachable),
        ]);
        self.command(UplinkCommand::Close { flushes });
        self.enter(State::Closing(failure), None);
    }

    /// Releases everything, and stops or pauses. No started connection may be open.
    fn fail(&mut self, failure: UplinkFailure, now: Instant) {
        self.commands
            .extend([UplinkCommand::Cancel, UplinkCommand::ReleaseAll]);
        self.dialled = None;
        self.connection = None;
        if failure == UplinkFailure::Stopped {
            self.notify(StatusChange::Standby);
            return self.enter(State::Stopped, None);
        }
        match &failure {
            UplinkFailure::Dial(error) if error.fault == HostFault::Unreachable => {
                return self.await_server(failure);
            }
            UplinkFailure::Dial(error) => {
                self.is_displaced = error.fault == HostFault::Conflict;
            }
            UplinkFailure::Ended { end, .. } => {
                self.is_displaced = end.fault == HostFault::Conflict
            }
            _ => {}
        }
        self.pause = pause_after(&failure, self.pause);
        let pause = self.pause;
        self.notify(StatusChange::Failed { failure, pause });
        self.enter(State::Acquiring(Acquiring::Paused), Some(now + pause));
    }

    fn await_server(&mut self, failure: UplinkFailure) {
        let pause = SERVER_CHECK_PAUSE;
        self.notify(StatusChange::Failed { failure, pause });
        self.command(UplinkCommand::Check(pause));
        self.enter(State::Acquiring(Acquiring::AwaitingServer), None);
    }
}

/// How long to wait before competing for the uplink again. `last` is the previous pause.
fn pause_after(failure: &UplinkFailure, last: Duration) -> Duration {
    let doubled = |min| (last * 2).clamp(min, MAX_PAUSE);
    let fault = match failure {
        UplinkFailure::Row(RowError::Taken) | UplinkFailure::Stopped => return Duration::ZERO,
        UplinkFailure::Ended { lasted, .. } if *lasted >= STABLE_AFTER => return Duration::ZERO,
        UplinkFailure::Row(RowError::Refused(_)) | UplinkFailure::Expired => return REDIAL_PAUSE,
        UplinkFailure::Ended { end, .. } => end.fault,
        UplinkFailure::Dial(error) => error.fault,
    };
    match fault {
        HostFault::Silent => Duration::ZERO,
        HostFault::Credentials => doubled(LONG_PAUSE),
        // Two programs that replace each other's connection would otherwise do so at full speed.
        HostFault::Conflict => doubled(REDIAL_PAUSE),
        _ => REDIAL_PAUSE,
    }
}
