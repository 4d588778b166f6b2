//! Drives one run: steps the simulation, injects faults and applies the checks.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, UNIX_EPOCH};

use tempfile::TempDir;
use turmoil::Sim;

use super::checks::Check;
use super::linearizability::Verdict;
use super::node::{ExitReason, Node, TICK, name};
use super::plan::{AdminRequest, Fault, Plan};
use super::record::{Record, Sample};
use super::rng::SeededRng;
use super::{checks, linearizability};

/// One run: a fault phase in which the invariants must hold, then a recovery phase in which the
/// cluster must converge.
pub(super) struct Run {
    plan: Rc<Plan>,
    sim: Sim<'static>,
    nodes: Vec<Rc<Node>>,
    record: Rc<RefCell<Record>>,
    is_busy: Rc<Cell<bool>>,
    checks: Vec<Box<dyn Check>>,
    /// The last sample of each running node.
    last: BTreeMap<usize, Sample>,
    rng: SeededRng,
    _dir: TempDir,
}

/// The result of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Outcome {
    /// Why the run failed.
    pub(super) failure: Option<String>,
    /// The number and the hash of its events.
    pub(super) fingerprint: (u64, u64),
    /// The time from the last fault to convergence.
    pub(super) recovery: Duration,
}

/// Limit for convergence. A connection that lost data alone takes 7 s to be aborted.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(40);

/// How often operators add the nodes that wait for admission.
const ADD_INTERVAL: Duration = Duration::from_secs(3);

/// Runs a plan to its end.
pub(super) fn run(plan: Plan, is_verbose: bool) -> Outcome {
    let mut run = Run::new(plan, is_verbose);
    let failure = run.execute().err();
    let recovery = run.sim.elapsed().saturating_sub(run.plan.heal_at);
    let record = run.record.borrow();
    Outcome {
        failure,
        fingerprint: record.fingerprint(),
        recovery,
    }
}

impl Run {
    fn new(plan: Plan, is_verbose: bool) -> Self {
        let mut sim = turmoil::Builder::new()
            .rng_seed(plan.seed)
            .epoch(UNIX_EPOCH)
            .tick_duration(TICK)
            .simulation_duration(Duration::MAX)
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(plan.latency)
            .tcp_capacity(1024)
            .build();
        let dir = tempfile::tempdir().unwrap();
        let record: Rc<RefCell<Record>> = Rc::default();
        record.borrow_mut().is_verbose = is_verbose;
        let plan = Rc::new(plan);
        let is_busy = Rc::new(Cell::new(true));
        let nodes: Vec<_> = (0..plan.nodes)
            .map(|index| {
                Rc::new(Node {
                    index,
                    plan: Rc::clone(&plan),
                    data_dir: dir.path().join(name(index)),
                    disk: Default::default(),
                    record: Rc::clone(&record),
                    boot: Cell::new(0),
                    without_lease_at: Cell::new(None),
                    is_busy: Rc::clone(&is_busy),
                    requests: RefCell::default(),
                    was_wiped: Cell::new(false),
                    end: Cell::new(None),
                })
            })
            .collect();
        for node in &nodes {
            let node = Rc::clone(node);
            sim.host(name(node.index), move || Rc::clone(&node).run());
        }
        Self {
            sim,
            nodes,
            record,
            is_busy,
            checks: checks::all(),
            last: BTreeMap::new(),
            rng: SeededRng::new(plan.seed).fork(2),
            plan,
            _dir: dir,
        }
    }

    fn execute(&mut self) -> Result<(), String> {
        for (at, fault) in self.plan.faults.clone() {
            while self.sim.elapsed() < at {
                self.step()?;
            }
            self.inject(&fault);
        }
        while self.sim.elapsed() < self.plan.heal_at {
            self.step()?;
        }
        self.heal();
        self.recover()?;
        self.check_histories()
    }

    /// Advances one tick, and checks the new samples.
    fn step(&mut self) -> Result<(), String> {
        self.sim.step().map_err(|error| error.to_string())?;
        for node in self.nodes.clone() {
            if node.disk.is_off() || node.end.get().is_some() {
                self.crash(&node);
            }
            // Restart it, as a process supervisor would.
            if node.end.get() == Some(ExitReason::NameInUse) {
                node.end.set(None);
                self.restart(&node);
            }
        }
        let samples = std::mem::take(&mut self.record.borrow_mut().samples);
        for sample in samples {
            for check in &mut self.checks {
                check.observe(&sample)?;
            }
            self.note(&sample);
            self.last.insert(sample.node, sample);
        }
        self.record.borrow_mut().broken.take().map_or(Ok(()), Err)
    }

    /// Traces the changes since the node's last sample.
    fn note(&self, sample: &Sample) {
        let is_same = self.last.get(&sample.node).is_some_and(|last| {
            last.boot == sample.boot
                && last.vote == sample.vote
                && last.applied == sample.applied
                && last.alive == sample.alive
        });
        if !is_same {
            let Sample {
                at,
                vote,
                leads,
                applied,
                alive,
                ..
            } = sample;
            let applied = applied.map_or(0, |applied| applied.index);
            self.record.borrow_mut().event(format_args!(
                "{at:?} {} vote {vote} leads {leads} applied {applied} alive {alive:?}",
                name(sample.node),
            ));
        }
    }

