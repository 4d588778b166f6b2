//! The cluster status (contract A6). This file collects it, `diagnosis` finds problems,
//! `differences` compares configurations, and `comparison` keeps the result.

mod comparison;
mod diagnosis;
mod differences;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::timeout;
use tonic::Status;

use self::comparison::Comparison;
use self::diagnosis::Diagnosis;
use crate::NodeId;
use crate::cluster::{Core, Leader, ReadCoalescer, not_the_leader};
use crate::incarnation::OwnLease;
use crate::leader::LeaseManager;
use crate::pb::cluster::node::Role;
use crate::pb::cluster::{Node, StatusResponse};
use crate::pb::peer as pb;

/// Collects the cluster status. Concurrent callers share one round of requests to the peers.
#[derive(Clone)]
pub(crate) struct StatusCollector {
    builder: StatusBuilder,
    coalescer: ReadCoalescer<StatusResponse>,
}

/// Builds the status from local state, the leader's progress and the members' reports.
#[derive(Clone)]
struct StatusBuilder {
    core: Core,
    /// Supplies the progress while this node leads.
    liveness: LeaseManager,
    lease: OwnLease,
    comparison: Arc<Mutex<Comparison>>,
}

/// Maximum wait for the responses of other nodes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// How often configurations are compared in the background.
const COMPARE_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum time between two collections, however many clients ask (contract G3).
const MIN_STATUS_INTERVAL: Duration = Duration::from_millis(20);

// === impl StatusCollector ===

impl StatusCollector {
    pub(crate) fn new(core: Core, liveness: LeaseManager, lease: OwnLease) -> Self {
        let builder = StatusBuilder {
            core,
            liveness,
            lease,
            comparison: Arc::default(),
        };
        let shared = builder.clone();
        let build = move || {
            let builder = shared.clone();
            async move { builder.describe().await }
        };
        let coalescer = ReadCoalescer::new(build, MIN_STATUS_INTERVAL, &builder.core.tasks);
        Self { builder, coalescer }
    }

    /// The number of configuration keys that differ between nodes.
    pub(crate) fn differences(&self) -> usize {
        self.builder.comparison.lock().findings.problems.len()
    }

    /// Compares the configurations periodically for the log and the metrics, once this node has a
    /// profile. Never returns.
    pub(crate) async fn compare_periodically(self) {
        let mut profile = self.builder.core.profile.subscribe();
        // Cannot fail: `self` holds the sender.
        let _ = profile.wait_for(Option::is_some).await;
        loop {
            let _ = timeout(COMPARE_INTERVAL, profile.changed()).await;
            self.describe().await;
        }
    }

    /// The current status of the cluster.
    pub(crate) fn describe(&self) -> BoxFuture<'_, StatusResponse> {
        Box::pin(async move {
            match self.coalescer.read().await {
                Some(status) => status,
                // The node is shutting down.
                None => self.builder.describe().await,
            }
        })
    }
}

// === impl StatusBuilder ===

impl StatusBuilder {
    async fn describe(&self) -> StatusResponse {
        let core = &self.core;
        let progress = fetch_progress(core, &self.liveness);
        let mut comparison = self.comparison.lock().clone();
        let own = core.settings_for(core.id());
        let known = own.digest();
        let (progress, reports) =
            tokio::join!(biased; progress, core.collect_reports(known.as_slice(), REQUEST_TIMEOUT));
        let mut status = self.base_status(progress.unwrap_or_default());
        for node in &mut status.nodes {
            match reports.get(&node.id) {
                Some(Ok(report)) => {
                    node.version.clone_from(&report.version);
                    node.drained = report.drained;
                    node.applied = node.applied.max(report.applied);
                }
                Some(Err(reason)) if node.problem.is_empty() => {
                    node.problem.clone_from(reason);
                }
                _ => {}
            }
        }
        let diagnosis = Diagnosis {
            status: &status,
            reports: &reports,
            is_single_voter: core.config.voters == 1 || core.config.initial_members().len() == 1,
        };
        comparison.update(&own, &Vec::from_iter(diagnosis.received()));
        let differences = comparison.findings.clone();
        let before = std::mem::replace(&mut *self.comparison.lock(), comparison);
        Self::log_differences(&before.findings.problems, &differences.problems);
        let findings = diagnosis.findings(differences);
        (status.problems, status.warnings) = (findings.problems, findings.warnings);
        status
    }

