//! Three machines against a model of the registry and the server, with random delays and faults.

#![allow(clippy::disallowed_types, reason = "these tests are not simulated")]

mod dead_connections;
mod sick_nodes;
mod turns;

use std::collections::{BTreeMap, HashSet};
use std::mem::discriminant;

use switchyard_listener::{DialError, HostError, ProbeReport, Silence};
use switchyard_registry::{Claim, NodeId};

use super::*;

const NODES: usize = 3;
/// Times are in ticks.
const TICK: Duration = Duration::from_millis(20);
const SECOND: u64 = 50;
const LEASE: u64 = 6 * SECOND;
const DIAL_TIMEOUT: u64 = 10 * SECOND;
const QUICK_TIMEOUT: u64 = 2 * SECOND;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Server {
    KickOld,
    Refuse,
    Share { grants_privileges: bool },
}

/// For each name, its owner and that node's records. The last one is visible.
type Table = BTreeMap<u8, (RecordOwner, Vec<UplinkRecord>)>;

fn name(record: UplinkRecord) -> u8 {
    match record {
        UplinkRecord::Turn | UplinkRecord::Open(_) => 0,
        UplinkRecord::Reconnecting | UplinkRecord::Offer(_) => 1,
        UplinkRecord::Elected | UplinkRecord::Ready => 2,
        UplinkRecord::Privileged => 3,
        UplinkRecord::Lossy => 4,
        UplinkRecord::Unreachable => 5,
        UplinkRecord::Backlog | UplinkRecord::Ended(_) => {
            unreachable!("only the driver publishes it")
        }
        UplinkRecord::Silent => 6,
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Process {
    Running,
    Stopping,
    Exited,
    Frozen,
}

struct Node {
    machine: UplinkMachine,
    owner: RecordOwner,
    process: Process,
    /// When its lease ends, if the process does not run.
    expires_at: u64,
    /// Its copy of the registry, which lags.
    table: Table,
    operation: Option<(u64, UplinkCommand)>,
    inbox: Vec<(u64, UplinkEvent)>,
    dialled: Option<u32>,
    started: Option<u32>,
    is_writing: bool,
    probes: Vec<bool>,
    /// When its check starts.
    check: Option<u64>,
    /// When its connection last received something.
    heard_at: u64,
    /// When the server's TCP retransmits on its connection.
    retransmits_at: u64,
}

/// What lies between a node and the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Path {
    Working,
    /// Drops all packets.
    Cut,
    /// A proxy acknowledges, and cannot reach the server.
    CutBehindProxy,
    /// New connections work, but this one is dead. `true`: a proxy still acknowledges.
    Forgot(u32, bool),
}

impl Node {
    fn is_open(&self) -> bool {
        let connection = self.machine.connection.as_ref();
        self.machine.state == State::Open
            && connection.is_some_and(|it| it.listing == Listing::Open)
    }

    fn forget_connection_events(&mut self) {
        self.inbox
            .retain(|(_, it)| matches!(it, UplinkEvent::Stop { .. }));
    }
}

struct World {
    random: fastrand::Rng,
    start: Instant,
    now: u64,
    nodes: Vec<Node>,
    table: Table,
    server: Server,
    is_up: bool,
    connections: Vec<u32>,
    /// The connections of a frozen node.
    stale: HashSet<u32>,
    counter: u32,
    has_grants: bool,
    /// The epoch that was opened last, unless the server has been without a connection since.
    continuous: Option<Epoch>,
    epochs: HashSet<Epoch>,
    loses_reports: bool,
    saw_loss: bool,
    paths: [Path; NODES],
    has_wrong_secret: [bool; NODES],
    writes: u32,
    /// The server does not have the component.
    is_undeclared: bool,
    /// A node outside the model is connected to the server by another address.
    has_alias: bool,
    /// The node whose disk has stalled: its table is frozen, and its writes do not complete.
    stalled: Option<usize>,
    expects_gap: bool,
}

struct Seen<'a>(&'a World, usize);

impl Seen<'_> {
    fn listed(&self, record: UplinkRecord) -> Option<ListedRecord> {
        let own = &self.0.nodes[self.1];
        let (owner, records) = own.table.get(&name(record))?;
        let is_running = |it: &Node| it.owner == *owner && it.process != Process::Exited;
        Some(ListedRecord {
            record: *records.last()?,
            owner: *owner,
            is_own: owner.0 == own.owner.0,
            is_reachable: self.0.nodes.iter().any(is_running) && self.is_joined(*owner),
        })
    }
}

