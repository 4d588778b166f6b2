//! One simulated node: starts a real registry, and samples it for the checks.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::ServerState;
use parking_lot::Mutex;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep};
use tonic::service::RoutesBuilder;
use tonic::transport::Server;

use super::disk::SimulatedDisk;
use super::network::{PORT, SimulatedDialer};
use super::plan::{AdminRequest, Plan};
use super::record::{Record, Sample};
use super::rng::SeededRng;
use super::{components, network, operators};
use crate::raft::ReplicaState;
use crate::raft::disk::{LogDb, LogDbError, RegistryEnvironment};
use crate::{Config, InitialMember, OnNoQuorum, Registry, Timings};

/// The state of a simulated node that survives its restarts.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) index: usize,
    pub(super) plan: Rc<Plan>,
    pub(super) data_dir: PathBuf,
    pub(super) disk: SimulatedDisk,
    pub(super) record: Rc<RefCell<Record>>,
    /// The number of starts.
    pub(super) boot: Cell<u32>,
    /// When it was last seen without a lease.
    pub(super) without_lease_at: Cell<Option<Instant>>,
    /// True while components connect and disconnect.
    pub(super) is_busy: Rc<Cell<bool>>,
    /// Operators' requests that it has not started yet.
    pub(super) requests: RefCell<VecDeque<AdminRequest>>,
    /// It has lost its data at least once.
    pub(super) was_wiped: Cell<bool>,
    /// Set when the process has exited by itself.
    pub(super) end: Cell<Option<ExitReason>>,
}

/// An expected reason for a process to exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExitReason {
    /// The node was removed on request.
    Removed,
    /// Its identity from before a wipe held its name for too long.
    NameInUse,
}

/// The simulation's time step, and the sampling interval.
pub(super) const TICK: Duration = Duration::from_millis(5);

/// The lease of the simulated nodes.
pub(super) const LEASE: Duration = Duration::from_millis(2500);

/// The name of a node's host, which is `node.name` too.
pub(super) fn name(index: usize) -> String {
    format!("n{}", index + 1)
}

/// If a gap in the lease ends the incarnation, that shows within this time.
const LEASE_LOSS_WINDOW: Duration = Duration::from_secs(5);

impl Node {
    /// True if the incarnation may be ending without the node's knowledge.
    pub(super) fn lost_lease_recently(&self) -> bool {
        self.without_lease_at
            .get()
            .is_some_and(|at| at.elapsed() < LEASE_LOSS_WINDOW)
    }

    /// What runs on the node's host, from its start until its crash.
    pub(super) async fn run(self: Rc<Self>) -> turmoil::Result {
        let boot = self.boot.get() + 1;
        self.boot.set(boot);
        // This instant came from the previous runtime's clock.
        self.without_lease_at.set(None);
        self.requests.take();
        let start = self.plan.starts[self.index];
        sleep(start.saturating_sub(turmoil::sim_elapsed().unwrap_or_default())).await;
        let rng = SeededRng::new(self.plan.seed).fork(1000 * u64::from(boot) + self.index as u64);
        if let Err(reason) = self.serve(rng).await {
            self.ended(reason);
        }
        // Spawned tasks continue until the driver crashes the host.
        std::future::pending().await
    }

    fn ended(&self, reason: String) {
        let is_being_removed = self.record.borrow().removal_requested.contains(&self.index);
        if self.disk.is_off() {
            // Errors are expected after a power cut.
        } else if is_being_removed && reason.contains("was removed from the cluster") {
            self.end.set(Some(ExitReason::Removed));
        } else if self.was_wiped.get() && reason.contains("is in use by node") {
            self.end.set(Some(ExitReason::NameInUse));
        } else {
            self.record.borrow_mut().fail(reason);
        }
    }

