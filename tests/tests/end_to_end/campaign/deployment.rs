//! The machines of a run: their files, their processes and their current faults.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::process::ExitStatus;
use std::sync::Arc;

use anyhow::Result;
use parking_lot::Mutex;
use rustix::process::Signal;
use switchyard_tests::simulation::{self, Disk, Process};
use tempfile::TempDir;

use super::config::{self, DOMAIN, Port, SECRET, SHARED_SECRET};
use super::models::{self, bots, gateway, users};
use super::observer;
use super::plan::{Plan, Setup, StaleFile};
use super::record::{Event, Fault, Host, Party, Record};

pub(super) struct Deployment {
    plan: Plan,
    record: Record,
    dir: TempDir,
    /// The process that each machine's service manager runs.
    services: BTreeMap<Host, Process>,
    starts: BTreeMap<Host, usize>,
    /// The latest command of each connector.
    commands: Arc<Mutex<BTreeMap<Host, Process>>>,
    bot_connectors: Vec<Process>,
    faults: Vec<(Host, Fault)>,
    /// The commands that drain or undrain a node.
    drains: BTreeMap<Host, Process>,
    /// How much of its log has been read, by process.
    log_positions: BTreeMap<u32, usize>,
}

impl Deployment {
    /// Writes the files. If a node is to miss a reload, all nodes start with its file.
    pub(super) fn new(plan: &Plan, record: &Record) -> Result<Self> {
        let deployment = Self {
            plan: plan.clone(),
            record: record.clone(),
            dir: tempfile::Builder::new()
                .prefix("switchyard-test-")
                .tempdir()?,
            services: BTreeMap::new(),
            starts: BTreeMap::new(),
            commands: Arc::default(),
            bot_connectors: Vec::new(),
            faults: Vec::new(),
            drains: BTreeMap::new(),
            log_positions: BTreeMap::new(),
        };
        fs::write(deployment.path("secret"), SECRET)?;
        fs::write(deployment.path("shared-secret"), SHARED_SECRET)?;
        for node in 0..plan.setup.nodes {
            let stale = plan.setup.stale.map(|(_, file)| file);
            deployment.write_file(&plan.setup, node, stale, &[SECRET])?;
        }
        for copy in 0..plan.setup.copies {
            let commands = Arc::clone(&deployment.commands);
            let (plan, record) = (plan.clone(), record.clone());
            simulation::install(&format!("gateway{copy}"), move |_| {
                commands.lock().insert(Host::Copy(copy), Process::current());
                models::main(gateway::run(plan.clone(), copy, None, record.clone()))
            });
        }
        Ok(deployment)
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    fn write_file(
        &self,
        setup: &Setup,
        node: usize,
        stale: Option<StaleFile>,
        secrets: &[&str],
    ) -> Result<()> {
        let text = config::node_file(setup, node, stale, secrets);
        Ok(fs::write(self.path(&format!("node{node}.toml")), text)?)
    }

    /// Gives all nodes but the stale one of `setup` its file, with these secrets for the gateway.
    pub(super) fn reload(&self, setup: &Setup, secrets: &[&str]) -> Result<()> {
        for node in (0..setup.nodes).filter(|node| setup.stale_file(*node).is_none()) {
            self.write_file(setup, node, None, secrets)?;
            self.signal(Host::Node(node), Signal::HUP);
        }
        Ok(())
    }

    /// The arguments of a connector that tries the node `first` before the others.
    fn connect(&self, listen: SocketAddr, secret: &str, port: Port, first: usize) -> Vec<String> {
        let nodes = self.plan.setup.nodes;
        let options = [
            "connect".to_owned(),
            format!("--listen={listen}"),
            format!("--password-file={}", self.path(secret)),
        ];
        let nodes = (0..nodes).map(|index| format!("--node={}", port.of((first + index) % nodes)));
        options.into_iter().chain(nodes).collect()
    }

    pub(super) fn start(&mut self, host: Host) {
        let starts = *self
            .starts
            .entry(host)
            .and_modify(|count| *count += 1)
            .or_default();
        let (plan, record, setup) = (self.plan.clone(), self.record.clone(), self.plan.setup);
        let (machine, name) = (host.machine(), host.name());
        let process = match host {
            Host::Server => machine.spawn(&name, move || {
                models::main(users::run(plan, starts, record))
            }),
            Host::Node(_) => machine.switchyard(
                &name,
                ["serve", "--config", &self.path(&format!("{name}.toml"))],
            ),
            Host::Copy(copy) if setup.has_connectors => {
                let (listen, first) = (Port::Connector.of(copy), setup.first_nodes[copy]);
                let mut arguments = self.connect(listen, "secret", Port::Components, first);
                let command = format!("gateway{copy}");
                arguments.extend([format!("--domain={DOMAIN}"), "--".to_owned(), command]);
                machine.switchyard(&name, arguments)
            }
            Host::Copy(copy) => {
                let node = Some((setup.first_nodes[copy] + starts) % setup.nodes);
                machine.spawn(&name, move || {
                    models::main(gateway::run(plan, copy, node, record))
                })
            }
            Host::Bots => {
                for node in 0..setup.nodes {
                    let listen = Port::BotConnector.of(node);
                    let arguments = self.connect(listen, "shared-secret", Port::Shared, node);
                    let connector = machine.switchyard(&format!("connector{node}"), arguments);
                    self.bot_connectors.push(connector);
                }
                machine.spawn(&name, move || models::main(bots::run(plan, record)))
            }
        };
        self.services.insert(host, process);
    }

    /// The logins that a connector has logged since the last call, each with its node.
    fn new_logins(&mut self, connector: &Process, port: Port) -> Vec<(String, usize)> {
        const LOGINS: [&str; 3] = [
            "Instance registered",
            "Component connected",
            "Component resumed",
        ];
        let log = connector.stderr();
        let position = self.log_positions.insert(connector.id(), log.len());
        let lines = log[position.unwrap_or(0)..].lines();
        let logins = lines.filter(|line| LOGINS.iter().any(|it| line.contains(it)));
        let with_node = |line: &str| {
            let is_named = |node: &usize| line.contains(&port.of(*node).to_string());
            let node = (0..self.plan.setup.nodes).find(is_named);
            (line.to_owned(), node.expect("the line names a node"))
        };
        logins.map(with_node).collect()
    }

    /// Records the nodes that the connectors have moved to.
    fn follow_connectors(&mut self) {
        let setup = self.plan.setup;
        for (host, process) in self.services.clone() {
            let Host::Copy(copy) = host else { continue };
            for (_, node) in self.new_logins(&process, Port::Components) {
                self.record.add(Event::CopyAttached(copy, node));
            }
        }
        for (index, process) in self.bot_connectors.clone().iter().enumerate() {
            for (line, node) in self.new_logins(process, Port::Shared) {
                for bot in setup.bots() {
                    if bot.connector(&setup) == Some(index) && line.contains(&bot.domain()) {
                        self.record.add(Event::Attached(Party::Bot(bot), node));
                    }
                }
            }
        }
    }

    /// Restarts the services that have exited, unless a fault keeps them down.
    pub(super) fn supervise(&mut self) {
        self.follow_connectors();
        for host in self.starts.keys().copied().collect::<Vec<_>>() {
            if self.is_running(host) {
                continue;
            }
            let is_down = self.has(host, &[Fault::Killed, Fault::Stopped, Fault::PoweredOff]);
            let is_gateway = matches!(host, Host::Copy(_)) && !self.plan.setup.has_connectors;
            // A node that is told to stop may already be shutting down after an error.
            let is_node = matches!(host, Host::Node(_));
            let has_failed = |status: ExitStatus| is_node && status.code() == Some(1);
            if let Some(process) = self.services.remove(&host)
                && (!is_down && !is_gateway || process.status().is_some_and(has_failed))
            {
                self.record.add(Event::Exited(host));
            }
            if !is_down && !self.has(host, &[Fault::FullDisk, Fault::Suspended]) {
                self.start(host);
            }
        }
    }

    pub(super) fn is_running(&self, host: Host) -> bool {
        self.services
            .get(&host)
            .is_some_and(|process| process.status().is_none())
    }

    pub(super) fn has(&self, host: Host, faults: &[Fault]) -> bool {
        faults
            .iter()
            .any(|fault| self.faults.contains(&(host, *fault)))
    }

    /// Whether the machine itself has a fault, as opposed to its network.
    pub(super) fn is_faulty(&self, host: Host) -> bool {
        self.faults
            .iter()
            .any(|(faulty, fault)| *faulty == host && !matches!(fault, Fault::CutFrom(_)))
    }

    /// The nodes that an operator can query.
    pub(super) fn responsive_nodes(&self) -> Vec<usize> {
        // A node opens no port while it waits for its disk at the start.
        let is_starting = |host| {
            self.has(host, &[Fault::StalledDisk])
                && !self.services[&host].stderr().contains("Listening")
        };
        let responds = |host| {
            self.is_running(host)
                && !self.has(host, &[Fault::Frozen, Fault::Suspended, Fault::Stopped])
                && !is_starting(host)
        };
        (0..self.plan.setup.nodes)
            .filter(|node| responds(Host::Node(*node)))
            .collect()
    }

    fn signal(&self, host: Host, signal: Signal) {
        if let Some(process) = self.services.get(&host) {
            process.signal(signal);
        }
    }

    /// The connector's command if the machine has one, and otherwise its service.
    fn program(&self, host: Host) -> Option<Process> {
        let command = self.commands.lock().get(&host).cloned();
        command.or_else(|| self.services.get(&host).cloned())
    }

    fn signal_program(&self, host: Host, signal: Signal) {
        if let Some(program) = self.program(host) {
            program.signal(signal);
        }
    }

    pub(super) fn crash_gateway(&self, host: Host) {
        self.record.add(Event::Fault(host, Fault::Killed));
        self.signal_program(host, Signal::KILL);
        self.record.add(Event::Healed(host, Fault::Killed));
    }

    fn drain(&mut self, host: Host, verb: &str) {
        if let Host::Node(node) = host {
            let command = observer::command(node, &["cluster", verb, &host.name()]);
            self.drains.insert(host, command);
        }
    }

    pub(super) fn inject(&mut self, host: Host, fault: Fault) {
        self.record.add(Event::Fault(host, fault));
        self.faults.push((host, fault));
        let machine = host.machine();
        match fault {
            Fault::Killed => self.signal(host, Signal::KILL),
            Fault::Stopped => self.signal(host, Signal::TERM),
            Fault::Drained => self.drain(host, "drain"),
            Fault::PoweredOff => machine.power_off(),
            Fault::Suspended => machine.freeze(),
            Fault::Frozen => self.signal_program(host, Signal::STOP),
            Fault::CutFrom(peer) => simulation::network().cut(machine.id(), peer.machine().id()),
            Fault::StalledDisk => machine.set_disk(Disk::Stalled),
            Fault::FullDisk => machine.set_disk(Disk::Full),
        }
    }

    /// Returns false if the host has yet to finish stopping or draining.
    pub(super) fn heal(&mut self, host: Host, fault: Fault) -> bool {
        let machine = host.machine();
        match fault {
            Fault::Killed | Fault::Stopped if self.services.contains_key(&host) => return false,
            Fault::Killed | Fault::Stopped => {}
            Fault::Drained if self.drains[&host].status().is_none() => return false,
            Fault::Drained => self.drain(host, "undrain"),
            Fault::PoweredOff => machine.power_on(),
            Fault::Suspended => machine.thaw(),
            Fault::Frozen => self.signal_program(host, Signal::CONT),
            Fault::CutFrom(peer) => simulation::network().heal(machine.id(), peer.machine().id()),
            Fault::StalledDisk | Fault::FullDisk => machine.set_disk(Disk::Working),
        }
        self.faults.retain(|other| *other != (host, fault));
        self.record.add(Event::Healed(host, fault));
        true
    }
}
