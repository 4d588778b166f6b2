//! Tells a connector when it may run its command, so that two copies never run at once under
//! `standby` (contract C7).
//!
//! A lease is a row of its own in the table, under a name that only one row can have. The token of
//! the instance takes it to the next connection. Nothing that removes an instance removes this row:
//! it goes when the connector releases it, or when the leader has timed its hold.

use std::time::Duration;

use switchyard_listener::{Balance, ConflictBehaviour, ConnectionId};
use switchyard_registry::{
    Claim, DomainKey, Hold, InstanceRequest, InstanceRow, Name, Placement, Presence, RecordKey,
    RecordRow, RegistrationId, Succession,
};
use tokio::time::Instant;

use super::action::{Action, Context, millis};
use super::application::{Application, Intent};
use super::restart;
use crate::timers::{
    COMMAND_LEASE, EXTENSION_PERIOD, KICK_DELAY, LEASE_EXTENSION, MIN_COMMAND_HOLD,
};

const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The lease of one connection.
pub(super) struct Lease {
    connection: ConnectionId,
    /// The name of its row.
    name: Name,
    record: InstanceRequest,
    /// The usual hold of its row.
    hold: Duration,
    /// The hold that it has requested. It is longer around a restart, and after a longer one.
    row_hold: Duration,
    /// Until when a lease may rely on a longer hold. `None` while a node stops.
    shorten_at: Option<Instant>,
    /// The row that it has requested. It has the lease once the table lists that.
    row: Option<RegistrationId>,
    not_before: Instant,
    /// The end of the longest lease on which the connector may rely.
    until: Option<Instant>,
}

impl Lease {
    /// `None` unless the client runs a command under `standby`, or may have started one under it
    /// before the listener's policy changed.
    pub(super) fn of(application: &Application, cx: Context<'_>) -> Option<Box<Self>> {
        let (request, name) = (&application.request, application.name());
        let (token, kicks) = match application.intent {
            _ if !application.runs_command => return None,
            Intent::New(_) if application.balance() != Balance::Standby => return None,
            Intent::New(token) => (
                token?,
                request.conflict == ConflictBehaviour::KickOld
                    && cx.table.iter_rows(&name).next().is_some(),
            ),
            Intent::Resume(token) => (token, false),
            Intent::Release(_) => return None,
        };
        let hold = request.hold.max(MIN_COMMAND_HOLD);
        Some(Box::new(Self {
            connection: request.connection,
            name: row_name(&name, cx),
            record: InstanceRequest::new(application.source, Some(token), Succession::Any),
            hold,
            row_hold: hold,
            shorten_at: Some(cx.now),
            row: None,
            not_before: cx.now + KICK_DELAY * u32::from(kicks),
            until: None,
        }))
    }

    pub(super) fn has_row(&self, id: RegistrationId) -> bool {
        self.row == Some(id)
    }

    pub(super) fn runs_until(&self, now: Instant) -> Option<Instant> {
        self.until.filter(|until| now < *until)
    }

    /// Assumes the longest lease that an earlier connection can have had. Its node is not asked.
    pub(super) fn inherit(&mut self, now: Instant) {
        self.rely_until(now + self.row_hold);
    }

    /// The connector may rely on the present hold of the row until then.
    fn rely_until(&mut self, until: Instant) {
        self.until = self.until.max(Some(until));
        self.shorten_at = self.shorten_at.map(|at| at.max(until));
    }

    /// Holds the lease row while the instance `id` may run its command. Returns when to call again.
    pub(super) fn follow_role(
        &mut self,
        name: &Name,
        id: RegistrationId,
        cx: Context<'_>,
        actions: &mut Vec<Action>,
    ) -> Option<Instant> {
        if !cx.table.may_run(name, id) {
            self.end(false, cx.now, actions);
        } else if cx.now < self.not_before {
            return Some(self.not_before);
        } else if self.row.is_none()
            && (self.own_row(cx).is_some() || cx.table.rows(&self.name).is_empty())
        {
            self.request_row(cx, actions);
        }
        self.follow_restarts(cx, actions)
    }

    /// Extends the hold of its row while a node stops, and shortens it when nothing relies on that.
    fn follow_restarts(&mut self, cx: Context<'_>, actions: &mut Vec<Action>) -> Option<Instant> {
        let at = self.shorten_at.unwrap_or_else(|| {
            let soonest = cx.now + EXTENSION_PERIOD;
            self.until.map_or(soonest, |it| it.max(soonest))
        });
        self.shorten_at = restart::stopping_nodes(cx.table).is_empty().then_some(at);
        // One change at a time, so that no lease relies on a hold that is about to be replaced.
        let id = self.row.filter(|_| self.is_listed(cx))?;
        let wanted = match self.shorten_at {
            None => self.row_hold.max(self.hold + LEASE_EXTENSION),
            Some(at) if cx.now < at => self.row_hold,
            Some(_) => self.hold,
        };
        if std::mem::replace(&mut self.row_hold, wanted) != wanted {
            actions.push(Action::SetHold(self.name.clone(), id, wanted));
        }
        self.shorten_at.filter(|_| wanted > self.hold)
    }

