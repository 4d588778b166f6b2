//! From standby to an open connection (contract U1).

use std::time::Duration;

use switchyard_listener::{HostFault, ServerType};
use switchyard_registry::Claim;
use tokio::time::Instant;

use super::{
    Acquiring, Availability, DialledConnection, Epoch, HolderFailure, Listing, RecordOwner,
    RowError, StartedConnection, State, StatusChange, UplinkCommand, UplinkEvent, UplinkFailure,
    UplinkMachine, UplinkRecord, UplinkView,
};
use crate::timers::{
    CUT_OFF_AFTER, DISPLACE_DELAY, HANDOVER_STEP_TIMEOUT, MAX_CLAIM_DELAY, SERVER_CHECK_PAUSE,
};

/// How long after an overlap the grants for the new connection can still arrive.
const REGRANT_WINDOW: Duration = Duration::from_secs(3);

impl UplinkMachine {
    pub(super) fn poll_acquiring(
        &mut self,
        step: Acquiring,
        is_due: bool,
        view: &impl UplinkView,
        now: Instant,
    ) {
        match step {
            Acquiring::Paused
            | Acquiring::AwaitingServer
            | Acquiring::Watching
            | Acquiring::Comparing(..)
            | Acquiring::Delaying(_) => {
                self.stand_by(step, is_due, view, now);
            }
            // The predecessor may close at any time, so only a failure ends these steps.
            Acquiring::AwaitingClose(predecessor, _) => {
                let holder = view.holder().filter(|it| it.owner == predecessor);
                let is_gone = holder.is_none_or(|it| !it.is_reachable);
                // The deadline is set once the record is registered.
                if is_due || (is_gone && self.deadline.is_some()) {
                    self.suspects_stale |= holder.is_some() || !view.is_joined(predecessor);
                    self.after_close(predecessor, None, view);
                }
            }
            Acquiring::Claiming if self.dialled.is_some() => {}
            Acquiring::Publishing => {}
            _ => {
                if let Some(failure) = self.interruption(view) {
                    self.fail(failure, now);
                } else if let Acquiring::Displacing(holder) = step
                    && is_due
                {
                    self.displace(holder, view, now);
                }
            }
        }
    }

    fn stand_by(&mut self, step: Acquiring, is_due: bool, view: &impl UplinkView, now: Instant) {
        if self.stop.is_some() {
            return self.fail(UplinkFailure::Stopped, now);
        }
        if let Some(holder) = view.holder()
            && matches!(holder.record, UplinkRecord::Open(_))
            && !holder.is_own
        {
            (self.last_holder, self.suspects_stale) = (Some(holder.owner), false);
            self.has_checked = false;
            self.notify(StatusChange::Standby);
            if step == Acquiring::AwaitingServer {
                self.command(UplinkCommand::Cancel);
                self.step(Acquiring::Watching);
            }
        }
        match step {
            Acquiring::Paused if is_due => self.step(Acquiring::Watching),
            Acquiring::Delaying(availability) if is_due => self.acquire(availability, view),
            Acquiring::Comparing(holder, _)
                if availability(view) != Some(Availability::CutOff(holder)) =>
            {
                self.command(UplinkCommand::Cancel);
                self.step(Acquiring::Watching);
            }
            Acquiring::Watching => match availability(view) {
                // Two addresses of one server would displace each other for ever.
                Some(Availability::Free)
                    if self.is_displaced && view.is_open_at_other_address() => {}
                Some(Availability::CutOff(holder)) => {
                    self.commands
                        .extend([UplinkCommand::Cancel, UplinkCommand::Check(Duration::ZERO)]);
                    self.step(Acquiring::Comparing(holder, None));
                }
                Some(availability) => self.delay_claim(availability, view, now),
                None => {}
            },
            _ => {}
        }
    }

