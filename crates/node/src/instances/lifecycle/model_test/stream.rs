//! A node's end of one connection. It stands in for the listener's tasks, and ends a stream as
//! `connection/ending.rs` does. The outbox, the ping policy and the heartbeats are real.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::{
    Admission, Balance, CloseReason, Component, ConnectionId, Domain, Outbox, OutboxLimits, Permit,
    PingStanding, RegisterError, RegisterRequest, SteppedStream, StreamCondition, Suspension,
};

use super::driver::Driver;
use super::env::{Env, MS, NEVER, Packet, SECOND, SocketId, Time};
use super::node::{DOMAIN, Port, name};
use crate::instances::lifecycle::{Application, Intent};

const HEARTBEAT: Time = 450 * MS;
const STATE_TIMEOUT: Time = 5 * SECOND;
const WRITE_TIMEOUT: Time = 30 * SECOND;
const PAUSE_TIMEOUT: Time = 2 * SECOND;
const HUNG: &str = "<stream:error><connection-timeout \
    xmlns='urn:ietf:params:xml:ns:xmpp-streams'/></stream:error></stream:stream>";

/// In the model, a token is its own digest.
pub(super) fn token_text(digest: [u8; 32]) -> String {
    digest.iter().map(|it| format!("{it:02x}")).collect()
}

pub(super) fn digest(token: &str) -> [u8; 32] {
    std::array::from_fn(|at| u8::from_str_radix(&token[2 * at..][..2], 16).unwrap())
}

pub(super) struct Stream {
    pub(super) socket: SocketId,
    /// The last heartbeat has let the client run its command.
    pub(super) is_permitted: bool,
    node: usize,
    phase: Phase,
    /// The end of the handshake or of the wait for `<paused/>`.
    deadline: Time,
    outbox: Arc<Outbox>,
    intent: Intent,
    runs_command: bool,
    is_resumable: bool,
    balance: Balance,
    /// Present once the handshake is accepted.
    writer: Option<SteppedStream>,
    received: u32,
    heartbeat_at: Time,
    silent_since: Option<Time>,
    /// Until its first permit: the state of the table at the last request for one.
    awaits_permit: Option<usize>,
    is_moving: bool,
}

enum Phase {
    Accepted,
    Joining,
    Open,
    /// It waits until the instance has departed, and then sends this.
    Closing(Option<Packet>),
    Closed,
}

impl Stream {
    pub(super) fn new(socket: SocketId, env: &Env) -> Self {
        Self {
            socket,
            balance: Balance::Local,
            is_permitted: false,
            node: env.ends(socket)[1],
            phase: Phase::Accepted,
            deadline: env.now + STATE_TIMEOUT,
            outbox: Arc::new(Outbox::new(OutboxLimits::default())),
            intent: Intent::New(None),
            runs_command: false,
            is_resumable: false,
            writer: None,
            received: 0,
            heartbeat_at: NEVER,
            silent_since: None,
            awaits_permit: None,
            is_moving: false,
        }
    }

    pub(super) const fn id(&self) -> ConnectionId {
        ConnectionId(self.socket as u64)
    }

    pub(super) const fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open)
    }

    pub(super) const fn is_closed(&self) -> bool {
        matches!(self.phase, Phase::Closed)
    }

    pub(super) fn step(
        &mut self,
        port: &Port,
        driver: &mut Driver,
        env: &mut Env,
    ) -> Result<(), String> {
        match self.phase {
            Phase::Accepted | Phase::Joining => self.negotiate(port, driver, env),
            Phase::Open => self.serve(port, driver, env),
            Phase::Closing(_) | Phase::Closed => {}
        }
        if let Phase::Closing(last) = &mut self.phase {
            if driver.responses.remove(&ConnectionId(self.socket as u64)) == Some(None) {
                let last = last.take();
                self.finish(last, env);
            } else if env.is_due(self.node, self.deadline) {
                return Err(format!("#{} has not departed", self.socket));
            }
        }
        if !self.is_closed() && env.is_due(self.node, self.heartbeat_at) {
            self.heartbeat_at = env.now + HEARTBEAT;
            env.wake(self.node, self.heartbeat_at);
            self.tick(driver, env);
        }
        Ok(())
    }

    /// The time of a freeze does not count against the wait for a departure.
    pub(super) const fn thaw(&mut self, length: Time) {
        if matches!(self.phase, Phase::Closing(_)) {
            self.deadline += length;
        }
    }

    /// Ends the stream if it is open.
    pub(super) fn end(
        &mut self,
        reason: CloseReason,
        why: Option<Suspension>,
        driver: &mut Driver,
        env: &mut Env,
    ) {
        if self.is_open() {
            let reason = self.outbox.close_reason().unwrap_or(reason);
            let last = Packet::Xml(SteppedStream::close_frame(reason));
            self.release(why, Some(last), driver, env);
        }
    }

    fn release(
        &mut self,
        why: Option<Suspension>,
        last: Option<Packet>,
        driver: &mut Driver,
        env: &mut Env,
    ) {
        note!(env, self.node, "#{} ends, suspension {why:?}", self.socket);
        (self.phase, self.deadline) = (Phase::Closing(last), env.now + STATE_TIMEOUT);
        driver.update(env, |it, cx| it.closed(self.id(), why, cx));
        env.wake(self.node, env.now);
    }

    fn finish(&mut self, last: Option<Packet>, env: &mut Env) {
        if let Some(last) = last {
            env.send(self.node, self.socket, last);
        }
        env.close(self.node, self.socket);
        self.outbox.close(CloseReason::Ended);
        self.outbox.settle();
        self.phase = Phase::Closed;
    }
}

