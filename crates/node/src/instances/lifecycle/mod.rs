//! The life of each instance on this node, from its handshake until its rows have left the table
//! (contract C). No I/O: events, the table and time are inputs, and [`Action`]s are the output.
//!
//! ```text
//! Joining ──► Connected ──► Ended ──► (forgotten)
//! ```
//!
//! `admission.rs` leads to `Connected`, and [`Lifecycle::end`] is the only way to `Ended`;
//! `phases.rs` has those two. `lease.rs` lets a connector run its command, also through a
//! `restart.rs` of all nodes, and `silence.rs` finds a replacement for a silent instance.

mod action;
mod admission;
mod application;
mod kick_damper;
mod lease;
mod phases;
pub(super) mod restart;
mod silence;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::{
    Admission, CloseReason, ConnectionId, Permit, PingStanding, RegisterError, Suspension,
};
use switchyard_registry::{
    ConnectionKey, DomainKey, Hold, Loss, Name, Policy, RegistrationError, RegistrationId,
};
use tokio::time::Instant;

use crate::timers::{BROKEN_HOLD, DEPARTURE_TIMEOUT};
pub(crate) use action::millis;
pub(super) use action::{Action, Context, NodeHealth};
use action::{Wait, earliest};
use admission::{Attempt, Step};
pub(super) use application::{Application, Intent, name_of};
use kick_damper::KickDamper;
use lease::Lease;
pub(crate) use lease::lease_name;
use phases::{Connected, Ended};
pub(super) use silence::{QUERY_TIMEOUT, best_standing};

/// Owns every instance of this node, and decides all changes to their rows.
#[derive(Default)]
pub(super) struct Lifecycle {
    entries: BTreeMap<ConnectionId, Entry>,
    /// The entries with [`Wait::Table`].
    watched: BTreeSet<ConnectionId>,
    /// The entries with [`Wait::Rows`], by their domain or prefix.
    settled: BTreeSet<(DomainKey, ConnectionId)>,
    deadline: Option<Instant>,
    actions: Vec<Action>,
    damper: KickDamper,
    queries: silence::Queries,
    /// Components whose name another node has taken (contract S8).
    names_lost: u64,
}

struct Entry {
    name: Name,
    phase: Phase,
    /// Present if the client runs a command under `standby`.
    lease: Option<Box<Lease>>,
}

enum Phase {
    Joining(Box<Attempt>),
    Connected(Connected),
    Ended(Ended),
}

/// Why an instance leaves its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    /// The listener has closed the connection. The instance may be expected back.
    Closed(Option<Suspension>),
    /// Its client continues on another connection.
    Resumed,
    /// Another instance has its name.
    Displaced,
    /// Its client reports that the command is gone.
    Released,
}

impl Ending {
    /// `None` if the listener knows the cause.
    const fn explanation(self) -> Option<&'static str> {
        match self {
            Self::Closed(_) => None,
            Self::Resumed => Some("it resumed on another connection"),
            Self::Displaced => Some("replaced by a new connection"),
            Self::Released => Some("its connector died or hung, and its command was stopped"),
        }
    }
}

// === events ===

impl Lifecycle {
    /// An authenticated connection asks for its name. [`Action::Admit`] follows.
    pub(super) fn arrived(&mut self, application: Application, cx: Context<'_>) {
        let connection = application.request.connection;
        let entry = Entry {
            name: application.name(),
            lease: Lease::of(&application, cx),
            phase: Phase::Joining(Attempt::new(application)),
        };
        self.entries.insert(connection, entry);
        self.advance(connection, cx);
    }

    /// The listener has ended `connection`. [`Action::Departed`] follows.
    pub(super) fn closed(
        &mut self,
        connection: ConnectionId,
        why: Option<Suspension>,
        cx: Context<'_>,
    ) {
        self.end(connection, Ending::Closed(why), cx);
        match self.phase(connection) {
            Some(Phase::Ended(ended)) => ended.depart_by = Some(cx.now + DEPARTURE_TIMEOUT),
            _ => self.actions.push(Action::Departed(connection)),
        }
        self.advance(connection, cx);
    }

    pub(super) fn registered(
        &mut self,
        connection: ConnectionId,
        id: RegistrationId,
        result: Result<(), RegistrationError>,
        cx: Context<'_>,
    ) {
        let Some(entry) = self.entries.get_mut(&connection) else {
            return;
        };
        if let Some(lease) = &mut entry.lease {
            lease.registered(id, cx, &mut self.actions);
        }
        if let Phase::Joining(attempt) = &mut entry.phase {
            for rival in attempt.settle(id, result, cx, &mut self.actions) {
                self.end(rival.connection, Ending::Displaced, cx);
            }
        }
        self.advance(connection, cx);
    }

