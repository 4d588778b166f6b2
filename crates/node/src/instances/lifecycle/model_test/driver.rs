//! Runs the real [`Lifecycle`] on a simulated member, as `instances/driver/` does on a registry.

use std::collections::BTreeMap;
use std::sync::Arc;

use switchyard_listener::{Admission, ConnectionId, RegisterError};
use switchyard_registry::{ConnectionKey, LogEntry, RegistrationId};

use super::env::{Env, Time};
use super::member::{Member, MemberEvent, PROPOSE_TIMEOUT, Purpose, Request};
use super::raft::Raft;
use crate::instances::LocalComponents;
use crate::instances::lifecycle::{Action, Context, Lifecycle, NodeHealth, millis};

type ProbeResult = Vec<(ConnectionKey, NodeHealth)>;

pub(super) struct Driver {
    pub(super) member: Member,
    pub(super) lifecycle: Lifecycle,
    pub(super) locals: LocalComponents,
    /// For the listener: the outcome of a handshake, or `None` for [`Action::Departed`].
    pub(super) responses: BTreeMap<ConnectionId, Option<Result<Admission, RegisterError>>>,
    /// The actions that concern other nodes.
    pub(super) queries: Vec<Action>,
    /// The results of probes, and when they arrive.
    pub(super) probes: Vec<(Time, ConnectionId, ProbeResult)>,
}

impl Driver {
    pub(super) fn new(member: Member) -> Self {
        let first = RegistrationId(member.boot * 1000);
        Self {
            member,
            lifecycle: Lifecycle::default(),
            locals: LocalComponents::new(Arc::new([]), first),
            responses: BTreeMap::new(),
            queries: Vec::new(),
            probes: Vec::new(),
        }
    }

    /// True once the node has left the cluster.
    pub(super) fn step(&mut self, raft: &mut Raft, env: &mut Env) -> bool {
        let (node, before) = (self.member.node, self.standing());
        for event in self.member.step(raft, env) {
            match event {
                MemberEvent::Lost(loss) => self.update(env, |it, cx| it.lost(&loss, cx)),
                MemberEvent::Registered(connection, id, result) => {
                    self.update(env, |it, cx| it.registered(connection, id, result, cx));
                }
                MemberEvent::Confirmed(connection, has_quorum) => {
                    self.update(env, |it, cx| it.confirmed(connection, has_quorum, cx));
                }
                MemberEvent::Left => return true,
            }
        }
        while let Some(due) = self.probes.iter().position(|it| env.is_due(node, it.0)) {
            let (_, connection, nodes) = self.probes.remove(due);
            self.update(env, |it, cx| it.probed(connection, &nodes, cx));
        }
        let deadline = self.lifecycle.deadline().map(|it| env.time_of(node, it));
        if deadline.is_some_and(|it| env.is_due(node, it)) || before != self.standing() {
            self.update(env, Lifecycle::tick);
        }
        false
    }

    /// Changes with the table and the quorum.
    pub(super) const fn standing(&self) -> (usize, bool) {
        (self.member.applied, self.member.has_quorum)
    }

    pub(super) fn update<T>(
        &mut self,
        env: &mut Env,
        event: impl FnOnce(&mut Lifecycle, Context<'_>) -> T,
    ) -> T {
        let node = self.member.node;
        let (table, locals, now) = (self.member.view(), &self.locals, env.clock(node));
        let result = event(&mut self.lifecycle, Context { table, locals, now });
        if let Some(deadline) = self.lifecycle.deadline() {
            env.wake(node, env.time_of(node, deadline));
        }
        for action in self.lifecycle.take_actions() {
            self.start(action, env);
            env.wake(node, env.now);
        }
        result
    }

    fn start(&mut self, action: Action, env: &mut Env) {
        let member = &mut self.member;
        match action {
            Action::Register(connection, new, placement, record) => {
                note!(
                    env,
                    member.node,
                    "#{} wants {} {}",
                    connection.0,
                    new.name,
                    new.id
                );
                member.requests.push(Request {
                    connection,
                    row: (new.name.clone(), new.id),
                    outcome: member.replica.request(new, placement, record),
                    deadline: env.now + PROPOSE_TIMEOUT,
                });
            }
            Action::Unregister(name, id, hold) => member.replica.release(&name, id, hold),
            Action::SetAside(name, id, is_aside) => member.replica.set_aside(&name, id, is_aside),
            Action::MarkDraining(name, id) => member.replica.drain(&name, id),
            Action::SetHold(name, id, hold) => member.replica.set_hold(&name, id, millis(hold)),
            Action::CancelSuccession(name, id) => member.replica.cancel_succession(&name, id),
            Action::Confirm(connection) => member.call(Purpose::Confirm(connection), None, env),
            Action::Dismiss(connection, name, key) => {
                let entry = LogEntry::dismissal(&name, &[key]);
                member.call(Purpose::Confirm(connection), Some(entry), env);
            }
            Action::Probe(..) | Action::FindReplacement(..) => self.queries.push(action),
            Action::Admit(connection, outcome) => {
                self.responses.insert(connection, Some(outcome));
            }
            Action::Departed(connection) => drop(self.responses.insert(connection, None)),
            // The model has no traffic.
            Action::ReportOpenRequests(_) | Action::FailRequests(_) => {}
        }
    }
}