// === the handshake ===

impl Stream {
    fn negotiate(&mut self, port: &Port, driver: &mut Driver, env: &mut Env) {
        let is_resuming = matches!(self.intent, Intent::Resume(_));
        let refused = |condition| Some(Packet::Refused(condition));
        let is_joining = matches!(self.phase, Phase::Joining);
        let (last, holds_name) = match driver.responses.remove(&self.id()).flatten() {
            Some(Ok(Admission::Released)) => (Some(Packet::Released), true),
            Some(Ok(Admission::UplinkDown)) => match self.intent {
                Intent::New(None) => (refused(StreamCondition::PolicyViolation), false),
                _ => (refused(StreamCondition::ResourceConstraint), false),
            },
            Some(Ok(Admission::Plain)) if is_resuming => (refused(StreamCondition::Conflict), true),
            Some(Ok(admission)) => return self.open(admission, port, env),
            Some(Err(RegisterError::Conflict(_))) => (refused(StreamCondition::Conflict), false),
            Some(Err(_)) => (refused(StreamCondition::ResourceConstraint), is_resuming),
            None if port.is_stopping => (refused(StreamCondition::SystemShutdown), is_joining),
            None if env.is_due(self.node, self.deadline) => {
                (refused(StreamCondition::ConnectionTimeout), is_joining)
            }
            None => match env.receive(self.node, self.socket) {
                Some(Packet::Handshake(intent, runs_command)) => {
                    (self.intent, self.runs_command) = (intent, runs_command);
                    return self.apply(port, driver, env);
                }
                Some(_) => (None, is_joining),
                None => return,
            },
        };
        let why = (is_resuming || port.is_stopping).then_some(Suspension::Moved);
        match holds_name {
            true => self.release(why, last, driver, env),
            false => self.finish(last, env),
        }
    }

    fn apply(&mut self, port: &Port, driver: &mut Driver, env: &mut Env) {
        let (listener, copy) = (port.listener, env.ends(self.socket)[0]);
        let host = if listener.is_behind_proxy { 1 } else { copy };
        let is_refused = port.is_uplink_down && !matches!(self.intent, Intent::Release(_));
        let application = Application {
            request: RegisterRequest {
                component: Component {
                    domain: Domain::prepare(DOMAIN).unwrap(),
                    is_subdomain: false,
                    hidden: false,
                },
                connection: self.id(),
                conflict: match listener.share {
                    true => switchyard_listener::ConflictBehaviour::Share,
                    false => listener.conflict,
                },
                scope: listener.scope,
                balance: Some(listener.balance),
                hold: listener.hold,
                deadline: env.clock(self.node) + Duration::from_micros(self.deadline - env.now),
                outbox: Arc::clone(&self.outbox),
            },
            source: IpAddr::from([127, 0, 0, host as u8]),
            intent: self.intent,
            runs_command: self.runs_command,
            refusal: is_refused.then_some(Ok(Admission::UplinkDown)),
        };
        (self.phase, self.balance) = (Phase::Joining, listener.balance);
        driver.update(env, |it, cx| it.arrived(application, cx));
        env.wake(self.node, env.now);
    }

    fn open(&mut self, admission: Admission, port: &Port, env: &mut Env) {
        let token = match self.intent {
            Intent::New(Some(token)) | Intent::Resume(token) => token_text(token),
            Intent::New(None) | Intent::Release(_) => token_text([0; 32]),
        };
        let (timeout, now) = (port.listener.ping_timeout, env.clock(self.node));
        self.writer = Some(SteppedStream::new(&token, timeout, now));
        self.is_resumable = admission == Admission::Resumable;
        self.awaits_permit = (self.is_resumable && self.runs_command).then_some(0);
        (self.phase, self.deadline, self.heartbeat_at) = (Phase::Open, NEVER, env.now + HEARTBEAT);
        let accepted = Packet::Accepted(self.is_resumable.then_some(token), self.balance);
        env.send(self.node, self.socket, accepted);
        env.wake(self.node, env.now);
    }
}

// === the open stream ===