    /// `has_quorum`: the table is up to date.
    pub(super) fn confirmed(
        &mut self,
        connection: ConnectionId,
        has_quorum: bool,
        cx: Context<'_>,
    ) {
        if let Some(Phase::Joining(attempt)) = self.phase(connection) {
            attempt.confirmed(has_quorum);
        }
        self.advance(connection, cx);
    }

    pub(super) fn probed(
        &mut self,
        connection: ConnectionId,
        nodes: &[(ConnectionKey, NodeHealth)],
        cx: Context<'_>,
    ) {
        match self.entries.get_mut(&connection).map(|it| &mut it.phase) {
            Some(Phase::Joining(attempt)) => attempt.probed(nodes),
            Some(Phase::Connected(connected)) => {
                let is_alive = matches!(nodes, [(_, NodeHealth::Alive)]);
                connected.probed(is_alive, cx.now, &mut self.actions);
            }
            _ => {}
        }
        self.advance(connection, cx);
    }

    /// A row of any node has been taken over, or the table has refused to take it back.
    pub(super) fn lost(&mut self, loss: &Loss, cx: Context<'_>) {
        let (id, is_own) = (loss.registration, loss.node == cx.table.node);
        if !loss.name.domain.is_domain() {
            let settled = self.settled.iter().map(|(_, connection)| connection);
            let mut watched = self
                .watched
                .iter()
                .chain(settled)
                .copied()
                .filter(|_| is_own);
            let lease = |it| self.entries.get(&it)?.lease.as_ref();
            if let Some(holder) = watched.find(|it| lease(*it).is_some_and(|it| it.has_row(id))) {
                self.registered(holder, id, Err(RegistrationError::Taken), cx);
            }
            return;
        }
        // Kicks by this node are counted before they happen.
        if loss.by != Some(cx.table.node) {
            self.damper
                .record(&cx.locals.domains_of(&loss.name), cx.now);
        }
        let Some(instance) = cx.locals.by_registration(id).filter(|_| is_own) else {
            return;
        };
        self.names_lost += 1;
        tracing::debug!(domain = %loss.name.domain, "Another node has the name, closing its connection here");
        // If nobody took the name, the instance has resumed on another node.
        let ending = match (loss.by, &instance.token) {
            (None, Some(_)) => Ending::Resumed,
            _ => Ending::Displaced,
        };
        self.end(instance.connection, ending, cx);
    }

    /// Takes a connected instance out of service, and closes it within `limit` (contract B5).
    pub(super) fn drain(&mut self, connection: ConnectionId, limit: Duration, cx: Context<'_>) {
        if let Some(Phase::Connected(connected)) = self.phase(connection) {
            connected.is_draining = true;
            let instance = &connected.instance;
            instance.state.lock().drain(cx.now + limit);
            cx.locals.set_draining(instance, true);
            let action = Action::MarkDraining(instance.name.clone(), instance.registration);
            self.actions.push(action);
        }
        self.advance(connection, cx);
    }

    /// The client of `connection` reports whether its command runs without a connection.
    pub(super) fn note_command(
        &mut self,
        connection: ConnectionId,
        is_starting: bool,
        cx: Context<'_>,
    ) {
        if let Some(Phase::Connected(connected)) = self.phase(connection)
            && connected.instance.placement.policy != Policy::Standby
        {
            let since = connected.starting_since.unwrap_or(cx.now);
            connected.starting_since = is_starting.then_some(since);
            self.advance(connection, cx);
        }
    }

    /// Call it when the table or the quorum has changed, and at the [deadline](Self::wakes).
    pub(super) fn tick(&mut self, cx: Context<'_>) {
        let settled = std::mem::take(&mut self.settled).into_iter();
        self.watched
            .extend(settled.map(|(_, connection)| connection));
        self.tick_for(&[], cx);
    }