impl UplinkView for Seen<'_> {
    fn incarnation(&self) -> Option<Incarnation> {
        let own = &self.0.nodes[self.1];
        (self.0.now + SECOND / 2 < own.expires_at).then_some(own.owner.1)
    }
    fn has_quorum(&self) -> bool {
        self.0.stalled != Some(self.1)
    }
    fn is_open_at_other_address(&self) -> bool {
        self.0.has_alias
    }
    fn is_secret_revoked(&self) -> bool {
        false
    }
    fn is_joined(&self, owner: RecordOwner) -> bool {
        let matches = |it: &Node| it.owner == owner && self.0.now < it.expires_at;
        self.0.nodes.iter().any(matches)
    }
    fn serves_without_lease(&self) -> bool {
        false
    }
    fn is_last_node(&self) -> bool {
        false
    }
    fn is_in_own_share(&self) -> bool {
        self.1 == 0
    }
    fn holder(&self) -> Option<ListedRecord> {
        self.listed(UplinkRecord::Turn)
    }
    fn offer(&self) -> Option<ListedRecord> {
        self.listed(UplinkRecord::Reconnecting)
    }
    fn successor(&self) -> Option<ListedRecord> {
        self.listed(UplinkRecord::Elected)
    }
    fn unreachable(&self) -> Option<ListedRecord> {
        self.listed(UplinkRecord::Unreachable)
    }
    fn has_privileges(&self) -> bool {
        self.listed(UplinkRecord::Privileged).is_some()
    }
    fn has_announcements(&self) -> bool {
        false
    }
    fn siblings(&self) -> usize {
        0
    }
}

impl World {
    fn new(seed: u64, server: Server) -> Self {
        let mut world = Self {
            random: fastrand::Rng::with_seed(seed),
            start: Instant::now(),
            now: 0,
            nodes: Vec::new(),
            table: Table::new(),
            server,
            is_up: true,
            connections: Vec::new(),
            stale: HashSet::new(),
            counter: 0,
            has_grants: false,
            continuous: None,
            epochs: HashSet::new(),
            loses_reports: false,
            saw_loss: false,
            paths: [Path::Working; NODES],
            has_wrong_secret: [false; NODES],
            writes: 0,
            is_undeclared: false,
            has_alias: false,
            stalled: None,
            expects_gap: false,
        };
        world.nodes = (0..NODES).map(|index| world.boot(index)).collect();
        world
    }

    fn boot(&mut self, index: usize) -> Node {
        self.counter += 1;
        Node {
            machine: UplinkMachine::new(self.random.u64(..)),
            owner: (NodeId(index as u64), Incarnation(self.counter.into())),
            process: Process::Running,
            expires_at: u64::MAX,
            table: self.table.clone(),
            operation: None,
            inbox: Vec::new(),
            dialled: None,
            started: None,
            is_writing: false,
            probes: Vec::new(),
            check: None,
            heard_at: 0,
            retransmits_at: 0,
        }
    }

    fn soon(&mut self) -> u64 {
        self.now + self.random.u64(1..=4)
    }

    fn send(&mut self, index: usize, event: UplinkEvent) {
        let at = self.soon();
        self.nodes[index].inbox.push((at, event));
    }

    fn disconnect(&mut self, connection: Option<u32>, fault: HostFault) {
        if let Some(position) = self
            .connections
            .iter()
            .position(|it| Some(*it) == connection)
        {
            self.connections.remove(position);
            self.has_grants = false;
            self.continuous = self.continuous.filter(|_| !self.connections.is_empty());
            if let Some(index) = self.nodes.iter().position(|it| it.started == connection) {
                self.send(index, UplinkEvent::Ended(HostEnd::new(fault, "")));
            }
        }
    }

