//! The life of each instance on this node, from its handshake until its rows have left the table
//! (contract C). No I/O: events, the table and time are inputs, and [`Action`]s are the output.
//!
//! ```text
//! Joining ──► Connected ──► Ended ──► (forgotten)
//! ```
//!
//! `admission.rs` leads to `Connected`, and [`Lifecycle::end`] is the only way to `Ended`.
//! `lease.rs` lets a connector run its command, and `silence.rs` finds a replacement for a silent
//! instance.

mod admission;
mod kick_damper;
mod lease;
#[cfg(test)]
mod model_test;
mod silence;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::{Admission, CloseReason, ConnectionId, RegisterError, Suspension};
use switchyard_registry::internal::NodeView;
use switchyard_registry::{
    ConnectionKey, DomainKey, Hold, InstanceRequest, Loss, Name, NewRegistration, NodeId,
    Placement, Registration, RegistrationError, RegistrationId,
};
use tokio::time::Instant;

use super::instance::DrainStep;
use super::local_components::LocalComponents;
use super::local_instance::LocalInstance;
use super::view::DEPARTURE_TIMEOUT;
use admission::Attempt;
pub(super) use admission::{Application, Intent, NodeHealth, name_of};
use kick_damper::KickDamper;
use lease::Lease;
pub(super) use silence::{QUERY_TIMEOUT, has_responsive_instance};

/// How long the instance of a broken connection is awaited. A client that is alive resumes much
/// sooner.
const BROKEN_HOLD: Duration = Duration::from_secs(1);
/// How often a pending successor probes the node of its predecessor.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// Owns every instance of this node, and decides all changes to their rows.
#[derive(Default)]
pub(super) struct Lifecycle {
    entries: BTreeMap<ConnectionId, Entry>,
    /// The entries that [`Self::tick`] can advance.
    watched: BTreeSet<ConnectionId>,
    deadline: Option<Instant>,
    actions: Vec<Action>,
    damper: KickDamper,
    queries: silence::Queries,
    /// Kicks that were delayed because two connections compete for a name (contract S8).
    pub(super) damped_kicks: u64,
    /// Components whose name another node has taken (contract S8).
    pub(super) names_lost: u64,
}

/// What the machine reads with each event.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub(super) table: NodeView<'a>,
    /// The router's index of the instances. Only the machine adds and removes them.
    pub(super) locals: &'a LocalComponents,
    pub(super) now: Instant,
}

/// What the caller must do, in order.
#[derive(Debug)]
pub(super) enum Action {
    /// Propose a row, and report to [`Lifecycle::registered`].
    Register(
        ConnectionId,
        NewRegistration,
        Placement,
        Option<InstanceRequest>,
    ),
    /// Remove a row, or leave it awaited.
    Unregister(Name, RegistrationId, Option<Hold>),
    MarkDraining(Name, RegistrationId),
    CancelSuccession(Name, RegistrationId),
    /// Bring the table up to date, and report to [`Lifecycle::confirmed`].
    Confirm(ConnectionId),
    /// Remove an absent instance, and report to [`Lifecycle::confirmed`].
    Dismiss(ConnectionId, Name, ConnectionKey),
    /// Probe the nodes of these rows, and report to [`Lifecycle::probed`].
    Probe(ConnectionId, Vec<Registration>),
    /// Call [`Lifecycle::found_replacement`] if one of these nodes has a responsive instance within
    /// [`QUERY_TIMEOUT`].
    FindReplacement(Name, BTreeMap<NodeId, DomainKey>),
    /// Respond to the handshake.
    Admit(ConnectionId, Result<Admission, RegisterError>),
    /// The table shows the end of the connection, or will not in time. Its client may reconnect.
    Departed(ConnectionId),
    /// Tell the remaining instances which requests this one has left open (contract B2).
    ReportOpenRequests(Arc<LocalInstance>),
    /// Bounce the requests that a drained instance has not responded to (contract B5).
    FailRequests(Arc<LocalInstance>),
}