    /// Like [`Self::tick`], if only the time and the rows of `domains` have changed.
    pub(super) fn tick_for<'a>(
        &mut self,
        domains: impl IntoIterator<Item = &'a DomainKey>,
        cx: Context<'_>,
    ) {
        for domain in domains {
            let [first, last] = [0, u64::MAX].map(|it| (domain.clone(), ConnectionId(it)));
            let settled = self.settled.extract_if(first..=last, |_| true);
            self.watched
                .extend(settled.map(|(_, connection)| connection));
        }
        self.deadline = None;
        for connection in self.watched.clone() {
            self.advance(connection, cx);
        }
    }

    /// Whether the client of `connection` may run its command. `is_moving` is set while it is being
    /// sent to another node. Yields no action.
    pub(super) fn permit(&mut self, id: ConnectionId, is_moving: bool, cx: Context<'_>) -> Permit {
        let permit = self.entries.get_mut(&id).and_then(|it| match &it.phase {
            Phase::Connected(own) => own.permit(it.lease.as_deref_mut(), is_moving, cx),
            _ => None,
        });
        permit.unwrap_or(Permit::Denied)
    }

    pub(super) fn has_replacement(
        &mut self,
        name: &Name,
        wanted: PingStanding,
        cx: Context<'_>,
    ) -> bool {
        self.queries
            .has_replacement(name, wanted, cx, &mut self.actions)
    }

    pub(super) fn found_replacement(&mut self, query: &(Name, PingStanding), started: Instant) {
        self.queries.found_replacement(query, started);
    }

    /// The number of delayed kicks, and of components whose name another node has taken.
    pub(super) const fn conflicts(&self) -> (u64, u64) {
        (self.damper.delayed, self.names_lost)
    }

    /// When [`Self::tick_for`] is due: at the deadline, and with each change of the table if true.
    pub(super) fn wakes(&self) -> (Option<Instant>, bool) {
        (self.deadline, !self.watched.is_empty())
    }

    /// Call it after each event.
    pub(super) fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }
}

// === transitions ===

impl Lifecycle {
    fn phase(&mut self, connection: ConnectionId) -> Option<&mut Phase> {
        Some(&mut self.entries.get_mut(&connection)?.phase)
    }

    /// Does all that `connection` can do at the moment.
    fn advance(&mut self, connection: ConnectionId, cx: Context<'_>) {
        self.watched.remove(&connection);
        let Some(mut entry) = self.entries.remove(&connection) else {
            return;
        };
        let key = (entry.name.domain.clone(), connection);
        self.settled.remove(&key);
        let wait = loop {
            let (lease, actions) = (entry.lease.as_deref_mut(), &mut self.actions);
            match &mut entry.phase {
                Phase::Joining(attempt) => match self.join(attempt, &mut entry.lease, cx) {
                    Ok(connected) => entry.phase = Phase::Connected(connected),
                    Err(wait) => break wait,
                },
                Phase::Connected(connected) => break connected.advance(lease, cx, actions),
                Phase::Ended(ended) => break ended.advance(lease.as_deref(), cx, actions),
            }
        };
        if let Wait::Table(deadline) = wait {
            self.watched.insert(connection);
            self.deadline = earliest(self.deadline, deadline);
        } else if matches!(wait, Wait::Rows) {
            self.settled.insert(key);
        }
        if !matches!(wait, Wait::Done) {
            self.entries.insert(connection, entry);
        }
    }

    fn join(
        &mut self,
        attempt: &mut Attempt,
        lease: &mut Option<Box<Lease>>,
        cx: Context<'_>,
    ) -> Result<Connected, Wait> {
        let (name, intent) = (attempt.application.name(), attempt.application.intent);
        let is_resuming = attempt.application.is_resuming();
        let outcome = loop {
            let own = self.connections_of(&name, intent, cx);
            let has_ended = own
                .iter()
                .any(|it| matches!(self.phase(*it), Some(Phase::Ended(_))));
            match attempt.step(has_ended, &mut self.damper, cx) {
                Step::Ask(action) => {
                    attempt.is_waiting = true;
                    self.actions.push(action);
                    return Err(Wait::Event);
                }
                Step::Wait(wait) => return Err(wait),
                Step::Decide(outcome) => break outcome,
                Step::Evict if is_resuming => {
                    own.iter().for_each(|it| self.end(*it, Ending::Resumed, cx))
                }
                Step::Evict => own
                    .iter()
                    .for_each(|it| self.end(*it, Ending::Released, cx)),
            }
        };
        let instance = attempt.instance.take();
        if let Some(lease) = lease.as_mut().filter(|_| is_resuming) {
            match &instance {
                Some(it) if cx.table.may_run(&name, it.registration) => lease.inherit(cx.now),
                None if !matches!(outcome, Err(RegisterError::Unavailable(_))) => {
                    if lease.extend(cx, &mut self.actions) {
                        attempt.outcome = Some(outcome);
                        return Err(Wait::Event);
                    }
                    lease.end(false, cx.now, &mut self.actions);
                }
                _ => {}
            }
        }
        let is_standby = attempt.application.placement().policy == Policy::Standby;
        lease.take_if(|_| !is_standby || outcome != Ok(Admission::Resumable));
        let connection = attempt.application.request.connection;
        self.actions.push(Action::Admit(connection, outcome));
        Ok(Connected::new(instance.ok_or(Wait::Done)?, cx.now))
    }