    /// Logs new differences, and when all are resolved.
    fn log_differences(before: &[String], differences: &[String]) {
        let before = BTreeSet::from_iter(before);
        for difference in differences.iter().filter(|text| !before.contains(text)) {
            tracing::warn!(
                event = "config_mismatch",
                difference,
                "Configurations of nodes differ"
            );
        }
        if differences.is_empty() && !before.is_empty() {
            tracing::info!(
                event = "config_mismatch_resolved",
                "Configurations of the reachable nodes match again"
            );
        }
    }

    /// The status according to the local table and the leader's `progress`, without reports.
    fn base_status(&self, progress: Vec<pb::NodeProgress>) -> StatusResponse {
        let Self { core, lease, .. } = self;
        let mut progress: BTreeMap<u64, pb::NodeProgress> =
            progress.into_iter().map(|node| (node.id, node)).collect();
        let applied = core.replica.read(|state| state.revision());
        let metrics = core.raft.metrics().borrow().clone();
        let leader = known_leader(core);
        // Between two leaders no lease information exists, so the table decides who is alive.
        // Without a quorum the table may be stale, and does not count.
        let table_counts = !core.quorum.is_lost() && leader != Some(core.id().0);
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let mut nodes: Vec<Node> = membership
            .nodes()
            .map(|(id, member)| {
                let row = core
                    .replica
                    .read(|state| state.table.node(NodeId(*id)).cloned());
                let role = if leader == Some(*id) {
                    Role::Leader
                } else if voters.contains(id) {
                    Role::Follower
                } else {
                    Role::Learner
                };
                let incarnation = row.as_ref().and_then(|row| row.incarnation);
                let incarnation = incarnation.map_or(0, |incarnation| incarnation.0);
                let mut known = progress.remove(id).unwrap_or_else(|| pb::NodeProgress {
                    alive: table_counts,
                    ..pb::NodeProgress::default()
                });
                if *id == core.id().0 {
                    known.acknowledged = applied;
                    known.alive = lease.is_valid();
                }
                Node {
                    node: member.name.clone(),
                    id: *id,
                    cluster_version: row.as_ref().map_or(0, |row| row.version.0),
                    address: row
                        .map_or_else(|| member.address.clone(), |row| row.address.to_string()),
                    role: role.into(),
                    incarnation,
                    applied: known.acknowledged,
                    alive: incarnation != 0 && known.alive,
                    drained: known.drained,
                    problem: known.problem,
                    ..Node::default()
                }
            })
            .collect();
        nodes.sort_by(|a, b| a.node.cmp(&b.node));
        let leading = nodes.iter().find(|node| leader == Some(node.id));
        StatusResponse {
            cluster: core.config.cluster.clone(),
            leader: leading.map_or_else(String::new, |node| node.node.clone()),
            // At least as new as every row above.
            revision: core.replica.read(|state| state.revision()),
            cluster_version: core.replica.cluster_version().0,
            answered_by: core.config.node.clone(),
            cluster_id: core.cluster().map_or_else(String::new, |id| id.to_string()),
            nodes,
            ..StatusResponse::default()
        }
    }
}

/// The leader's id, unless the quorum is lost.
fn known_leader(core: &Core) -> Option<u64> {
    if core.quorum.is_lost() {
        return None;
    }
    match core.leader()? {
        Leader::Me => Some(core.id().0),
        Leader::Other { id, .. } => Some(id),
    }
}

async fn fetch_progress(
    core: &Core,
    liveness: &LeaseManager,
) -> Result<Vec<pb::NodeProgress>, Status> {
    let local = async { liveness.progress().ok_or_else(not_the_leader) };
    core.call_leader(REQUEST_TIMEOUT, local, |mut client, header| async move {
        let header = Some(header);
        let response = client.progress(pb::ProgressRequest { header }).await?;
        Ok(response.into_inner().nodes)
    })
    .await
}
