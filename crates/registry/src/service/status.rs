use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tonic::Status;

use crate::NodeId;
use crate::cluster::{Core, Leader, ReadGate, not_the_leader};
use crate::leader::Liveness;
use crate::life::OwnLease;
use crate::pb::cluster::node::Role;
use crate::pb::cluster::{Node, StatusResponse};
use crate::pb::peer as pb;

/// Describes the cluster to all who ask: the leader is asked once for those who come together.
#[derive(Clone)]
pub(crate) struct Observer {
    view: View,
    asking: ReadGate<StatusResponse>,
}

/// The cluster as this node sees it.
#[derive(Clone)]
struct View {
    core: Core,
    /// For when this node leads.
    liveness: Liveness,
    lease: OwnLease,
}

const ASK_LEADER: Duration = Duration::from_secs(1);
/// Time from one description to the next at least, however many ask (contract G3).
const SPACING: Duration = Duration::from_millis(20);

// === impl Observer ===

impl Observer {
    pub(crate) fn new(core: Core, liveness: Liveness, lease: OwnLease) -> Self {
        let view = View {
            core,
            liveness,
            lease,
        };
        let looking = view.clone();
        let look = move || {
            let view = looking.clone();
            async move { view.describe().await }
        };
        let asking = ReadGate::new(look, SPACING, &view.core.tasks);
        Self { view, asking }
    }

    /// Describes the cluster.
    pub(crate) async fn describe(&self) -> StatusResponse {
        match self.asking.ask().await {
            Some(status) => status,
            // The node stops.
            None => self.view.describe().await,
        }
    }
}

// === impl View ===

impl View {
    async fn describe(&self) -> StatusResponse {
        let Self {
            core,
            liveness,
            lease,
        } = self;
        let progress = ask_leader(core, liveness).await.unwrap_or_default();
        let mut progress: BTreeMap<u64, pb::NodeProgress> =
            progress.into_iter().map(|node| (node.id, node)).collect();
        let applied = core.replica.read(|state| state.revision());
        let metrics = core.raft.metrics().borrow().clone();
        let leader = known_leader(core);
        // Between two leaders nobody vouches for anybody, and the table's word has to do. It does not
        // when the cluster may have changed its mind without this node.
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
                    known.alive = lease.runs();
                    known.drained = *core.drained.borrow();
                }
                Node {
                    node: member.name.clone(),
                    id: *id,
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
            answered_by: core.config.node.clone(),
            cluster_id: core.cluster().map_or_else(String::new, |id| id.to_string()),
            nodes,
            ..StatusResponse::default()
        }
    }
}

/// Who leads, unless nobody can without a majority.
fn known_leader(core: &Core) -> Option<u64> {
    if core.quorum.is_lost() {
        return None;
    }
    match core.leader()? {
        Leader::Me => Some(core.id().0),
        Leader::Other { id, .. } => Some(id),
    }
}

async fn ask_leader(core: &Core, liveness: &Liveness) -> Result<Vec<pb::NodeProgress>, Status> {
    let here = async { liveness.progress().ok_or_else(not_the_leader) };
    core.ask_leader(ASK_LEADER, here, |mut client, header| async move {
        let header = Some(header);
        let answer = client.progress(pb::ProgressRequest { header }).await?;
        Ok(answer.into_inner().nodes)
    })
    .await
}