struct Entry {
    name: Name,
    phase: Phase,
    /// Present if the client runs a command under `standby`.
    lease: Option<Box<Lease>>,
}

enum Phase {
    Joining(Box<Attempt>),
    Connected {
        instance: Arc<LocalInstance>,
        is_draining: bool,
        /// Present while it is a pending successor (contract C2).
        predecessor: Option<Predecessor>,
    },
    Ended {
        instance: Arc<LocalInstance>,
        /// Its row stays as a draining one until the lease ends: it takes no traffic and cannot
        /// resume, and a node of 0.2.0 grants no lease to the next instance.
        keeps_row: bool,
        /// The listener waits for the table until then.
        depart_by: Option<Instant>,
    },
}

/// The probes of a predecessor's node.
#[derive(Default)]
struct Predecessor {
    /// `None` while a probe is under way.
    probe_at: Option<Instant>,
    was_alive: bool,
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

/// What an entry waits for.
enum Wait {
    /// An event that names it.
    Event,
    /// Also a change of the table, or this time.
    Table(Option<Instant>),
    /// Nothing: it can be forgotten.
    Done,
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
        match self.entries.get_mut(&connection).map(|it| &mut it.phase) {
            Some(Phase::Ended { depart_by, .. }) => *depart_by = Some(cx.now + DEPARTURE_TIMEOUT),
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
        let Some(mut entry) = self.entries.remove(&connection) else {
            return;
        };
        if let Some(lease) = &mut entry.lease {
            lease.registered(id, cx, &mut self.actions);
        }
        if let Phase::Joining(attempt) = &mut entry.phase {
            self.settle(attempt, id, result, cx);
        }
        self.entries.insert(connection, entry);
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
            Some(Phase::Connected {
                instance,
                predecessor: watch @ Some(_),
                ..
            }) => {
                let is_alive = matches!(nodes, [(_, NodeHealth::Alive)]);
                // Between two probes, the node has had time to notice if the old connection is
                // closed.
                if watch.take().is_some_and(|it| it.was_alive) && is_alive {
                    let (name, id) = (instance.name.clone(), instance.registration);
                    self.actions.push(Action::CancelSuccession(name, id));
                } else {
                    *watch = Some(Predecessor {
                        probe_at: Some(cx.now + PROBE_INTERVAL),
                        was_alive: is_alive,
                    });
                }
            }
            _ => {}
        }
        self.advance(connection, cx);
    }

