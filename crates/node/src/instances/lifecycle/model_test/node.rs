//! The process of one node: its driver and its listener.

use std::time::Duration;

use switchyard_listener::{CloseReason, Suspension};
use switchyard_registry::{DomainKey, LogEntry, Name, Placement, Presence, RegistryTable};

use super::driver::Driver;
use super::env::{Env, State, Time};
use super::member::{Member, Purpose};
use super::plan::Listener;
use super::raft::Raft;
use super::stream::Stream;
use crate::instances::lifecycle::restart;
use crate::timers::ANNOUNCEMENT_TIMEOUT;

pub(super) const DOMAIN: &str = "bot.example";

pub(super) fn name() -> Name {
    Name::of_domain(DomainKey::prepared(DOMAIN))
}

pub(super) struct Node {
    pub(super) driver: Driver,
    pub(super) streams: Vec<Stream>,
    pub(super) port: Port,
    /// It starts again as soon as it has stopped.
    pub(super) restarts: bool,
    /// It has announced its stop, and waits for the leases until then.
    stop_by: Option<Time>,
    is_leaving: bool,
}

/// What the streams of a node read.
pub(super) struct Port {
    pub(super) listener: Listener,
    pub(super) is_uplink_down: bool,
    pub(super) is_stopping: bool,
}

impl Node {
    pub(super) fn new(
        node: usize,
        disk: (RegistryTable, usize, u64),
        (listener, is_uplink_down): (Listener, bool),
        env: &mut Env,
    ) -> Self {
        (env.machines[node].state, env.machines[node].wake) = (State::Up, env.now);
        Self {
            driver: Driver::new(Member::new(node, disk, listener.accepts_locally, env)),
            streams: Vec::new(),
            port: Port {
                listener,
                is_uplink_down,
                is_stopping: false,
            },
            restarts: false,
            stop_by: None,
            is_leaving: false,
        }
    }

    pub(super) fn restart(&mut self, env: &mut Env) {
        let member = &mut self.driver.member;
        let table = std::mem::take(&mut member.replica.table);
        let settings = (self.port.listener, self.port.is_uplink_down);
        let (node, disk) = (member.node, (table, member.applied, member.boot));
        *self = Self::new(node, disk, settings, env);
    }

    /// SIGTERM.
    pub(super) fn stop(&mut self, env: &mut Env) {
        if let Some(new) = self
            .driver
            .update(env, |_, cx| restart::announcement(cx, true))
        {
            drop((self.driver.member.replica).request(new, Placement::default(), None));
        }
        self.stop_by = Some(env.now + ANNOUNCEMENT_TIMEOUT.as_micros() as Time);
        env.wake(self.driver.member.node, env.now);
    }

    pub(super) fn exit(&mut self, raft: &mut Raft, env: &mut Env) {
        let node = self.driver.member.node;
        note!(env, node, "has exited");
        let machine = &mut env.machines[node];
        (machine.state, machine.is_listening) = (State::Down, false);
        let accepted = self.streams.drain(..).map(|it| it.socket);
        for socket in accepted.chain(std::mem::take(&mut machine.backlog)) {
            env.close(node, socket);
        }
        raft.forget(node);
    }

    pub(super) fn step(&mut self, raft: &mut Raft, env: &mut Env) -> Result<(), String> {
        let node = self.driver.member.node;
        if self.driver.step(raft, env) {
            self.exit(raft, env);
            if self.restarts {
                self.restart(env);
            }
            return Ok(());
        }
        self.port.is_stopping |= (self.stop_by).is_some_and(|at| {
            env.is_due(node, at) || restart::is_prepared(self.driver.member.view())
        });
        let machine = &mut env.machines[node];
        machine.is_listening |= self.driver.member.incarnation.is_some();
        machine.is_listening &= !self.port.is_stopping;
        for socket in std::mem::take(&mut machine.backlog) {
            self.streams.push(Stream::new(socket, env));
        }
        for stream in &mut self.streams {
            stream.step(&self.port, &mut self.driver, env)?;
        }
        self.streams.retain(|it| !it.is_closed());
        if self.port.is_stopping && self.streams.is_empty() && !self.is_leaving {
            self.is_leaving = true;
            raft.transfer(Some(node), env);
            self.driver.member.leave(env);
        }
        Ok(())
    }

    /// The process continues after a freeze of `length`.
    pub(super) fn thaw(&mut self, length: Time, env: &Env) {
        self.driver.member.awake_since = env.now;
        self.streams.iter_mut().for_each(|it| it.thaw(length));
    }

    /// A reload ends the streams, and leaves their instances awaited unless `is_revoked`.
    pub(super) fn reload(&mut self, is_revoked: bool, env: &mut Env) {
        let why = (!is_revoked).then_some(Suspension::Reset);
        for stream in &mut self.streams {
            stream.end(CloseReason::Reset, why, &mut self.driver, env);
        }
    }

    /// Closes the outboxes of all instances.
    pub(super) fn close_all(&self, reason: CloseReason) {
        for instance in self.driver.locals.all_at(DOMAIN) {
            instance.outbox.close(reason);
        }
    }

    /// An operator dismisses the absent instances that this node knows, or only the awaited one
    /// that has `token`.
    pub(super) fn dismiss(&mut self, token: Option<[u8; 32]>, env: &mut Env) {
        let member = &mut self.driver.member;
        let keys = match token {
            None => member.replica.absent_instances(&name()),
            Some(token) => {
                let row = member.view().find_token(&name(), &token);
                let awaited = row.filter(|it| it.presence == Presence::Awaited);
                awaited.iter().map(|it| it.key()).collect()
            }
        };
        if !keys.is_empty() {
            let entry = LogEntry::dismissal(&name(), &keys);
            member.call(Purpose::Operator, Some(entry), env);
        }
    }

    /// An operator drains the instances that `copy` has on this node.
    pub(super) fn drain(&mut self, copy: usize, env: &mut Env) {
        for stream in &self.streams {
            if env.ends(stream.socket)[0] == copy && self.driver.member.has_quorum {
                let limit = Duration::from_secs(30);
                (self.driver).update(env, |it, cx| it.drain(stream.id(), limit, cx));
            }
        }
    }
}
