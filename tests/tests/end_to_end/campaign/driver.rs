//! Carries out a plan.

use std::time::Duration;

use anyhow::{Result, ensure};
use switchyard_tests::os::thread;
use switchyard_tests::simulation::{self, Machine, elapsed};

use super::config::SECRET;
use super::deployment::Deployment;
use super::models::{self, other_team};
use super::observer::{self, Counters, StatusPoller};
use super::plan::{
    Action, Packets, Peers, Plan, SECOND, SERVICE_LIMIT, START_TIME, StaleFile, Step,
    TRAFFIC_START, Target,
};
use super::poor_network;
use super::record::{Entry, Event, Fault, Host, Place, Record};

const TICK: Duration = Duration::from_millis(200);
const IDLE_TIME: Duration = Duration::from_secs(4);
/// The time for the last messages to have their outcome.
const DRAIN_TIME: Duration = Duration::from_secs(8);

struct Driver<'a> {
    plan: &'a Plan,
    record: Record,
    deployment: Deployment,
    status: StatusPoller,
    /// When each temporary fault ends.
    repairs: Vec<(Duration, Host, Fault)>,
    /// The nodes that a rolling restart has yet to stop, and the one that it waits for.
    to_restart: Vec<usize>,
    restarting: Option<usize>,
    is_rotating: bool,
    /// By then the users must be served, and the last messages can have their outcome.
    end: Duration,
}