    /// A row of any node has been taken over, or the table has refused to take it back.
    pub(super) fn lost(&mut self, loss: &Loss, cx: Context<'_>) {
        let (id, is_own) = (loss.registration, loss.node == cx.table.node);
        if !loss.name.domain.is_domain() {
            let mut watched = self.watched.iter().copied().filter(|_| is_own);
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
        if let Some(Phase::Connected {
            instance,
            is_draining,
            ..
        }) = self.phase(connection)
        {
            *is_draining = true;
            instance.state.lock().drain(cx.now + limit);
            cx.locals.set_draining(instance, true);
            let action = Action::MarkDraining(instance.name.clone(), instance.registration);
            self.actions.push(action);
        }
        self.advance(connection, cx);
    }

    /// Call it when the table or the quorum has changed, and at [`Self::deadline`].
    pub(super) fn tick(&mut self, cx: Context<'_>) {
        self.deadline = None;
        for connection in self.watched.clone() {
            self.advance(connection, cx);
        }
    }

    pub(super) const fn deadline(&self) -> Option<Instant> {
        self.deadline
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
        let wait = match entry.phase {
            Phase::Joining(_) => self.join(&mut entry, cx),
            Phase::Connected { .. } => self.serve(&mut entry, cx),
            Phase::Ended { .. } => self.depart(&mut entry, cx),
        };
        if let Wait::Table(deadline) = wait {
            self.watched.insert(connection);
            self.deadline = earliest(self.deadline, deadline);
        }
        if !matches!(wait, Wait::Done) {
            self.entries.insert(connection, entry);
        }
    }

    fn serve(&mut self, entry: &mut Entry, cx: Context<'_>) -> Wait {
        let Phase::Connected {
            instance,
            is_draining,
            predecessor,
        } = &mut entry.phase
        else {
            return Wait::Event;
        };
        if entry.lease.is_none() && !*is_draining && predecessor.is_none() {
            return Wait::Event;
        }
        let (name, id) = (&entry.name, instance.registration);
        let row = cx.table.own_row(name, id);
        let lease = entry.lease.as_mut();
        let mut wake = lease.and_then(|it| it.follow_role(name, id, cx, &mut self.actions));

        let heir_to = row.as_ref().and_then(|it| it.record?.heir_to);
        predecessor.take_if(|_| heir_to.is_none());
        if let Some(Predecessor { probe_at, .. }) = predecessor {
            if probe_at.take_if(|at| *at <= cx.now).is_some() {
                let rows = cx.table.rows(name).into_iter();
                let rows = rows.filter(|it| Some(it.key()) == heir_to);
                let rows = rows.map(|it| it.registration).collect();
                self.actions.push(Action::Probe(instance.connection, rows));
            }
            wake = earliest(wake, *probe_at);
        }

        if *is_draining && instance.outbox.close_reason().is_none() {
            let is_listed = row.is_some_and(|it| it.registration.placement.is_draining);
            let has_backlog = instance.outbox.backlog().stanzas > 0;
            let step = (instance.state.lock()).poll_drain(is_listed, has_backlog, cx.now);
            match step {
                DrainStep::Wait(until) => return Wait::Table(earliest(wake, Some(until))),
                DrainStep::Close => {}
                DrainStep::TimedOut => tracing::warn!(
                    event = "instance_drain_timeout",
                    domain = %name.domain,
                    "Instance drain timed out: responses that arrive later are dropped"
                ),
            }
            instance.outbox.close(CloseReason::Disconnected);
        }
        Wait::Table(wake)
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
            Phase::Connected {
                instance,
                is_draining,
                ..
            } => (Arc::clone(instance), *is_draining),
            Phase::Ended { .. } => return self.advance(connection, cx),
        };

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
        if !matches!(ending, Ending::Closed(_)) {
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
        entry.phase = Phase::Ended {
            instance,
            keeps_row,
            depart_by: None,
        };
        if !matches!(ending, Ending::Closed(_)) {
            self.advance(connection, cx);
        }
    }

    fn depart(&mut self, entry: &mut Entry, cx: Context<'_>) -> Wait {
        let Phase::Ended {
            instance,
            keeps_row,
            depart_by,
        } = &mut entry.phase
        else {
            return Wait::Event;
        };
        let (name, id) = (&entry.name, instance.registration);
        let lease = entry.lease.as_ref().and_then(|it| it.runs_until(cx.now));
        let kept_until = lease.filter(|_| *keeps_row);
        if kept_until.is_none() && std::mem::take(keeps_row) {
            self.actions
                .push(Action::Unregister(name.clone(), id, None));
        }
        // A client that reconnected any sooner would find its old connection listed.
        let is_listed = || {
            let row = cx.table.own_row(name, id);
            row.is_some_and(|it| it.record.is_some() && !it.registration.placement.is_draining)
        };
        let is_due = |at: &mut Instant| *at <= cx.now || !cx.table.has_quorum || !is_listed();
        if depart_by.take_if(is_due).is_some() {
            self.actions.push(Action::Departed(instance.connection));
        }
        earliest(kept_until, *depart_by).map_or(Wait::Done, |at| Wait::Table(Some(at)))
    }
}

fn earliest(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    one.into_iter().chain(other).min()
}

/// Rounds up, so that a hold never ends before the lease that it covers.
pub(crate) fn millis(hold: Duration) -> u32 {
    u32::try_from(hold.as_micros().div_ceil(1000)).unwrap_or(u32::MAX)
}