    /// The connections here of the instance that `intent` names, also ended ones that keep a row.
    fn connections_of(&self, name: &Name, intent: Intent, cx: Context<'_>) -> Vec<ConnectionId> {
        let (Intent::Resume(token) | Intent::Release(token)) = intent else {
            return Vec::new();
        };
        let watched = self.watched.iter().filter_map(|it| self.entries.get(it));
        let ended = watched.filter_map(|entry| match &entry.phase {
            Phase::Ended(it) if it.keeps_row && entry.name == *name => Some(&it.instance),
            _ => None,
        });
        let present = cx.locals.present(name);
        let own = (present.iter().chain(ended)).filter(|it| it.token.as_deref() == Some(&token));
        own.map(|it| it.connection).collect()
    }

    /// Separates an instance from `connection`, whatever the cause. Unless the client has released
    /// it, its lease stays in the table until it has run out.
    fn end(&mut self, connection: ConnectionId, ending: Ending, cx: Context<'_>) {
        let Some(entry) = self.entries.get_mut(&connection) else {
            return;
        };
        let lease = entry.lease.as_mut().map_or(Duration::ZERO, |lease| {
            lease.end(ending == Ending::Released, cx.now, &mut self.actions)
        });
        let (instance, is_draining) = match &mut entry.phase {
            Phase::Joining(attempt) => {
                if !matches!(ending, Ending::Closed(_)) {
                    let refusal = Action::Admit(connection, Err(admission::replaced()));
                    self.actions.push(refusal);
                }
                let Some(instance) = attempt.instance.take() else {
                    self.entries.remove(&connection);
                    return;
                };
                (instance, false)
            }
            Phase::Connected(it) => (Arc::clone(&it.instance), it.is_draining),
            Phase::Ended(_) => return self.advance(connection, cx),
        };

        if (self.settled).remove(&(entry.name.domain.clone(), connection)) {
            self.watched.insert(connection);
        }
        cx.locals.remove(&instance);
        let hold = match ending {
            // The table does not await a draining row.
            _ if is_draining => None,
            Ending::Closed(Some(Suspension::Broken)) => {
                Some((instance.hold.min(BROKEN_HOLD), true))
            }
            // Without its token, any copy from the same address could continue it.
            Ending::Closed(Some(Suspension::Reset)) => {
                lease.is_zero().then_some((instance.hold, false))
            }
            Ending::Closed(Some(_)) | Ending::Resumed => Some((instance.hold, true)),
            Ending::Closed(None) | Ending::Displaced | Ending::Released => None,
        };
        let is_broken = ending == Ending::Closed(Some(Suspension::Broken));
        if is_broken || matches!(ending, Ending::Resumed | Ending::Released) {
            instance.fence();
        }
        if let Some(why) = ending.explanation() {
            instance.outbox.explain(why);
            instance.outbox.close(CloseReason::Replaced);
        } else if hold.is_none() {
            // Before the table sends its responses to another instance.
            (self.actions).push(Action::ReportOpenRequests(Arc::clone(&instance)));
        }
        if is_draining {
            (self.actions).push(Action::FailRequests(Arc::clone(&instance)));
        }

        let (name, id) = (entry.name.clone(), instance.registration);
        let keeps_row = hold.is_none() && !lease.is_zero() && ending != Ending::Displaced;
        self.actions.push(match keeps_row {
            true => Action::MarkDraining(name, id),
            false => {
                let hold = hold.map(|(hold, token)| Hold::new(millis(hold.max(lease)), token));
                Action::Unregister(name, id, hold)
            }
        });
        if !keeps_row && hold.is_none() {
            self.entries.remove(&connection);
            return;
        }
        entry.phase = Phase::Ended(Ended {
            instance,
            keeps_row,
            depart_by: None,
        });
        if !matches!(ending, Ending::Closed(_)) {
            self.advance(connection, cx);
        }
    }
}