    fn dial(&mut self, index: usize) -> Result<ServerType, HostError> {
        let refusal = |fault| Err(HostError::new(fault, DialError::TimedOut));
        let old = self.connections.first().copied();
        match self.server {
            _ if !self.is_up || self.is_cut(index) => return refusal(HostFault::Unreachable),
            _ if self.is_undeclared => {
                let error = DialError::Refused("host-unknown".to_owned());
                return Err(HostError::new(HostFault::Credentials, error));
            }
            _ if self.has_wrong_secret[index] => return refusal(HostFault::Credentials),
            Server::Refuse if old.is_some() => return refusal(HostFault::Conflict),
            _ => self.counter += 1,
        }
        self.connections.push(self.counter);
        self.nodes[index].dialled = Some(self.counter);
        if self.server == Server::KickOld {
            self.disconnect(old, HostFault::Conflict);
        }
        self.has_grants = true;
        Ok(match self.server {
            Server::Share { .. } => ServerType::Ejabberd,
            _ => ServerType::Prosody,
        })
    }

    fn register(
        &mut self,
        index: usize,
        record: UplinkRecord,
        claim: Claim,
    ) -> Result<(), RowError> {
        let own = self.nodes[index].owner;
        let (owner, records) = self.table.entry(name(record)).or_insert((own, Vec::new()));
        if *owner != own && claim == Claim::Exclusive {
            return Err(RowError::Taken);
        }
        if std::mem::replace(owner, own) != own {
            records.clear();
        }
        self.writes += u32::from(!records.contains(&record));
        records.push(record);
        if let UplinkRecord::Open(Some(epoch)) = record {
            let is_continued = !self.epochs.insert(epoch);
            // The server can fail between the overlap and this registration.
            let is_connected = self
                .connections
                .iter()
                .any(|it| Some(*it) == self.nodes[index].dialled.or(self.nodes[index].started));
            assert!(
                !is_continued || !is_connected || self.continuous == Some(epoch),
                "an epoch hides a gap"
            );
            self.continuous = Some(epoch).filter(|_| is_connected);
        }
        Ok(())
    }

    fn release(&mut self, owner: RecordOwner, is_released: impl Fn(&UplinkRecord) -> bool) {
        let stalled = self.stalled.map(|index| &self.nodes[index]);
        if stalled.is_some_and(|node| node.owner == owner && self.now < node.expires_at) {
            return;
        }
        self.table.retain(|_, (it, records)| {
            records.retain(|record| *it != owner || !is_released(record));
            !records.is_empty()
        });
    }

    fn execute(&mut self, index: usize, command: UplinkCommand) {
        let at = self.soon();
        let node = &mut self.nodes[index];
        let owner = node.owner;
        match command {
            UplinkCommand::Register(..)
            | UplinkCommand::Dial { .. }
            | UplinkCommand::WaitUntilRefused(_) => {
                node.operation = Some((at, command));
            }
            UplinkCommand::Check(pause) => {
                node.check = Some(at + pause.div_duration_f64(TICK) as u64)
            }
            UplinkCommand::Suspend => self.release(owner, |it| matches!(it, UplinkRecord::Open(_))),
            UplinkCommand::Resume(epoch) => {
                let record = UplinkRecord::Open(Some(epoch));
                node.operation = Some((at, UplinkCommand::Register(record, Claim::Exclusive)));
            }
            UplinkCommand::Cancel => (node.operation, node.check) = (None, None),
            UplinkCommand::Flag(record) => {
                self.saw_loss |= record == UplinkRecord::Lossy;
                self.register(index, record, Claim::TakeOver).unwrap();
            }
            UplinkCommand::Release(record) => {
                self.release(owner, |it| discriminant(it) == discriminant(&record))
            }
            UplinkCommand::ReleaseAll => {
                let (started, dialled) = (node.started.take(), node.dialled.take());
                node.is_writing = false;
                node.forget_connection_events();
                assert!(
                    started.is_none_or(|it| !self.connections.contains(&it)),
                    "a connection leaks"
                );
                self.disconnect(dialled, HostFault::Closed);
                self.release(owner, |_| true);
            }
            UplinkCommand::Start { .. } => {
                let connection = node.dialled.take().expect("nothing was dialled");
                let old = node.started.replace(connection);
                (node.is_writing, node.probes) = (true, Vec::new());
                (node.heard_at, node.retransmits_at) = (self.now, 0);
                node.forget_connection_events();
                assert!(
                    old.is_none_or(|it| !self.connections.contains(&it)),
                    "a connection leaks"
                );
                if !self.connections.contains(&connection) {
                    self.send(
                        index,
                        UplinkEvent::Ended(HostEnd::new(HostFault::Closed, "")),
                    );
                } else if self.server
                    == (Server::Share {
                        grants_privileges: true,
                    })
                {
                    self.nodes[index].inbox.push((0, UplinkEvent::Privileged));
                }
            }
            UplinkCommand::StopWriting => {
                node.is_writing = false;
                self.send(index, UplinkEvent::Flushed);
            }
            UplinkCommand::Close { .. } => {
                node.is_writing = false;
                self.disconnect(self.nodes[index].started, HostFault::Closed);
            }
            UplinkCommand::Report => {
                let successor = self
                    .table
                    .get(&name(UplinkRecord::Ready))
                    .map(|(it, _)| it.0.0 as usize);
                if let Some(successor) = successor.filter(|_| !self.loses_reports) {
                    self.send(successor, UplinkEvent::Reported);
                }
            }
            UplinkCommand::ExpectGap => self.expects_gap = true,
            UplinkCommand::Verify | UplinkCommand::Notify(_) => {}
        }
    }

