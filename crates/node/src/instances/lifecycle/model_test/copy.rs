//! The machine of one copy of the component. Its connector's session and supervisor are real.

use std::time::Duration;

use switchyard_listener::{Balance, ConnectorStep, Domain, SteppedConnector};

use super::dialer::{Dialer, cancel};
use super::env::{Env, MS, NEVER, Packet, SECOND, SocketId, State, Time};
use super::node::DOMAIN;
use super::plan::Client;
use super::process::{Command, KILL_DELAY, RoleClient};
use super::stream::digest;
use crate::instances::lifecycle::Intent;

/// The default of `--timeout`.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct ComponentCopy {
    pub(super) machine: usize,
    pub(super) client: Client,
    pub(super) connector: Option<SteppedConnector>,
    pub(super) command: Option<Command>,
    /// Its connection to a node. The flag is set if that is resumable.
    pub(super) link: Option<(SocketId, bool)>,
    /// Its latest connection was to a listener with `balance = "standby"`.
    pub(super) is_standby: bool,
    pub(super) is_hung: bool,
    /// When its process starts, if that is down.
    pub(super) starts_at: Time,
    /// When the machine was last resumed.
    pub(super) resumed_at: Time,
    /// Why its instance has just ended, and whether that was resumable.
    pub(super) ending: Option<(String, bool)>,
    /// It was sent SIGTERM.
    pub(super) is_stopping: bool,
    /// In order of preference.
    nodes: Vec<usize>,
    last_link: Option<(usize, bool)>,
    dialer: Option<Dialer>,
    /// The search skips the last node.
    is_leaving_isolated: bool,
    role: RoleClient,
    watchdog: Watchdog,
    /// What the component has not read.
    unread: String,
    /// Its command has exited, and the connector has not noticed.
    is_command_gone: bool,
}

#[derive(Default)]
struct Watchdog {
    token: Option<String>,
    kill_at: Option<Time>,
    /// It has signalled the command, and waits for its exit.
    is_killing: bool,
    role: RoleClient,
    releases_until: Time,
}

// === the machine ===

impl ComponentCopy {
    pub(super) fn new(machine: usize, client: Client, nodes: usize, env: &mut Env) -> Self {
        let mut nodes: Vec<_> = (0..nodes).collect();
        env.rng.shuffle(&mut nodes);
        env.machines[machine].state = State::Down;
        Self {
            machine,
            client,
            connector: None,
            command: None,
            link: None,
            is_standby: false,
            is_hung: false,
            starts_at: env.rng.u64(..100 * MS) * (machine as u64 - 2).pow(2),
            resumed_at: 0,
            ending: None,
            is_stopping: false,
            nodes,
            last_link: None,
            dialer: None,
            is_leaving_isolated: false,
            role: RoleClient::default(),
            watchdog: Watchdog::default(),
            unread: String::new(),
            is_command_gone: false,
        }
    }

    pub(super) fn step(&mut self, env: &mut Env) {
        let me = self.machine;
        if (self.command.take_if(|it| env.is_due(me, it.exits_at))).is_some() {
            note!(env, me, "the command has exited");
            (self.is_command_gone, self.is_hung) = (true, false);
        }
        self.watch(env);
        // A service manager waits for the old processes.
        if env.machines[me].state == State::Down
            && self.command.is_none()
            && env.is_due(me, self.starts_at)
        {
            self.start(env);
        }
        match self.client {
            _ if !env.is_up(me) => {}
            Client::Plain => self.run_plain(env),
            Client::Command | Client::Connector => self.run_connector(env),
        }
    }

    fn start(&mut self, env: &mut Env) {
        note!(env, self.machine, "starts");
        env.machines[self.machine].state = State::Up;
        (self.is_stopping, self.is_command_gone, self.starts_at) = (false, false, NEVER);
        self.last_link = None;
        let (domain, now) = (Domain::prepare(DOMAIN).unwrap(), env.clock(self.machine));
        let runs_command = self.client == Client::Command;
        self.connector = (self.client != Client::Plain)
            .then(|| SteppedConnector::new(&domain, runs_command, TIMEOUT, now));
    }

    /// The connector or the plain component exits.
    pub(super) fn exit(&mut self, has_watchdog: bool, env: &mut Env) {
        let me = self.machine;
        note!(env, me, "has exited");
        self.disconnect(env);
        self.role.stop(me, env);
        (self.connector, env.machines[me].state) = (None, State::Down);
        env.wake(me, env.now);
        match has_watchdog {
            true => self.execute_order(env),
            false => {
                self.watchdog.role.stop(me, env);
                (self.watchdog, self.command) = (Watchdog::default(), None);
            }
        }
    }

