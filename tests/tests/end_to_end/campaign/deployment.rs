//! The machines of a run: their files, their processes and their current faults.

use std::collections::BTreeMap;
use std::fs;
use std::process::ExitStatus;
use std::sync::Arc;

use anyhow::Result;
use parking_lot::Mutex;
use rustix::process::Signal;
use switchyard_tests::simulation::{self, Disk, Process};
use tempfile::TempDir;

use super::config::{self, DOMAIN, Port, SECRET};
use super::models::{self, gateway, server};
use super::plan::{Plan, StaleFile};
use super::record::{Event, Exit, Fault, Host, Record, RunId};

pub(super) struct Deployment {
    plan: Plan,
    record: Record,
    dir: TempDir,
    /// The process that each machine's service manager runs.
    services: BTreeMap<Host, Process>,
    starts: BTreeMap<Host, usize>,
    /// The latest command of each connector.
    commands: Arc<Mutex<BTreeMap<Host, Process>>>,
    faults: Vec<(Host, Fault)>,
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
            faults: Vec::new(),
            log_positions: BTreeMap::new(),
        };
        fs::write(deployment.path("secret"), SECRET)?;
        for node in 0..plan.setup.nodes {
            deployment.write_file(node, plan.setup.stale.map(|(_, file)| file), &[SECRET])?;
        }
        for copy in 0..plan.setup.copies {
            let (commands, record, settings) = (
                Arc::clone(&deployment.commands),
                record.clone(),
                plan.gateway,
            );
            // Half of the gateways report a crash in their exit status.
            let crash_status = (plan.traffic.seed % 2) as u8;
            simulation::install(&format!("gateway{copy}"), move |_| {
                commands.lock().insert(Host::Copy(copy), Process::current());
                let status = models::main(gateway::run(settings, copy, None, record.clone()));
                let crash = Event::Ended(RunId(Process::current().id()), Exit::Poisoned);
                record
                    .latest(|event| (*event == crash).then_some(crash_status))
                    .unwrap_or(status)
            });
        }
        Ok(deployment)
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    fn write_file(&self, node: usize, stale: Option<StaleFile>, secrets: &[&str]) -> Result<()> {
        let text = config::node_file(&self.plan.setup, node, stale, secrets);
        Ok(fs::write(self.path(&format!("node{node}.toml")), text)?)
    }

    /// Gives the gateway these secrets on all nodes but the stale one.
    pub(super) fn reload(&self, secrets: &[&str]) -> Result<()> {
        let setup = self.plan.setup;
        self.record.add(Event::Reloaded);
        for node in (0..setup.nodes).filter(|node| setup.stale_file(*node).is_none()) {
            self.write_file(node, None, secrets)?;
            self.signal(Host::Node(node), Signal::HUP);
        }
        Ok(())
    }

    pub(super) fn start(&mut self, host: Host) {
        let starts = *self
            .starts
            .entry(host)
            .and_modify(|count| *count += 1)
            .or_default();
        let (plan, record, setup) = (self.plan.clone(), self.record.clone(), self.plan.setup);
        let (machine, name) = (host.machine(), host.name());
        let nth_node = |copy: usize, index| (setup.first_nodes[copy] + index) % setup.nodes;
        let process =
            match host {
                Host::Server => machine.spawn(&name, move || {
                    models::main(server::run(plan, starts, record))
                }),
                Host::Node(_) => machine.switchyard(
                    &name,
                    ["serve", "--config", &self.path(&format!("{name}.toml"))],
                ),
                Host::Copy(copy) if setup.has_connectors => {
                    let mut arguments = vec![
                        "connect".to_owned(),
                        format!("--domain={DOMAIN}"),
                        format!("--listen={}", Port::Connector.of(copy)),
                        format!("--password-file={}", self.path("secret")),
                    ];
                    arguments.extend((0..setup.nodes).map(|index| {
                        format!("--node={}", Port::Components.of(nth_node(copy, index)))
                    }));
                    arguments.extend(["--".to_owned(), format!("gateway{copy}")]);
                    machine.switchyard(&name, arguments)
                }
                Host::Copy(copy) => {
                    let node = Some(nth_node(copy, starts));
                    machine.spawn(&name, move || {
                        models::main(gateway::run(plan.gateway, copy, node, record))
                    })
                }
            };
        self.services.insert(host, process);
    }

    /// Records the nodes that the connectors have moved to.
    fn follow_connectors(&mut self) {
        for (host, process) in &self.services {
            let Host::Copy(copy) = *host else { continue };
            let log = process.stderr();
            let position = self.log_positions.insert(process.id(), log.len());
            let logins = log[position.unwrap_or(0)..].lines().filter(|line| {
                line.contains("Instance registered") || line.contains("Component resumed")
            });
            for line in logins {
                let is_named =
                    |node: &usize| line.contains(&Port::Components.of(*node).to_string());
                let node = (0..self.plan.setup.nodes)
                    .find(is_named)
                    .expect("the line names a node");
                self.record.add(Event::Attached { copy, node });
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
            let has_failed = |status: ExitStatus| host.is_node() && status.code() == Some(1);
            let ended = self.services.remove(&host);
            if ended.is_some() && self.has(host, &[Fault::Stopped]) {
                self.record.add(Event::HasStopped(host));
            }
            if let Some(process) = ended
                && (!is_down && !is_gateway || process.status().is_some_and(has_failed))
            {
                self.record.add(Event::Exited(host));
            }
            if !is_down && !self.has(host, &[Fault::FullDisk]) {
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
                && !self.has(host, &[Fault::Frozen, Fault::Stopped])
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

    pub(super) fn inject(&mut self, host: Host, fault: Fault) {
        self.record.add(Event::Fault(host, fault));
        self.faults.push((host, fault));
        let machine = host.machine();
        match fault {
            Fault::Killed => self.signal(host, Signal::KILL),
            Fault::Stopped => self.signal(host, Signal::TERM),
            Fault::PoweredOff => machine.power_off(),
            Fault::Frozen => self.signal_program(host, Signal::STOP),
            Fault::CutFrom(peer) => simulation::network().cut(machine.id(), peer.machine().id()),
            Fault::StalledDisk => machine.set_disk(Disk::Stalled),
            Fault::FullDisk => machine.set_disk(Disk::Full),
        }
    }

    /// Returns false if the host has yet to finish stopping.
    pub(super) fn heal(&mut self, host: Host, fault: Fault) -> bool {
        let machine = host.machine();
        match fault {
            Fault::Killed | Fault::Stopped if self.services.contains_key(&host) => return false,
            Fault::Killed | Fault::Stopped => {}
            Fault::PoweredOff => machine.power_on(),
            Fault::Frozen => self.signal_program(host, Signal::CONT),
            Fault::CutFrom(peer) => simulation::network().heal(machine.id(), peer.machine().id()),
            Fault::StalledDisk | Fault::FullDisk => machine.set_disk(Disk::Working),
        }
        self.faults.retain(|other| *other != (host, fault));
        self.record.add(Event::Healed(host, fault));
        true
    }
}