    fn next_event(&mut self, index: usize) -> Option<UplinkEvent> {
        let is_cut = self.is_cut(index);
        let (now, node) = (self.now, &mut self.nodes[index]);
        if let Some(position) = node.inbox.iter().position(|(at, _)| *at <= now) {
            return Some(node.inbox.remove(position).1);
        }
        let timeout = if is_cut { DIAL_TIMEOUT } else { 0 };
        if node.check.take_if(|at| *at + timeout <= now).is_some() {
            let outcome = (self.is_up && !is_cut).then_some(());
            return Some(UplinkEvent::Checked(
                outcome.ok_or_else(|| DialError::TimedOut.into()),
            ));
        }
        Some(match node.operation.take_if(|(at, _)| *at <= now)? {
            (_, UplinkCommand::Register(record, claim)) => {
                let outcome = self.register(index, record, claim);
                if self.stalled == Some(index) {
                    return None;
                }
                self.nodes[index].table = self.table.clone();
                UplinkEvent::Registered(outcome)
            }
            (_, UplinkCommand::WaitUntilRefused(id))
                if self.nodes[id.0 as usize].process == Process::Exited =>
            {
                UplinkEvent::PortRefused
            }
            (at, UplinkCommand::Dial { is_quick })
                if at + timeout <= now || is_quick && at + QUICK_TIMEOUT <= now =>
            {
                UplinkEvent::Dialled(self.dial(index))
            }
            waiting => {
                self.nodes[index].operation = Some(waiting);
                return None;
            }
        })
    }

    fn is_cut(&self, index: usize) -> bool {
        matches!(self.paths[index], Path::Cut | Path::CutBehindProxy)
    }

    fn instant(&self) -> Instant {
        self.start + TICK * self.now as u32
    }

    /// Reports the silence of the node's connection. False if it has none.
    fn report_silence(&mut self, index: usize) -> bool {
        let (now, instant, node) = (self.now, self.instant(), &mut self.nodes[index]);
        let (is_blocked, is_acknowledged) = match self.paths[index] {
            Path::Cut => (true, false),
            Path::CutBehindProxy => (true, true),
            Path::Forgot(it, has_proxy) if node.started == Some(it) => (true, has_proxy),
            _ => (false, true),
        };
        let silence = now - node.heard_at;
        if is_blocked && node.retransmits_at <= now {
            node.retransmits_at = now + silence.min(120 * SECOND);
        } else if node.retransmits_at <= now {
            node.heard_at = now;
            return false;
        }
        if silence >= 5 * SECOND {
            let report = Silence {
                is_overdue: silence > 24 * SECOND,
                unacknowledged: (!is_acknowledged).then_some(instant),
            };
            node.inbox.push((0, UplinkEvent::Silence(Some(report))));
        }
        true
    }