    /// Repairs all links, and restarts all nodes that were not removed.
    fn heal(&mut self) {
        let at = self.sim.elapsed();
        self.record.borrow_mut().event(format_args!("{at:?} heal"));
        for a in 0..self.nodes.len() {
            for b in 0..a {
                self.inject(&Fault::Repair(a, b));
            }
            if self.nodes[a].end.get() != Some(ExitReason::Removed) {
                self.inject(&Fault::Restart(a));
            }
        }
    }

    /// Runs until the cluster converges. The workload continues for a while, and then stops.
    fn recover(&mut self) -> Result<(), String> {
        let end = self.plan.heal_at + RECOVERY_TIMEOUT;
        let rest_at = self.plan.heal_at + RECOVERY_TIMEOUT / 10;
        let mut add_at = rest_at;
        loop {
            self.step()?;
            let now = self.sim.elapsed();
            if self.plan.has_certificates && now >= add_at {
                self.add_waiting_nodes();
                add_at = now + ADD_INTERVAL;
            }
            if now < rest_at {
                continue;
            }
            self.is_busy.set(false);
            match checks::converged(
                &self.plan,
                &self.removed(),
                &self.last,
                &self.record.borrow(),
            ) {
                Ok(()) => return Ok(()),
                Err(reason) if now > end => return Err(format!("never came right: {reason}")),
                Err(_) => {}
            }
        }
    }

    /// Has an operator add the waiting nodes, because removed ones are not admitted automatically.
    fn add_waiting_nodes(&mut self) {
        let is_joined = |node: &Rc<Node>| {
            let last = self.last.get(&node.index);
            last.is_some_and(|last| last.alive.is_some())
        };
        let (joined, waiting): (Vec<_>, Vec<_>) = self.nodes.iter().cloned().partition(is_joined);
        let waiting = waiting.iter().filter(|node| node.end.get().is_none());
        let requests: Vec<_> = waiting.map(|node| AdminRequest::Add(node.index)).collect();
        for request in requests {
            if let Some(via) = joined.first() {
                self.inject(&Fault::Admin(via.index, request));
            }
        }
    }

    fn check_histories(&self) -> Result<(), String> {
        let record = self.record.borrow();
        for ((domain, node), operations) in record.history.cells() {
            match linearizability::check(operations) {
                Verdict::Linearizable => {}
                Verdict::Violation(operation) => {
                    let node = name(node);
                    return Err(format!(
                        "what {node} holds of {domain} is not linearizable: {operation:?} in \
                         {operations:#?}"
                    ));
                }
                Verdict::Undecided => {
                    let node = name(node);
                    return Err(format!(
                        "whether what {node} holds of {domain} is linearizable was not decided: \
                         raise the limit of steps"
                    ));
                }
            }
        }
        Ok(())
    }
}

// === faults ===

impl Run {
    fn inject(&mut self, fault: &Fault) {
        let at = self.sim.elapsed();
        self.record
            .borrow_mut()
            .event(format_args!("{at:?} {fault:?}"));
        match *fault {
            Fault::Cut(a, b) => self.sim.partition(name(a), name(b)),
            Fault::CutOneWay(a, b) => self.sim.partition_oneway(name(a), name(b)),
            Fault::Hold(a, b) => self.sim.hold(name(a), name(b)),
            Fault::Slow(a, b, latency) => {
                self.sim
                    .set_link_max_message_latency(name(a), name(b), latency);
            }
            Fault::Repair(a, b) => {
                let latency = self.plan.latency;
                self.sim
                    .set_link_max_message_latency(name(a), name(b), latency);
                self.sim.release(name(a), name(b));
                self.sim.repair(name(a), name(b));
            }
            Fault::Crash(node) => {
                let node = Rc::clone(&self.nodes[node]);
                self.crash(&node);
            }
            Fault::CrashAtWrite(node, writes) => self.nodes[node].disk.cut_power_after(writes),
            Fault::Wipe(node) => {
                let node = Rc::clone(&self.nodes[node]);
                self.crash(&node);
                self.wipe(&node);
            }
            Fault::Admin(via, request) => {
                if let AdminRequest::Remove(of) = request {
                    self.record.borrow_mut().request_removal(of);
                }
                self.nodes[via].requests.borrow_mut().push_back(request);
            }
            Fault::Restart(node) => {
                let node = Rc::clone(&self.nodes[node]);
                if node.end.get() == Some(ExitReason::Removed) {
                    self.wipe(&node);
                }
                // Cancel a power cut that has not triggered yet.
                node.disk.keep_power();
                if !self.sim.is_host_running(name(node.index)) {
                    self.restart(&node);
                }
            }
        }
    }

    fn crash(&mut self, node: &Node) {
        if !self.sim.is_host_running(name(node.index)) {
            return;
        }
        node.disk.cut_power();
        self.sim.crash(name(node.index));
        self.last.remove(&node.index);
        self.record.borrow_mut().crashed(node.index);
    }

    /// Turns the powered-off node into a new one of the same name.
    fn wipe(&self, node: &Node) {
        node.disk.replace();
        // The directory is missing if the node never started.
        let _missing = std::fs::remove_dir_all(&node.data_dir);
        node.was_wiped.set(true);
        node.end.set(None);
    }

    /// The nodes that were removed and have not come back.
    fn removed(&self) -> BTreeSet<usize> {
        let nodes = self.nodes.iter();
        let removed = nodes.filter(|node| node.end.get() == Some(ExitReason::Removed));
        removed.map(|node| node.index).collect()
    }

    fn restart(&mut self, node: &Node) {
        node.disk.restore_power(&mut self.rng);
        self.sim.bounce(name(node.index));
    }
}
