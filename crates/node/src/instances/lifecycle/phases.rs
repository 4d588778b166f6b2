//! What an instance does while it is connected, and after its connection has ended.

use std::sync::Arc;

use switchyard_listener::{CloseReason, Permit};
use switchyard_registry::{Policy, Presence};
use tokio::time::Instant;

use super::action::{Action, Context, Wait, earliest};
use super::lease::Lease;
use crate::instances::instance::DrainStep;
use crate::instances::local_instance::LocalInstance;
use crate::timers::{NODE_PROBE_INTERVAL, START_GRACE_PERIOD};

pub(super) struct Connected {
    pub(super) instance: Arc<LocalInstance>,
    pub(super) is_draining: bool,
    /// Since when its command has run without a connection. `None` under `standby`.
    pub(super) starting_since: Option<Instant>,
    /// The other instances take its traffic until that command connects (contract C7).
    is_aside: bool,
    /// When to probe its predecessor's node, if it is a pending successor (contract C2). `None`
    /// during a probe.
    probe_at: Option<Instant>,
    was_predecessor_alive: bool,
}

pub(super) struct Ended {
    pub(super) instance: Arc<LocalInstance>,
    /// Its row stays as a draining one until the lease ends: it takes no traffic and cannot resume.
    pub(super) keeps_row: bool,
    /// The listener waits for the table until then.
    pub(super) depart_by: Option<Instant>,
}

impl Connected {
    pub(super) const fn new(instance: Arc<LocalInstance>, now: Instant) -> Self {
        Self {
            instance,
            is_draining: false,
            starting_since: None,
            is_aside: false,
            probe_at: Some(now),
            was_predecessor_alive: false,
        }
    }

    pub(super) fn probed(&mut self, is_alive: bool, now: Instant, actions: &mut Vec<Action>) {
        // Between two probes, the node has had time to notice if the old connection is closed.
        if std::mem::replace(&mut self.was_predecessor_alive, is_alive) && is_alive {
            let (name, id) = (self.instance.name.clone(), self.instance.registration);
            actions.push(Action::CancelSuccession(name, id));
        } else {
            self.probe_at = Some(now + NODE_PROBE_INTERVAL);
        }
    }

    /// `None`: its client must not start its command.
    pub(super) fn permit(
        &self,
        lease: Option<&mut Lease>,
        is_moving: bool,
        cx: Context<'_>,
    ) -> Option<Permit> {
        let instance = &self.instance;
        if !cx.table.may_run(&instance.name, instance.registration) {
            return None;
        }
        if instance.placement.policy != Policy::Standby {
            return Some(Permit::Unlimited);
        }
        // A draining instance does not start its command.
        let lease = lease.filter(|it| it.was_granted() || !self.is_draining);
        let lease = lease.filter(|_| !instance.outbox.is_silent())?;
        lease.grant(instance.hold, is_moving, cx).map(Permit::Lease)
    }

    pub(super) fn advance(
        &mut self,
        lease: Option<&mut Lease>,
        cx: Context<'_>,
        actions: &mut Vec<Action>,
    ) -> Wait {
        let grace_end = self.follow_start(cx, actions);
        let (instance, has_lease) = (&self.instance, lease.is_some());
        let (name, id) = (&instance.name, instance.registration);
        let wake = lease.and_then(|it| it.follow_role(name, id, cx, actions));

        let row = cx.table.own_row(name, id);
        let heir_to = row.as_ref().and_then(|it| it.record?.heir_to);
        let is_due = |at: &mut Instant| *at <= cx.now;
        if self.probe_at.take_if(is_due).is_some() && heir_to.is_some() {
            let rows = cx.table.rows(name).into_iter();
            let rows = rows.filter(|it| Some(it.key()) == heir_to);
            let rows = rows.map(|it| it.registration).collect();
            actions.push(Action::Probe(instance.connection, rows));
        }
        let wake = earliest(earliest(wake, self.probe_at), grace_end);

        if self.is_draining && instance.outbox.close_reason().is_none() {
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
        match wake {
            Some(_) => Wait::Table(wake),
            None if has_lease || self.starting_since.is_some() => Wait::Rows,
            None => Wait::Event,
        }
    }

    /// Sets the instance aside while its command is late. That may hang or only be slow, so it keeps
    /// running. Returns when it will be late.
    fn follow_start(&mut self, cx: Context<'_>, actions: &mut Vec<Action>) -> Option<Instant> {
        let (name, id) = (&self.instance.name, self.instance.registration);
        let has_other_instance = || {
            cx.table.iter_rows(name).any(|row| {
                row.key() != (cx.table.node, id)
                    && row.presence == Presence::Connected
                    && !row.registration.placement.is_draining
            })
        };
        let late_at = self.starting_since.map(|since| since + START_GRACE_PERIOD);
        let is_aside =
            late_at.is_some_and(|at| at <= cx.now) && (self.is_aside || has_other_instance());
        if !self.is_draining && std::mem::replace(&mut self.is_aside, is_aside) != is_aside {
            actions.push(Action::SetAside(name.clone(), id, is_aside));
        }
        late_at.filter(|at| cx.now < *at)
    }
}

impl Ended {
    pub(super) fn advance(
        &mut self,
        lease: Option<&Lease>,
        cx: Context<'_>,
        actions: &mut Vec<Action>,
    ) -> Wait {
        let (name, id) = (&self.instance.name, self.instance.registration);
        let kept_until = lease.and_then(|it| it.runs_until(cx.now).filter(|_| self.keeps_row));
        if kept_until.is_none() && std::mem::take(&mut self.keeps_row) {
            actions.push(Action::Unregister(name.clone(), id, None));
        }
        // A client that reconnected any sooner would find its old connection listed.
        let row = cx.table.own_row(name, id).filter(|it| it.record.is_some());
        let is_listed =
            row.is_some_and(|it| !(self.keeps_row && it.registration.placement.is_draining));
        let is_due = |at: &mut Instant| *at <= cx.now || !cx.table.has_quorum || !is_listed;
        if self.depart_by.take_if(is_due).is_some() {
            actions.push(Action::Departed(self.instance.connection));
        }
        earliest(kept_until, self.depart_by).map_or(Wait::Done, |at| Wait::Table(Some(at)))
    }
}