    /// The server returns the probe on a random connection.
    fn probe(&mut self, index: usize) {
        let is_open = |it: &u32| self.nodes[index].is_writing && self.connections.contains(it);
        if self.nodes[index].started.filter(is_open).is_none() || self.report_silence(index) {
            return;
        }
        let chosen = self.connections[self.random.usize(..self.connections.len())];
        let node = &mut self.nodes[index];
        node.probes.push(!self.stale.contains(&chosen));
        let recent = || node.probes.iter().rev().take(64);
        let (missing, streak) = (
            recent().filter(|it| !**it).count(),
            recent().take_while(|it| **it).count(),
        );
        if streak > 0 {
            let report = ProbeReport::new(missing as u32, streak as u32);
            node.inbox.push((0, UplinkEvent::Probed(report)));
        }
    }

    fn step(&mut self, index: usize) {
        if self.random.bool() && self.stalled != Some(index) {
            self.nodes[index].table = self.table.clone();
        }
        if self.now.is_multiple_of(SECOND) {
            self.probe(index);
        }
        let (event, now) = (self.next_event(index), self.instant());
        let mut machine = std::mem::replace(&mut self.nodes[index].machine, UplinkMachine::new(0));
        match event {
            Some(event) => machine.handle(event, &Seen(self, index), now),
            None => machine.poll(&Seen(self, index), now),
        }
        while let Some(command) = machine.next_command() {
            self.execute(index, command);
        }
        if machine.is_stopped() {
            self.end(index, Process::Exited, 0);
        }
        self.nodes[index].machine = machine;
    }

    fn end(&mut self, index: usize, process: Process, lease: u64) {
        let node = &mut self.nodes[index];
        (node.process, node.is_writing) = (process, false);
        node.expires_at = node.expires_at.min(self.now + lease);
        for connection in [node.started, node.dialled] {
            match process {
                Process::Frozen => self.stale.extend(connection),
                _ => self.disconnect(connection, HostFault::Closed),
            }
        }
    }

    fn stop(&mut self, index: usize) {
        self.nodes[index].process = Process::Stopping;
        self.send(index, UplinkEvent::Stop { hands_over: true });
    }

    fn run(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.now += 1;
            for index in 0..NODES {
                let node = &self.nodes[index];
                let (owner, has_expired) = (node.owner, node.expires_at <= self.now);
                match node.process {
                    Process::Running if has_expired => {
                        self.release(owner, |_| true);
                        self.step(index);
                    }
                    Process::Running | Process::Stopping => self.step(index),
                    Process::Exited | Process::Frozen if !has_expired => {}
                    process => {
                        self.release(owner, |_| true);
                        if process == Process::Exited {
                            self.nodes[index] = self.boot(index);
                        }
                    }
                }
            }
            let is_open = |it: &&Node| it.is_writing && it.is_open();
            assert!(
                self.nodes.iter().filter(is_open).count() <= 1,
                "two nodes write"
            );
        }
    }

    fn holder(&self) -> Option<usize> {
        let is_open = |it: &Node| it.process == Process::Running && it.is_open();
        self.nodes.iter().position(is_open)
    }

    fn restart_server(&mut self, down_for: u64) {
        self.is_up = false;
        while let Some(connection) = self.connections.first().copied() {
            self.disconnect(Some(connection), HostFault::Closed);
        }
        self.run(down_for);
        self.is_up = true;
    }

    fn assert_settled(&self) {
        let states: Vec<_> = self
            .nodes
            .iter()
            .map(|it| (it.process, &it.machine.state))
            .collect();
        let Some(holder) = self.holder().map(|it| &self.nodes[it]) else {
            panic!("no node is connected: {states:?}, {:?}", self.table);
        };
        assert_eq!(self.connections, Vec::from_iter(holder.started));
        let names = self
            .table
            .keys()
            .filter(|it| **it != name(UplinkRecord::Privileged));
        assert_eq!(names.count(), 1, "{:?}", self.table);
        let is_privileged = self.server
            == (Server::Share {
                grants_privileges: true,
            });
        assert!(self.has_grants || !is_privileged, "the privileges are lost");
    }
}

/// Runs `test` on a connected cluster for each kind of server.
fn for_seeds(seeds: u64, test: impl Fn(&mut World)) {
    let shares = [false, true].map(|grants_privileges| Server::Share { grants_privileges });
    for server in [Server::KickOld, Server::Refuse, shares[0], shares[1]] {
        for seed in 0..seeds {
            println!("{server:?}, seed {seed}");
            let mut world = World::new(seed, server);
            world.run(SECOND);
            test(&mut world);
        }
    }
}