    async fn serve(self: &Rc<Self>, rng: SeededRng) -> Result<(), String> {
        let stalls = self
            .plan
            .stalls
            .iter()
            .filter(|(node, _)| *node == self.index);
        let environment = SimulatedMachine {
            rng: Mutex::new(rng.fork(1)),
            disk: self.disk.clone(),
            stalls: stalls.map(|(_, stall)| stall.clone()).collect(),
        };
        let config = self.config();
        let opened = Registry::open_in(config, Arc::new(environment)).await;
        let (registry, services) =
            opened.map_err(|error| format!("{} cannot start: {error}", name(self.index)))?;
        let mut routes = RoutesBuilder::default();
        services.add_to(&mut routes);
        let incoming = network::incoming(self.plan.has_certificates)
            .await
            .map_err(|e| e.to_string())?;
        let server = Server::builder().add_routes(routes.routes());
        tokio::spawn(server.serve_with_incoming(incoming));
        spawn_local(Rc::clone(self).watch(registry.clone()));
        let joined = tokio::select! {
            biased;
            reason = registry.failed() => Err(reason),
            joined = registry.join() => joined.map_err(|error| error.to_string()),
        };
        joined.map_err(|reason| format!("{} cannot join: {reason}", name(self.index)))?;
        components::start(self, &registry, &rng);
        spawn_local(operators::serve(Rc::clone(self), registry.clone()));
        let reason = registry.failed().await;
        Err(format!("{} has failed: {reason}", name(self.index)))
    }

    fn config(&self) -> Config {
        let address = |index| format!("{}:{PORT}", name(index));
        let initial_members = (0..self.plan.initial_members).map(|index| InitialMember {
            name: name(index),
            address: address(index),
        });
        let is_initial = self.index < self.plan.initial_members;
        Config {
            cluster: "simulated".to_owned(),
            node: name(self.index),
            advertise: address(self.index),
            hosts: [components::host()].into(),
            secret: Default::default(),
            members: initial_members.filter(|_| is_initial).collect(),
            seeds: (!is_initial).then(|| (0..self.plan.initial_members).map(address).collect()),
            voters: self.plan.voters,
            data_dir: self.data_dir.clone(),
            timings: Timings {
                lease: LEASE,
                heartbeat: Duration::from_millis(100),
                election_min: Duration::from_millis(400),
                election_max: Duration::from_millis(800),
                snapshot_entries: self.plan.snapshot_entries,
                ..Timings::default()
            },
            dialer: Arc::new(SimulatedDialer {
                has_certificates: self.plan.has_certificates,
            }),
            on_no_quorum: OnNoQuorum::Refuse,
        }
    }

    /// Samples the node every tick, for the checks.
    async fn watch(self: Rc<Self>, registry: Registry) {
        // The metrics show an empty vote until Raft has read the stored one.
        let _ = registry.core.raft.metrics().changed().await;
        let alive = registry.incarnation();
        let mut table = Rc::default();
        let mut applied = None;
        loop {
            let metrics = registry.core.raft.metrics().borrow().clone();
            let membership = metrics.membership_config.membership();
            registry.core.replica.read(|state: &ReplicaState| {
                if state.applied != applied {
                    applied = state.applied;
                    table = Rc::new(state.table.clone());
                }
            });
            self.record
                .borrow_mut()
                .identities
                .insert(self.index, registry.node_id());
            let sample = Sample {
                at: turmoil::sim_elapsed().unwrap_or_default(),
                node: self.index,
                boot: self.boot.get(),
                id: registry.node_id(),
                vote: metrics.vote,
                leads: metrics.state == ServerState::Leader,
                applied,
                table: Rc::clone(&table),
                alive: *alive.borrow(),
                lease_runs: registry.has_valid_lease(),
                members: membership.nodes().map(|(id, _)| *id).collect(),
                voters: membership.get_joint_config().clone(),
            };
            self.record.borrow_mut().samples.push(sample);
            sleep(TICK).await;
        }
    }
}

/// The environment of a simulated node.
#[derive(Debug)]
struct SimulatedMachine {
    rng: Mutex<SeededRng>,
    disk: SimulatedDisk,
    stalls: Vec<Range<Duration>>,
}

impl RegistryEnvironment for SimulatedMachine {
    fn random(&self) -> io::Result<u64> {
        Ok(self.rng.lock().next())
    }

    fn open_log(self: Arc<Self>, _path: &Path, node: u64) -> Result<LogDb, LogDbError> {
        // A new log is created under a temporary name, and then renamed.
        if self.disk.is_empty() {
            let unfinished = SimulatedDisk::default();
            drop(unfinished.open_log(node)?);
            self.disk.rename_from(&unfinished);
        }
        self.disk.open_log(node)
    }

    fn disk_ready(&self) -> BoxFuture<'_, ()> {
        let now = || turmoil::sim_elapsed().unwrap_or_default();
        Box::pin(async move {
            while let Some(stall) = self.stalls.iter().find(|stall| stall.contains(&now())) {
                sleep(stall.end - now()).await;
            }
        })
    }

    fn has_threads(&self) -> bool {
        false
    }
}