impl Stream {
    fn serve(&mut self, port: &Port, driver: &mut Driver, env: &mut Env) {
        // In the model, only a required uplink resets an outbox.
        if let Some(reason) = self.outbox.close_reason() {
            let why = (reason == CloseReason::Reset).then_some(Suspension::Reset);
            return self.end(reason, why, driver, env);
        }
        while self.is_open()
            && let Some(packet) = env.receive(self.node, self.socket)
        {
            match packet {
                Packet::Xml(xml) => xml.split('<').for_each(|it| self.read(it, driver, env)),
                _ => self.lose(driver, env),
            }
        }
        if !self.is_open() {
            return;
        }
        if port.is_stopping && self.is_resumable && !self.is_moving {
            (self.is_moving, self.deadline) = (true, env.now + PAUSE_TIMEOUT);
            self.heartbeat(driver, env);
            let notice = Packet::Xml(SteppedStream::MOVE.to_owned());
            env.send(self.node, self.socket, notice);
        }
        if port.is_stopping && (!self.is_resumable || env.is_due(self.node, self.deadline)) {
            let why = Some(Suspension::Moved);
            return self.end(CloseReason::SystemShutdown, why, driver, env);
        }
        let applied = driver.member.applied;
        if self.awaits_permit.is_some_and(|it| it != applied) {
            let permit = driver.update(env, |it, cx| it.permit(self.id(), false, cx));
            self.awaits_permit = (permit == Permit::Denied).then_some(applied);
            if self.awaits_permit.is_none() {
                self.heartbeat(driver, env);
            }
        }
    }

    /// Handles one tag, without its `<`.
    fn read(&mut self, tag: &str, driver: &mut Driver, env: &mut Env) {
        let (Phase::Open, Some(writer)) = (&self.phase, &mut self.writer) else {
            return;
        };
        let number = |text: &str| {
            text.rsplit(['\'', '-'])
                .nth(1)
                .and_then(|it| it.parse().ok())
        };
        match tag.split([' ', '>']).next().unwrap_or_default() {
            "iq" => {
                self.received += 1;
                writer.replied(number(tag), env.clock(self.node));
            }
            "responsive" => writer.replied(None, env.clock(self.node)),
            "drain" if driver.member.has_quorum => {
                let limit = Duration::from_secs(number(tag).unwrap());
                driver.update(env, |it, cx| it.drain(self.id(), limit, cx));
            }
            "drain" => self.end(CloseReason::Disconnected, None, driver, env),
            "paused" => {
                let why = Some(Suspension::Moved);
                self.end(CloseReason::SystemShutdown, why, driver, env);
            }
            "end" | "/stream:stream" => self.end(CloseReason::Ended, None, driver, env),
            _ => {}
        }
    }

    fn lose(&mut self, driver: &mut Driver, env: &mut Env) {
        let why = self.is_resumable.then_some(Suspension::Broken);
        self.release(why, None, driver, env);
    }

    /// Runs the timers of the writer and of the pings.
    fn tick(&mut self, driver: &mut Driver, env: &mut Env) {
        let is_reachable = env.is_reachable(self.node, env.ends(self.socket)[0]);
        self.silent_since = (!is_reachable).then(|| self.silent_since.unwrap_or(env.now));
        let silence = self.silent_since.map_or(0, |it| env.now - it);
        SteppedStream::set_silent(&self.outbox, silence >= SECOND);
        if self.is_resumable {
            self.heartbeat(driver, env);
        }
        let (Phase::Open, Some(writer)) = (&self.phase, &mut self.writer) else {
            return;
        };
        if let Some(ping) = writer.listened(Duration::from_micros(HEARTBEAT), env.clock(self.node))
        {
            env.send(self.node, self.socket, Packet::Xml(ping));
        }
        if writer.is_hung() {
            self.release(None, Some(Packet::Xml(HUNG.to_owned())), driver, env);
        } else if silence >= WRITE_TIMEOUT
            || silence >= 3 * SECOND
                && driver.update(env, |it, cx| {
                    it.has_replacement(&name(), PingStanding::Overdue, cx)
                })
        {
            self.lose(driver, env);
        }
    }

    fn heartbeat(&mut self, driver: &mut Driver, env: &mut Env) {
        let permit = (self.runs_command)
            .then(|| driver.update(env, |it, cx| it.permit(self.id(), self.is_moving, cx)));
        let is_permitted = permit.is_some_and(|it| it != Permit::Denied);
        if std::mem::replace(&mut self.is_permitted, is_permitted) != is_permitted {
            note!(env, self.node, "#{} {permit:?}", self.socket);
        }
        let now = env.clock(self.node);
        let is_isolated = driver.member.view().is_isolated(now);
        let writer = self.writer.as_ref().unwrap();
        let xml = writer.heartbeat(self.received, permit, is_isolated, now);
        env.send(self.node, self.socket, Packet::Xml(xml));
    }
}
