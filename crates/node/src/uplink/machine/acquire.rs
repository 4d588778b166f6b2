//! From standby to an open connection (contract U1).

use std::time::Duration;

use switchyard_listener::{HostFault, ServerType};
use switchyard_registry::Claim;
use tokio::time::Instant;

use super::{
    Acquiring, Command, Connection, Dialled, Epoch, Event, Failure, Machine, Notice, Owner, Record,
    RowError, STEP_TIMEOUT, State, Vacancy, View,
};

/// The longest random delay before a node asks for a free uplink. It spreads the uplinks over the nodes.
const HESITATION: Duration = Duration::from_millis(200);
/// How long after an overlap the grants for the new connection can still arrive.
const REGRANT_WINDOW: Duration = Duration::from_secs(3);

impl Machine {
    pub(super) fn poll_acquiring(
        &mut self,
        step: Acquiring,
        is_due: bool,
        view: &impl View,
        now: Instant,
    ) {
        match step {
            Acquiring::Paused | Acquiring::Watching(_) | Acquiring::Hesitating(_) => {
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
                }
            }
        }
    }

    fn stand_by(&mut self, step: Acquiring, is_due: bool, view: &impl View, now: Instant) {
        if self.stop.is_some() {
            return self.fail(Failure::Stopped, now);
        }
        if let Some(holder) = view.holder()
            && matches!(holder.record, Record::Open(_))
            && !holder.is_own
        {
            (self.last_holder, self.suspects_stale) = (Some(holder.owner), false);
            self.notify(Notice::Standby);
        }
        match step {
            Acquiring::Paused if is_due => self.step(Acquiring::Watching(None)),
            Acquiring::Hesitating(vacancy) if is_due => self.fill(vacancy, view),
            Acquiring::Watching(checked) => match vacancy(view) {
                Some(Vacancy::Orphaned(holder)) if checked == Some(holder) => {}
                Some(Vacancy::Orphaned(holder)) => {
                    self.command(Command::WaitUntilRefused(holder.0));
                    self.step(Acquiring::Watching(Some(holder)));
                }
                Some(vacancy) => self.hesitate(vacancy, now),
                None if checked.is_some() => {
                    self.command(Command::Cancel);
                    self.step(Acquiring::Watching(None));
                }
                None => {}
            },
            _ => {}
        }
    }

    pub(super) fn on_acquiring(
        &mut self,
        step: Acquiring,
        event: Event,
        view: &impl View,
        now: Instant,
    ) {
        match (step, event) {
            (Acquiring::Watching(Some(holder)), Event::PortRefused) => {
                self.hesitate(Vacancy::Orphaned(holder), now);
            }
            (Acquiring::Electing(predecessor, vacancy), Event::Registered(Ok(()))) => {
                // An earlier successor may have finished before this election was committed.
                if !has_turn(view, predecessor) {
                    return self.fail(RowError::Taken.into(), now);
                }
                match vacancy {
                    Vacancy::Offered(_, Some(epoch)) => {
                        self.dial(Acquiring::DiallingEarly(predecessor, epoch));
                    }
                    Vacancy::Offered(_, None) => self.request_close(predecessor, None),
                    _ => self.claim(Claim::TakeOver),
                }
            }
            (Acquiring::DiallingEarly(predecessor, epoch), Event::Dialled(Ok(server))) => {
                self.accept(server);
                self.request_close(predecessor, Some(epoch));
            }
            (Acquiring::DiallingEarly(predecessor, _), Event::Dialled(Err(error)))
                if error.fault != HostFault::Unreachable =>
            {
                self.request_close(predecessor, None);
            }
            (Acquiring::AwaitingClose(..), Event::Registered(Ok(()))) => {
                self.deadline = Some(now + STEP_TIMEOUT);
            }
            (Acquiring::AwaitingClose(predecessor, _), Event::Registered(Err(_))) => {
                self.after_close(predecessor, None, view);
            }
            (Acquiring::AwaitingClose(predecessor, epoch), Event::Reported) => {
                self.last_holder = None;
                self.after_close(predecessor, epoch, view);
            }
            (Acquiring::DiallingLate(predecessor), Event::Dialled(Ok(server))) => {
                self.accept(server);
                self.succeed(predecessor, view);
            }
            (Acquiring::Claiming, Event::Registered(Ok(()))) => {
                self.command(Command::Release(Record::Elected));
                self.command(Command::Release(Record::Ready));
                match self.dialled {
                    Some(_) => self.publish(),
                    None => self.dial(Acquiring::Dialling),
                }
            }
            (Acquiring::Dialling, Event::Dialled(Ok(server))) => {
                self.accept(server);
                self.publish();
            }
            (Acquiring::Publishing, Event::Registered(Ok(()))) => self.open(view, now),
            (_, Event::Registered(Err(error))) if self.dialled.is_some() => {
                // Routes the stanzas that the server has already sent.
                self.command(Command::Release(Record::Open(None)));
                self.start(now);
                self.close(error.into());
            }
            (_, Event::Registered(Err(error))) => self.fail(error.into(), now),
            (_, Event::Dialled(Err(error))) => self.fail(error.into(), now),
            _ => {}
        }
    }

    fn step(&mut self, step: Acquiring) {
        self.enter(State::Acquiring(step), None);
    }

    fn hesitate(&mut self, vacancy: Vacancy, now: Instant) {
        let longest = match vacancy {
            Vacancy::Free => HESITATION,
            Vacancy::Offered(..) | Vacancy::Orphaned(_) => HESITATION / 10,
        };
        let until = now + longest.mul_f64(self.random.f64());
        self.command(Command::Cancel);
        self.enter(
            State::Acquiring(Acquiring::Hesitating(vacancy)),
            Some(until),
        );
    }

    fn fill(&mut self, vacancy: Vacancy, view: &impl View) {
        self.incarnation = view.incarnation();
        match vacancy {
            Vacancy::Free if view.holder().is_some() => self.step(Acquiring::Watching(None)),
            Vacancy::Free => self.claim(Claim::Exclusive),
            Vacancy::Offered(holder, _) | Vacancy::Orphaned(holder) => {
                self.command(Command::Register(Record::Elected, Claim::Exclusive));
                self.step(Acquiring::Electing(holder, vacancy));
            }
        }
    }

    fn dial(&mut self, step: Acquiring) {
        self.command(Command::Dial);
        self.step(step);
    }

    /// Notes a dialled connection, which starts a new epoch unless that is changed.
    pub(super) fn accept(&mut self, server: ServerType) {
        self.dialled = Some(Dialled {
            server,
            epoch: self.new_epoch(),
            inherits: false,
            restores: false,
        });
    }

    fn request_close(&mut self, predecessor: Owner, epoch: Option<Epoch>) {
        self.command(Command::Register(Record::Ready, Claim::Exclusive));
        self.step(Acquiring::AwaitingClose(predecessor, epoch));
    }

    /// `continued` is the predecessor's epoch if the two connections are known to have overlapped.
    fn after_close(&mut self, predecessor: Owner, continued: Option<Epoch>, view: &impl View) {
        let Some(dialled) = &mut self.dialled else {
            return self.dial(Acquiring::DiallingLate(predecessor));
        };
        if let Some(epoch) = continued {
            (dialled.epoch, dialled.inherits) = (epoch, true);
        }
        self.succeed(predecessor, view);
    }

    fn succeed(&mut self, predecessor: Owner, view: &impl View) {
        self.claim(match has_turn(view, predecessor) {
            true => Claim::TakeOver,
            false => Claim::Exclusive,
        });
    }

    fn claim(&mut self, claim: Claim) {
        self.command(Command::Register(Record::Turn, claim));
        self.step(Acquiring::Claiming);
    }

    pub(super) fn publish(&mut self) {
        let epoch = self.dialled.map(|it| it.epoch);
        self.command(Command::Register(Record::Open(epoch), Claim::Exclusive));
        self.step(Acquiring::Publishing);
    }

    fn start(&mut self, now: Instant) {
        let Some(dialled) = self.dialled.take() else {
            return;
        };
        let inherits = dialled.inherits;
        self.command(Command::Start { inherits });
        self.connection = Some(Connection {
            server: dialled.server,
            epoch: dialled.epoch,
            since: now,
            is_privileged: false,
            is_lossy: false,
            closes_first: false,
            regrants_until: dialled.restores.then(|| now + REGRANT_WINDOW),
            end: None,
        });
    }

    fn open(&mut self, view: &impl View, now: Instant) {
        self.suspects_stale |= self
            .last_holder
            .take()
            .is_some_and(|it| !view.is_joined(it));
        self.suspects_stale &= self
            .dialled
            .is_some_and(|it| it.server.shares_connections());
        self.start(now);
        if self.suspects_stale {
            self.command(Command::Verify);
        }
        self.notify(Notice::Opened);
        self.enter(State::Open, None);
    }
}

fn has_turn(view: &impl View, owner: Owner) -> bool {
    view.holder().is_some_and(|it| it.owner == owner)
}

/// The holder's peer port must still confirm [`Vacancy::Orphaned`].
fn vacancy(view: &impl View) -> Option<Vacancy> {
    view.incarnation()?;
    let successor = view.successor();
    let Some(holder) = view.holder() else {
        let is_claimed = successor.is_some_and(|it| it.is_reachable);
        return (!is_claimed).then_some(Vacancy::Free);
    };
    if successor.is_some() || holder.is_own || !view.supports_handover() {
        return None;
    }
    if !holder.is_reachable {
        return Some(Vacancy::Orphaned(holder.owner));
    }
    match view.offer().filter(|it| it.owner == holder.owner)?.record {
        Record::Offer(epoch) => Some(Vacancy::Offered(holder.owner, epoch)),
        _ => None,
    }
}