pub(super) fn run(plan: &Plan) -> Result<Vec<Entry>> {
    let record = Record::default();
    let mut driver = Driver {
        plan,
        deployment: Deployment::new(plan, &record)?,
        record,
        status: StatusPoller::default(),
        repairs: Vec::new(),
        to_restart: Vec::new(),
        restarting: None,
        is_rotating: false,
        end: plan.traffic.end,
    };
    poor_network::publish_names(&plan.setup)?;
    driver.deploy()?;
    poor_network::begin(&plan.setup);
    for step in &plan.steps {
        driver.run_until(step.at);
        driver.take(step)?;
    }
    while elapsed() < driver.end.max(driver.record.busy_until()) + DRAIN_TIME {
        driver.run_until(elapsed() + SECOND);
    }
    ensure!(
        driver.repairs.is_empty(),
        "a process does not stop: {:?}",
        driver.repairs
    );
    let mut idle = driver.measure_idle()?;
    // A frozen gateway can be replaced this late (contract B6), and a join can move this late (J5).
    // The run waits for that only once, so that endless moves still fail it.
    if driver.record.last_move() + DRAIN_TIME > elapsed() {
        driver.run_until(elapsed() + SERVICE_LIMIT);
        idle = driver.measure_idle()?;
    }
    driver.record.add(idle);
    Ok(driver.record.entries())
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
        self.run_until(4 * SECOND);
        if setup.stale.is_some() {
            self.deployment.reload(&[SECRET])?;
        }
        // The other team comes first, because a connected gateway would keep it out anyway.
        if let Some((node, StaleFile::NoTable)) = setup.stale {
            self.run_until(elapsed() + SECOND);
            let work = other_team::use_gateway_name(node, self.record.clone());
            Machine::current().spawn("other-team", || models::main(work));
        }
        for copy in 0..setup.copies {
            self.run_until(elapsed() + SECOND);
            self.deployment.start(Host::Copy(copy));
        }
        self.run_until(TRAFFIC_START - IDLE_TIME - TICK);
        let idle = self.measure_idle()?;
        self.record.add(idle);
        Ok(())
    }

    fn measure_idle(&mut self) -> Result<Event> {
        let nodes = self.deployment.responsive_nodes();
        let before = Counters::read(&nodes)?;
        self.run_until(elapsed() + IDLE_TIME);
        Ok(Event::Idle(Counters::read(&nodes)?.since(&before)))
    }

    fn run_until(&mut self, time: Duration) {
        while elapsed() < time {
            thread::sleep(TICK.min(time - elapsed()));
            self.repairs.retain(|&(due, host, fault)| {
                due > elapsed() || !self.deployment.heal(host, fault)
            });
            self.deployment.supervise();
            if (TRAFFIC_START..self.plan.traffic.end).contains(&elapsed()) {
                self.continue_restart();
                self.status
                    .poll(&self.deployment.responsive_nodes(), &self.record);
            }
        }
    }

    /// Stops the next node of a rolling restart once the previous one is ready.
    fn continue_restart(&mut self) {
        self.restarting.take_if(|node| {
            !self.deployment.is_faulty(Host::Node(*node)) && observer::is_ready(*node)
        });
        if self.restarting.is_none()
            && let Some(node) = self.to_restart.pop()
            && self.inject(Host::Node(node), Fault::Stopped, Some(Duration::ZERO))
        {
            self.restarting = Some(node);
        }
    }

    /// A machine has one fault at a time, apart from those of its network.
    fn inject(&mut self, host: Host, fault: Fault, lasts: Option<Duration>) -> bool {
        let is_taken = match fault {
            Fault::CutFrom(_) => self.deployment.has(host, &[fault]),
            _ => self.deployment.is_faulty(host),
        };
        if is_taken {
            simulation::note(format_args!("{host:?} has a fault already"));
            return false;
        }
        self.deployment.inject(host, fault);
        self.repairs
            .extend(lasts.map(|time| (elapsed() + time, host, fault)));
        true
    }

    fn take(&mut self, step: &Step) -> Result<()> {
        let hosts = self.resolve(step.target);
        let fault = match step.action {
            Action::Kill => Fault::Killed,
            Action::Stop => Fault::Stopped,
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
            Action::Reload => {
                self.is_rotating = !self.is_rotating;
                return self.deployment.reload(if self.is_rotating {
                    &[SECRET, "the next secret"]
                } else {
                    &[SECRET]
                });
            }
            Action::RollingRestart => {
                self.to_restart = (0..self.plan.setup.nodes).collect();
                return Ok(());
            }
        };
        for host in hosts {
            self.inject(host, fault, step.lasts);
        }
        if (fault, step.target, step.lasts) == (Fault::Frozen, Target::ActiveCopy, None)
            && self.is_gateway_starting()
        {
            self.end = self.end.max(elapsed() + START_TIME + SERVICE_LIMIT);
        }
        // An idle node does not notice the state of its disk.
        if matches!(fault, Fault::StalledDisk | Fault::FullDisk)
            && let Some(node) = self.deployment.responsive_nodes().pop()
        {
            Machine::current().spawn("script", move || models::main(other_team::visit(node)));
        }
        Ok(())
    }

    fn partition(&mut self, host: Host, peers: Peers, packets: Packets, lasts: Option<Duration>) {
        let nodes = self.nodes().filter(|node| *node != host);
        let copies = (0..self.plan.setup.copies).map(Host::Copy);
        let peers: Vec<Host> = match peers {
            Peers::OneNode => nodes.take(1).collect(),
            Peers::Nodes => nodes.collect(),
            Peers::Server => vec![Host::Server],
            Peers::Everybody => nodes.chain(copies).chain([Host::Server]).collect(),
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
        let with_highest =
            |metric| observer::node_with_highest(metric, &self.deployment.responsive_nodes());
        let node = match target {
            Target::Server => return vec![Host::Server],
            Target::AllNodes => return self.nodes().collect(),
            Target::ActiveCopy => return vec![Host::Copy(self.active_copy().unwrap_or(0))],
            Target::Node(node) => Some(node),
            Target::Leader => with_highest("switchyard_raft_is_leader"),
            Target::GatewayNode => with_highest("switchyard_component_sent_stanzas_per_second"),
            Target::UplinkNode => self.record.latest(|event| match event {
                Event::UplinkOpened(uplink) => Some(uplink.node),
                _ => None,
            }),
        };
        vec![Host::Node(node.unwrap_or(0))]
    }

    fn is_gateway_starting(&self) -> bool {
        let is_starting = self.record.latest(|event| match event {
            Event::Started { .. } => Some(true),
            Event::Connected { .. } => Some(false),
            _ => None,
        });
        is_starting == Some(true)
    }

    fn active_copy(&self) -> Option<usize> {
        let active = self.record.latest(|event| match event {
            Event::Arrived(_, Place::Gateway(run)) => Some(*run),
            _ => None,
        })?;
        self.record.latest(|event| match event {
            Event::Started { run, copy } if *run == active => Some(*copy),
            _ => None,
        })
    }
}