    pub(super) fn on_acquiring(
        &mut self,
        step: Acquiring,
        event: UplinkEvent,
        view: &impl UplinkView,
        now: Instant,
    ) {
        if let UplinkEvent::Checked(outcome) = &event {
            self.has_checked = !outcome
                .as_ref()
                .is_err_and(|error| error.fault == HostFault::Unreachable);
        }
        match (step, event) {
            (Acquiring::AwaitingServer, UplinkEvent::Checked(outcome)) => match outcome {
                Err(error) if error.fault == HostFault::Unreachable => {
                    self.await_server(error.into());
                }
                _ => self.step(Acquiring::Watching),
            },
            (Acquiring::Comparing(holder, since), UplinkEvent::Checked(outcome)) => {
                let since = outcome.ok().map(|()| since.unwrap_or(now));
                if since.is_some_and(|it| now - it >= CUT_OFF_AFTER) {
                    return self.delay_claim(Availability::CutOff(holder), view, now);
                }
                self.command(UplinkCommand::Check(SERVER_CHECK_PAUSE));
                self.step(Acquiring::Comparing(holder, since));
            }
            (Acquiring::Electing(predecessor, availability), UplinkEvent::Registered(Ok(()))) => {
                // An earlier successor may have finished before this election was committed.
                if !has_turn(view, predecessor) {
                    return self.fail(RowError::Taken.into(), now);
                }
                match availability {
                    Availability::Offered(_, Some(epoch)) => {
                        self.dial(Acquiring::DiallingEarly(predecessor, epoch), view);
                    }
                    Availability::Offered(_, None) => self.request_close(predecessor, None),
                    Availability::CutOff(_) => {
                        let step = Acquiring::Displacing(predecessor);
                        self.enter(State::Acquiring(step), Some(now + DISPLACE_DELAY));
                    }
                    _ => {
                        self.suspects_stale |= self.last_holder == Some(predecessor)
                            && availability
                                == Availability::Orphaned(predecessor, HolderFailure::Silent);
                        self.claim(Claim::TakeOver);
                    }
                }
            }
            (Acquiring::DiallingEarly(predecessor, epoch), UplinkEvent::Dialled(Ok(server))) => {
                self.accept(server);
                self.request_close(predecessor, Some(epoch));
            }
            (Acquiring::DiallingEarly(predecessor, _), UplinkEvent::Dialled(Err(error)))
                if !matches!(error.fault, HostFault::Unreachable | HostFault::Credentials) =>
            {
                self.request_close(predecessor, None);
            }
            (Acquiring::AwaitingClose(..), UplinkEvent::Registered(Ok(()))) => {
                self.deadline = Some(now + HANDOVER_STEP_TIMEOUT);
            }
            (Acquiring::AwaitingClose(predecessor, _), UplinkEvent::Registered(Err(_))) => {
                self.after_close(predecessor, None, view);
            }
            (Acquiring::AwaitingClose(predecessor, epoch), UplinkEvent::Reported) => {
                self.last_holder = None;
                self.after_close(predecessor, epoch, view);
            }
            (Acquiring::DiallingLate(predecessor), UplinkEvent::Dialled(Ok(server))) => {
                self.accept(server);
                self.take_over(predecessor, view);
            }
            (Acquiring::Claiming, UplinkEvent::Registered(Ok(()))) => {
                self.command(UplinkCommand::Release(UplinkRecord::Elected));
                self.command(UplinkCommand::Release(UplinkRecord::Ready));
                match self.dialled {
                    Some(_) => self.publish(),
                    None => self.dial(Acquiring::Dialling, view),
                }
            }
            (Acquiring::Dialling, UplinkEvent::Dialled(Ok(server))) => {
                self.accept(server);
                self.publish();
            }
            (Acquiring::Publishing, UplinkEvent::Registered(Ok(()))) => self.open(view, now),
            (_, UplinkEvent::Registered(Err(error))) if self.dialled.is_some() => {
                // Routes the stanzas that the server has already sent.
                self.command(UplinkCommand::Release(UplinkRecord::Open(None)));
                self.start(now);
                self.close(error.into());
            }
            (_, UplinkEvent::Registered(Err(error))) => self.fail(error.into(), now),
            (_, UplinkEvent::Dialled(Err(error))) => self.fail(error.into(), now),
            _ => {}
        }
    }

    /// Takes the turn, unless `holder` has reached the server meanwhile.
    fn displace(&mut self, holder: RecordOwner, view: &impl UplinkView, now: Instant) {
        if !has_turn(view, holder) || view.unreachable().is_none() {
            return self.fail(RowError::Taken.into(), now);
        }
        self.suspects_stale |= self.last_holder == Some(holder);
        self.claim(Claim::TakeOver);
    }

    fn step(&mut self, step: Acquiring) {
        self.enter(State::Acquiring(step), None);
    }

    /// The node whose share this is goes first. The others follow in case it cannot.
    fn delay_claim(&mut self, availability: Availability, view: &impl UplinkView, now: Instant) {
        let jitter = MAX_CLAIM_DELAY.mul_f64(self.random.f64() / 10.0);
        let until = match view.is_in_own_share() {
            true => now,
            false => now + MAX_CLAIM_DELAY - jitter,
        };
        self.command(UplinkCommand::Cancel);
        self.enter(
            State::Acquiring(Acquiring::Delaying(availability)),
            Some(until),
        );
    }

