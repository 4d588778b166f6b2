//! Carries out a plan.

use std::mem;
use std::time::Duration;

use anyhow::{Result, ensure};
use switchyard_tests::os::thread;
use switchyard_tests::simulation::{self, Machine, elapsed};

use super::config::SECRET;
use super::deployment::Deployment;
use super::models::{self, other_team};
use super::observer::{self, Counters, StatusPoller};
use super::plan::{
    Action, Packets, Peers, Plan, SECOND, Setup, StaleFile, Step, TRAFFIC_START, Target,
};
use super::poor_network;
use super::record::{Event, Fault, History, Host, Party, Record};

const TICK: Duration = Duration::from_millis(100);
const IDLE_TIME: Duration = Duration::from_secs(4);
/// The time for the last stanzas to have their outcome, and for that to be acknowledged.
const DRAIN_TIME: Duration = Duration::from_secs(3);

struct Driver<'a> {
    plan: &'a Plan,
    record: Record,
    deployment: Deployment,
    status: StatusPoller,
    /// When each fault ends.
    repairs: Vec<(Duration, Host, Fault)>,
    /// The nodes that a rolling restart has yet to stop, and the one that it waits for.
    to_restart: Vec<usize>,
    restarting: Option<usize>,
    /// What the nodes' files say now.
    files: Setup,
    is_rotating: bool,
    /// Just before the latest step.
    leader: Option<usize>,
}

pub(super) fn run(plan: &Plan) -> Result<History> {
    let record = Record::default();
    let mut driver = Driver {
        plan,
        deployment: Deployment::new(plan, &record)?,
        record,
        status: StatusPoller::default(),
        repairs: Vec::new(),
        to_restart: Vec::new(),
        restarting: None,
        files: plan.setup,
        is_rotating: false,
        leader: None,
    };
    poor_network::publish_names(&plan.setup)?;
    driver.deploy()?;
    poor_network::begin(&plan.setup);
    for step in &plan.steps {
        // Asking takes time, so it must not delay the step.
        driver.run_until(step.at - TICK)?;
        driver.leader = observer::leader(&driver.deployment.responsive_nodes());
        driver.run_until(step.at)?;
        driver.take(step)?;
    }
    driver.run_until(plan.healed)?;
    driver.to_restart.clear();
    if driver.files.stale.take().is_some() {
        driver.reload()?;
    }
    driver.run_until(plan.healthy)?;
    let repairs = &driver.repairs;
    ensure!(repairs.is_empty(), "a process does not stop: {repairs:?}");
    let commands = Vec::from_iter((0..plan.setup.nodes).map(observer::start_status));
    driver.run_until(plan.traffic_end() + DRAIN_TIME)?;
    for (node, command) in commands.iter().enumerate() {
        for row in observer::rows_of(node, command) {
            driver.record.add(Event::FinalStatus(row));
        }
    }
    driver.measure_idle()?;
    Ok(driver.record.take())
}