    /// SIGTERM.
    pub(super) fn stop(&mut self, env: &mut Env) {
        (self.is_stopping, self.starts_at) = (true, NEVER);
        match &mut self.connector {
            Some(connector) => connector.shut_down(env.clock(self.machine)),
            None => self.exit(true, env),
        }
    }

    fn disconnect(&mut self, env: &mut Env) {
        cancel(&mut self.dialer, self.machine, env);
        if let Some((socket, _)) = self.link.take() {
            env.close(self.machine, socket);
        }
        self.unread.clear();
    }

    /// A component that has lost its stream connects again after a second.
    fn reconnect(&mut self, env: &mut Env) {
        self.exit(false, env);
        if !self.is_stopping {
            self.starts_at = env.now + SECOND;
        }
    }

    /// The replies to the pings that the component has got.
    fn replies(&mut self) -> Option<String> {
        if self.is_hung || self.unread.is_empty() {
            return None;
        }
        let unread = std::mem::take(&mut self.unread);
        let ids = unread.split("<iq type='get' id='").skip(1);
        let ids = ids.filter_map(|it| it.split('\'').next());
        let replies = ids.map(|id| format!("<iq type='result' id='{id}'/>"));
        Some(replies.collect::<String>()).filter(|it| !it.is_empty())
    }

    fn run_plain(&mut self, env: &mut Env) {
        let me = self.machine;
        let Some((socket, _)) = self.link else {
            let new = || Dialer::new(self.nodes.clone(), env.now);
            let dialer = self.dialer.get_or_insert_with(new);
            match dialer.step(me, env, |_| (Intent::New(None), false)) {
                Some((socket, Packet::Accepted(..))) => self.link = Some((socket, false)),
                Some(_) => dialer.at += SECOND,
                None => {}
            }
            return;
        };
        while let Some(packet) = env.receive(me, socket) {
            match packet {
                Packet::Xml(xml) if !xml.ends_with("</stream:stream>") => self.unread += &xml,
                last => {
                    self.ending = Some((format!("{last:?}"), false));
                    return self.reconnect(env);
                }
            }
        }
        if let Some(replies) = self.replies() {
            env.send(me, socket, Packet::Xml(replies));
        }
    }
}

// === the connector ===

impl ComponentCopy {
    fn run_connector(&mut self, env: &mut Env) {
        let (me, now) = (self.machine, env.clock(self.machine));
        let mut connector = self.connector.take().unwrap();
        if std::mem::take(&mut self.is_command_gone) {
            connector.command_gone(now);
        }
        if let Some(command) = &self.command {
            connector.set_unkillable(command.is_unkillable);
            if env.is_due(me, command.connects_at) {
                connector.attach();
            }
        }
        while let Some((socket, _)) = self.link.filter(|_| connector.has_node())
            && let Some(packet) = env.receive(me, socket)
        {
            match packet {
                Packet::Xml(xml) => connector.node_input(Some(xml.as_bytes()), now),
                _ => connector.node_input(None, now),
            }
        }
        while let Some(bytes) = connector.take_for_component(now) {
            self.unread += str::from_utf8(&bytes).unwrap();
        }
        if let Some(replies) = self.replies() {
            connector.component_input(replies.as_bytes(), now);
        }
        if self.role.step(me, env) {
            connector.released(now);
        }
        while let Some(step) = connector.poll(now) {
            note!(env, me, "{step:?}");
            match step {
                ConnectorStep::Exit => return self.reconnect(env),
                step => self.act(step, env),
            }
        }
        if let Some((socket, _)) = self.link.take_if(|_| !connector.has_node()) {
            env.close(me, socket);
        }
        self.dial(&mut connector, env);
        if let (Some((socket, _)), Some(bytes)) = (self.link, connector.take_for_node()) {
            env.send(me, socket, Packet::Xml(String::from_utf8(bytes).unwrap()));
        }
        match (connector.must_extend_lease(), self.role.is_keeping()) {
            (true, false) => {
                let token = connector.token().unwrap();
                self.role.keep(token, self.last_node_first(), me, env);
            }
            (false, true) => self.role.stop(me, env),
            _ => {}
        }
        self.give_order(&connector, env);
        if let Some(deadline) = connector.deadline() {
            env.wake(me, env.time_of(me, deadline));
        }
        self.connector = Some(connector);
    }