    /// Records the next lease, if there can be one, and returns its length. `hold` is that of the
    /// instance.
    pub(super) fn grant(
        &mut self,
        hold: Duration,
        is_moving: bool,
        cx: Context<'_>,
    ) -> Option<Duration> {
        let row = cx.table.own_row(&self.name, self.row?)?;
        // A change of its hold may be on its way.
        let row_hold = Duration::from_millis(row.registration.hold_ms.into()).min(self.row_hold);
        // The client may find no other node.
        let until = if row_hold > self.hold && (is_moving || !cx.table.has_quorum) {
            let until = cx.table.keeps_rows_until(row_hold)?;
            self.rely_until(until);
            until
        } else {
            let wanted = if is_moving { hold } else { COMMAND_LEASE };
            cx.table.keeps_rows_until(hold)?.min(cx.now + wanted)
        };
        (cx.now < until).then(|| {
            self.until = self.until.max(Some(until));
            until - cx.now
        })
    }

    pub(super) const fn was_granted(&self) -> bool {
        self.until.is_some()
    }

    /// Renews the running lease of a client whose resumption is refused, because that has not seen
    /// its command exit. True until the table has decided.
    pub(super) fn extend(&mut self, cx: Context<'_>, actions: &mut Vec<Action>) -> bool {
        if self.until.is_none() && self.own_row(cx).is_some() {
            self.request_row(cx, actions);
        }
        self.row
            .is_some_and(|id| cx.table.own_row(&self.name, id).is_none())
    }

    /// The table has decided on the row `id`, or has lost it.
    pub(super) fn registered(
        &mut self,
        id: RegistrationId,
        cx: Context<'_>,
        actions: &mut Vec<Action>,
    ) {
        // A row that was accepted without a quorum would have no hold.
        if self.has_row(id) && cx.table.own_row(&self.name, id).is_none() {
            self.end(false, cx.now, actions);
            self.not_before = cx.now + RETRY_DELAY;
        }
    }

    /// Gives up the row. Returns the rest of the lease, for which the table still awaits that.
    pub(super) fn end(
        &mut self,
        is_released: bool,
        now: Instant,
        actions: &mut Vec<Action>,
    ) -> Duration {
        self.until.take_if(|_| is_released);
        let rest = self.runs_until(now).map(|until| until - now);
        if let Some(id) = self.row.take() {
            let hold = rest.map(|rest| Hold::new(millis(rest), true));
            actions.push(Action::Unregister(self.name.clone(), id, hold));
        }
        rest.unwrap_or_default()
    }

    /// Whether the table has its row, with the hold that it has requested.
    fn is_listed(&self, cx: Context<'_>) -> bool {
        let row = self.row.and_then(|id| cx.table.own_row(&self.name, id));
        row.is_some_and(|it| it.registration.hold_ms == millis(self.row_hold))
    }

    /// The row of a running lease of this instance, on any node.
    fn own_row(&self, cx: Context<'_>) -> Option<InstanceRow> {
        let row = cx.table.find_token(&self.name, &self.record.token?);
        row.filter(|it| it.presence != Presence::Expired)
    }

    fn request_row(&mut self, cx: Context<'_>, actions: &mut Vec<Action>) {
        let mut record = self.record;
        if !restart::stopping_nodes(cx.table).is_empty() {
            self.row_hold = self.row_hold.max(self.hold + LEASE_EXTENSION);
        }
        if let Some(previous) = self.own_row(cx) {
            // An earlier connection may have had a longer hold.
            let hold = Duration::from_millis(previous.registration.hold_ms.into());
            self.row_hold = self.row_hold.max(hold);
            self.inherit(cx.now);
            record.succession = Succession::Resumes(previous.key());
        }
        let new = RecordRow::lease(self.name.clone(), millis(self.row_hold))
            .registration(cx.locals.next_registration(), Claim::Exclusive);
        // Otherwise it would replace an older row of this node.
        let placement = Placement {
            shares_node: true,
            ..Placement::default()
        };
        self.row = Some(new.id);
        actions.push(Action::Register(
            self.connection,
            new,
            placement,
            Some(record),
        ));
    }
}

/// The name of the lease row of `name`. It is no domain, so nothing is routed to it.
pub(super) fn row_name(name: &Name, cx: Context<'_>) -> Name {
    let domains = cx.locals.domains_of(name);
    lease_name(domains.iter().min().unwrap_or(&name.domain))
}

/// The name of the lease row of the command for `domain`.
pub(crate) fn lease_name(domain: &DomainKey) -> Name {
    RecordKey::Lease(domain.as_str()).name()
}