    fn acquire(&mut self, availability: Availability, view: &impl UplinkView) {
        self.incarnation = view.incarnation();
        match availability {
            Availability::Free if view.holder().is_some() => self.step(Acquiring::Watching),
            Availability::Free => self.claim(Claim::Exclusive),
            Availability::Offered(holder, _)
            | Availability::Orphaned(holder, _)
            | Availability::CutOff(holder) => {
                self.command(UplinkCommand::Register(
                    UplinkRecord::Elected,
                    Claim::Exclusive,
                ));
                self.step(Acquiring::Electing(holder, availability));
            }
        }
    }

    fn dial(&mut self, step: Acquiring, view: &impl UplinkView) {
        let is_quick = !self.has_checked && !view.is_last_node();
        self.command(UplinkCommand::Dial { is_quick });
        self.step(step);
    }

    /// Records a dialled connection. It starts a new epoch, unless the caller overrides that.
    pub(super) fn accept(&mut self, server: ServerType) {
        self.dialled = Some(DialledConnection {
            server,
            epoch: self.new_epoch(),
            inherits: false,
            has_overlapped: false,
        });
    }

    fn request_close(&mut self, predecessor: RecordOwner, epoch: Option<Epoch>) {
        self.command(UplinkCommand::Register(
            UplinkRecord::Ready,
            Claim::Exclusive,
        ));
        self.step(Acquiring::AwaitingClose(predecessor, epoch));
    }

    /// `continued` is the predecessor's epoch if the two connections are known to have overlapped.
    fn after_close(
        &mut self,
        predecessor: RecordOwner,
        continued: Option<Epoch>,
        view: &impl UplinkView,
    ) {
        let Some(dialled) = &mut self.dialled else {
            return self.dial(Acquiring::DiallingLate(predecessor), view);
        };
        dialled.has_overlapped = true;
        if let Some(epoch) = continued {
            (dialled.epoch, dialled.inherits) = (epoch, true);
        }
        self.take_over(predecessor, view);
    }

    fn take_over(&mut self, predecessor: RecordOwner, view: &impl UplinkView) {
        self.claim(match has_turn(view, predecessor) {
            true => Claim::TakeOver,
            false => Claim::Exclusive,
        });
    }

    fn claim(&mut self, claim: Claim) {
        self.command(UplinkCommand::Register(UplinkRecord::Turn, claim));
        self.step(Acquiring::Claiming);
    }

    pub(super) fn publish(&mut self) {
        let epoch = self.dialled.map(|it| it.epoch);
        self.command(UplinkCommand::Register(
            UplinkRecord::Open(epoch),
            Claim::Exclusive,
        ));
        self.step(Acquiring::Publishing);
    }

    fn start(&mut self, now: Instant) {
        let Some(dialled) = self.dialled.take() else {
            return;
        };
        let inherits = dialled.inherits;
        self.command(UplinkCommand::Start { inherits });
        self.connection = Some(StartedConnection {
            server: dialled.server,
            epoch: dialled.epoch,
            since: now,
            is_privileged: false,
            is_lossy: false,
            closes_first: false,
            regrants_until: dialled.has_overlapped.then(|| now + REGRANT_WINDOW),
            needs_queries: false,
            silent: None,
            listing: Listing::Open,
            is_kept: false,
            is_unreachable: false,
            end: None,
        });
    }

    fn open(&mut self, view: &impl UplinkView, now: Instant) {
        self.suspects_stale |= self
            .last_holder
            .take()
            .is_some_and(|it| !view.is_joined(it));
        self.suspects_stale &= self
            .dialled
            .is_some_and(|it| it.server.shares_connections());
        (self.has_checked, self.is_displaced) = (false, false);
        self.start(now);
        if self.suspects_stale {
            self.command(UplinkCommand::Verify);
        }
        self.notify(StatusChange::Opened);
        self.enter(State::Open, None);
    }
}

fn has_turn(view: &impl UplinkView, owner: RecordOwner) -> bool {
    view.holder().is_some_and(|it| it.owner == owner)
}

/// Checks of the server must still confirm [`Availability::CutOff`].
fn availability(view: &impl UplinkView) -> Option<Availability> {
    view.incarnation().filter(|_| view.has_quorum())?;
    let successor = view.successor();
    let Some(holder) = view.holder() else {
        let is_claimed = successor.is_some_and(|it| it.is_reachable);
        return (!is_claimed).then_some(Availability::Free);
    };
    if successor.is_some() || holder.is_own {
        return None;
    }
    if let Some(failure) = view.failure_of(holder.owner) {
        return Some(Availability::Orphaned(holder.owner, failure));
    }
    if !holder.is_reachable {
        return None;
    }
    if view
        .unreachable()
        .is_some_and(|it| it.owner == holder.owner)
    {
        return Some(Availability::CutOff(holder.owner));
    }
    match view.offer().filter(|it| it.owner == holder.owner)?.record {
        UplinkRecord::Offer(epoch) => Some(Availability::Offered(holder.owner, epoch)),
        _ => None,
    }
}