impl Driver<'_> {
    fn nodes(&self) -> impl Iterator<Item = Host> + use<> {
        (0..self.plan.setup.nodes).map(Host::Node)
    }

    fn deploy(&mut self) -> Result<()> {
        let setup = self.plan.setup;
        for host in [Host::Server].into_iter().chain(self.nodes()) {
            self.deployment.start(host);
        }
        let (first, server) = (Host::Node(0).machine().id(), Host::Server.machine().id());
        if setup.is_uplink_apart {
            simulation::network().cut(first, server);
        }
        self.run_until(4 * SECOND)?;
        simulation::network().heal(first, server);
        if setup.stale.is_some() {
            self.reload()?;
        }
        self.deployment.start(Host::Bots);
        // The other team comes first, because a connected gateway would keep it out anyway.
        if let Some((node, StaleFile::NoTable)) = setup.stale {
            self.run_until(elapsed() + SECOND)?;
            let work = other_team::use_gateway_name(node, self.record.clone());
            Machine::current().spawn("other-team", || models::main(work));
        }
        for copy in 0..setup.copies {
            self.run_until(elapsed() + SECOND)?;
            self.deployment.start(Host::Copy(copy));
        }
        self.run_until(TRAFFIC_START - IDLE_TIME - TICK)?;
        self.measure_idle()
    }

    fn reload(&self) -> Result<()> {
        let secrets = &[SECRET, "the next secret"][..=usize::from(self.is_rotating)];
        self.deployment.reload(&self.files, secrets)
    }

    fn measure_idle(&mut self) -> Result<()> {
        let nodes = self.deployment.responsive_nodes();
        let before = Counters::read(&nodes)?;
        self.run_until(elapsed() + IDLE_TIME)?;
        let idle = Counters::read(&nodes)?.since(&before);
        self.record.add(Event::Idle(idle));
        Ok(())
    }

    fn run_until(&mut self, time: Duration) -> Result<()> {
        while elapsed() < time {
            thread::sleep(TICK.min(time - elapsed()));
            self.repairs.retain(|&(due, host, fault)| {
                due > elapsed() || !self.deployment.heal(host, fault)
            });
            self.deployment.supervise();
            self.continue_restart();
            let key = match self.plan.step_at(Action::ChangePolicy, elapsed()) {
                Some(_) => "balance = \"sender\"",
                None => self.plan.setup.key,
            };
            if mem::replace(&mut self.files.key, key) != key {
                self.reload()?;
            }
            if self.plan.row.is_some() && (TRAFFIC_START..self.plan.healthy).contains(&elapsed()) {
                let nodes = self.deployment.responsive_nodes();
                self.status.poll(&nodes, &self.record);
            }
        }
        Ok(())
    }

    /// Stops the next node of a rolling restart once the previous one is ready.
    fn continue_restart(&mut self) {
        self.restarting.take_if(|node| {
            !self.deployment.is_faulty(Host::Node(*node)) && observer::is_ready(*node)
        });
        if self.restarting.is_none()
            && let Some(node) = self.to_restart.pop()
            && self.inject(Host::Node(node), Fault::Stopped, Duration::ZERO)
        {
            self.restarting = Some(node);
        }
    }

    /// A machine has one fault at a time, apart from those of its network.
    fn inject(&mut self, host: Host, fault: Fault, lasts: Duration) -> bool {
        let is_taken = match fault {
            Fault::CutFrom(_) => self.deployment.has(host, &[fault]),
            _ => self.deployment.is_faulty(host),
        };
        if is_taken {
            simulation::note(format_args!("{host:?} has a fault already"));
            return false;
        }
        self.deployment.inject(host, fault);
        self.repairs.push((elapsed() + lasts, host, fault));
        true
    }

    fn take(&mut self, step: &Step) -> Result<()> {
        let hosts = self.resolve(step.target);
        self.record.add(Event::Step {
            hosts: hosts.clone(),
            leader: self.leader,
        });
        let fault = match step.action {
            Action::Kill => Fault::Killed,
            Action::Stop => Fault::Stopped,
            Action::Drain => Fault::Drained,
            Action::Suspend => Fault::Suspended,
            Action::PowerLoss => Fault::PoweredOff,
            Action::Freeze => Fault::Frozen,
            Action::StallDisk => Fault::StalledDisk,
            Action::FillDisk => Fault::FullDisk,
            Action::Crash => {
                if !self.deployment.is_faulty(hosts[0]) {
                    self.deployment.crash_gateway(hosts[0]);
                }
                return Ok(());
            }
            Action::Partition(peers, packets) => {
                self.partition(hosts[0], peers, packets, step.lasts);
                return Ok(());
            }
            Action::RotateSecret => {
                self.is_rotating = !self.is_rotating;
                return self.reload();
            }
            // These take effect elsewhere, by the plan.
            Action::MissReload | Action::ChangePolicy | Action::StallReceiver(_) => return Ok(()),
            Action::RollingRestart => {
                self.to_restart = (0..self.plan.setup.nodes).collect();
                return Ok(());
            }
        };
        for host in hosts {
            self.inject(host, fault, step.lasts);
        }
        // An idle node does not notice the state of its disk.
        if matches!(fault, Fault::StalledDisk | Fault::FullDisk)
            && let Some(node) = self.deployment.responsive_nodes().pop()
        {
            Machine::current().spawn("script", move || models::main(other_team::visit(node)));
        }
        Ok(())
    }

    fn partition(&mut self, host: Host, peers: Peers, packets: Packets, lasts: Duration) {
        // The nodes after `host` come first.
        let mut nodes = Vec::from_iter(self.nodes().filter(|node| *node != host));
        nodes.sort_by_key(|node| *node < host);
        let nodes = nodes.into_iter();
        let copies = (0..self.plan.setup.copies).map(Host::Copy);
        let peers: Vec<Host> = match peers {
            Peers::OneNode => nodes.take(1).collect(),
            Peers::Nodes => nodes.collect(),
            Peers::Server => vec![Host::Server],
            Peers::Everybody => nodes
                .chain(copies)
                .chain([Host::Server, Host::Bots])
                .collect(),
        };
        for peer in peers {
            if packets != Packets::Incoming {
                self.inject(host, Fault::CutFrom(peer), lasts);
            }
            if packets != Packets::Outgoing {
                self.inject(peer, Fault::CutFrom(host), lasts);
            }
        }
    }

    fn resolve(&self, target: Target) -> Vec<Host> {
        let node = match target {
            Target::Server => return vec![Host::Server],
            Target::AllNodes => return self.nodes().collect(),
            Target::OtherNodes(spared) => {
                return (self.nodes().filter(|it| *it != Host::Node(spared))).collect();
            }
            Target::ActiveCopy => return vec![self.active_copy()],
            Target::Node(node) => Some(node),
            Target::Leader => self.leader,
            Target::GatewayNode => {
                let active = self.active_copy();
                self.record.latest(|event| match *event {
                    Event::CopyAttached(copy, node) if Host::Copy(copy) == active => Some(node),
                    _ => None,
                })
            }
            Target::UplinkNode => self.record.latest(|event| match event {
                Event::Attached(Party::Server, node) => Some(*node),
                _ => None,
            }),
        };
        vec![Host::Node(node.unwrap_or(0))]
    }

    /// The copy that has last admitted a user.
    fn active_copy(&self) -> Host {
        let active = self.record.latest(|event| match event {
            Event::Admitted(_, run) => Some(*run),
            _ => None,
        });
        let host = self.record.latest(|event| match event {
            Event::Started(run, host) if Some(*run) == active => Some(*host),
            _ => None,
        });
        host.unwrap_or(Host::Copy(0))
    }
}