    fn act(&mut self, step: ConnectorStep, env: &mut Env) {
        let me = self.machine;
        match (step, &mut self.command) {
            (ConnectorStep::Start, command) => {
                assert!(command.replace(Command::start(env)).is_none());
                env.wake(me, env.now);
            }
            (ConnectorStep::Terminate, Some(command)) if !self.is_hung => {
                let limit = [10 * MS, SECOND, 8 * SECOND][env.rng.usize(..3)];
                command.signal(limit, me, env);
            }
            (ConnectorStep::Kill, Some(command)) => command.signal(KILL_DELAY, me, env),
            (ConnectorStep::Ended(reason), _) => {
                // A refusal ends no instance.
                self.ending = self.last_link.map(|it| (format!("{reason:?}"), it.1));
                self.disconnect(env);
            }
            (ConnectorStep::Release(token), _) => {
                self.role.release(&token, self.last_node_first(), me, env);
                self.last_link = None;
            }
            _ => {}
        }
        // Without a token, nothing is released.
        self.last_link.take_if(|it| !it.1 && self.link.is_none());
    }

    fn last_node_first(&self) -> Vec<usize> {
        let mut nodes = self.nodes.clone();
        nodes.sort_by_key(|node| self.last_link.is_none_or(|it| it.0 != *node));
        nodes
    }

    /// Stands in for `NodeDialer`.
    fn dial(&mut self, connector: &mut SteppedConnector, env: &mut Env) {
        let (me, now, need) = (self.machine, env.clock(self.machine), connector.need());
        if need != Some(self.is_leaving_isolated) {
            self.dialer.take_if(|it| it.socket.is_none());
        }
        if let Some(is_isolated) = need.filter(|_| self.dialer.is_none()) {
            let mut nodes = self.last_node_first();
            nodes.rotate_left(usize::from(self.last_link.is_some()));
            if is_isolated && nodes.len() > 1 {
                nodes.pop();
            }
            self.is_leaving_isolated = is_isolated;
            self.dialer = Some(Dialer::new(nodes, env.arrival()));
        }
        let Some(dialer) = &mut self.dialer else {
            return;
        };
        let handshake = |socket: SocketId| {
            let intent = match connector.begin_handshake() {
                Some(token) => Intent::Resume(digest(&token)),
                None => Intent::New(Some(digest(&format!("{socket:064x}")))),
            };
            (intent, self.client == Client::Command)
        };
        match dialer.step(me, env, handshake) {
            Some((socket, Packet::Accepted(token, balance))) => {
                self.is_standby = balance == Balance::Standby;
                if let Some((previous, _)) = self.link.replace((socket, token.is_some())) {
                    env.reset(me, previous);
                }
                self.last_link = Some((env.ends(socket)[1], token.is_some()));
                self.dialer = None;
                connector.accepted(token, now);
            }
            Some((_, Packet::Refused(condition))) => connector.refused(condition, now),
            _ => return,
        }
        env.wake(me, env.now);
    }
}

// === the watchdog ===

impl ComponentCopy {
    /// A connector that writes a new order takes over.
    fn give_order(&mut self, connector: &SteppedConnector, env: &mut Env) {
        let (me, watchdog) = (self.machine, &mut self.watchdog);
        let token = connector.token().filter(|_| self.client == Client::Command);
        let kill_at = connector.watchdog_deadline().map(|it| env.time_of(me, it));
        if (watchdog.token.as_deref(), watchdog.kill_at) == (token, kill_at) {
            return;
        }
        (watchdog.token, watchdog.kill_at) = (token.map(str::to_owned), kill_at);
        if std::mem::take(&mut watchdog.is_killing) {
            watchdog.role.stop(me, env);
        }
        env.wake(me, kill_at.unwrap_or(NEVER));
    }

    fn execute_order(&mut self, env: &mut Env) {
        let (me, watchdog) = (self.machine, &mut self.watchdog);
        if std::mem::replace(&mut watchdog.is_killing, true) {
            return;
        }
        if let Some(command) = &mut self.command {
            note!(env, me, "the watchdog kills the command");
            command.signal(KILL_DELAY, me, env);
            if let Some(token) = watchdog.token.as_ref().filter(|_| command.is_unkillable) {
                watchdog.role.keep(token, self.nodes.clone(), me, env);
            }
        }
    }

    fn watch(&mut self, env: &mut Env) {
        let me = self.machine;
        if self.command.is_some() && (self.watchdog.kill_at).is_some_and(|it| env.is_due(me, it)) {
            self.execute_order(env);
        }
        let watchdog = &mut self.watchdog;
        if watchdog.is_killing && self.command.is_none() {
            (watchdog.is_killing, watchdog.kill_at) = (false, None);
            watchdog.releases_until = env.now + 5 * SECOND;
            if let Some(token) = watchdog.token.take() {
                watchdog.role.release(&token, self.nodes.clone(), me, env);
            }
        }
        if !watchdog.role.is_keeping() && env.now >= watchdog.releases_until {
            watchdog.role.stop(me, env);
        }
        watchdog.role.step(me, env);
    }
}
