//! Grants, renews and expires the leases of nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;

use super::lease::{LeaseTable, Renewals};
use crate::cluster::{Core, not_the_leader};
use crate::pb::peer as pb;
use crate::table::{CommandBatch, TableCommand};
use crate::timers::{QUORUM_ROUND_TIMEOUT, expiry_interval};
use crate::{Incarnation, NodeId};

/// The leader's side of node leases: serves renewals, and ends the incarnation of a node whose
/// lease has expired. The node's side is [`crate::incarnation::LeaseKeeper`].
#[derive(Clone)]
pub(crate) struct LeaseManager {
    core: Core,
    leases: Arc<Mutex<LeaseTable>>,
    /// The nodes that reported themselves as drained in their last renewal.
    drained: Arc<Mutex<BTreeSet<NodeId>>>,
}

impl LeaseManager {
    pub(crate) fn new(core: Core) -> Self {
        let timings = core.config.timings;
        let leases = LeaseTable::new(timings.lease);
        Self {
            core,
            leases: Arc::new(Mutex::new(leases)),
            drained: Arc::default(),
        }
    }

    /// True while the lease of `node` is valid. Meaningful only on the leader.
    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        self.leases.lock().is_alive(node, Instant::now())
    }

    /// True if the last renewal of `node` is not overdue.
    pub(crate) fn renews_on_time(&self, node: NodeId) -> bool {
        self.leases.lock().renews_on_time(node, Instant::now())
    }

    pub(crate) fn renewals(&self) -> Renewals {
        self.leases.lock().renewals()
    }

    /// True if `node` reported itself as drained in its last renewal here.
    pub(crate) fn is_drained(&self, node: NodeId) -> bool {
        self.drained.lock().contains(&node)
    }
}

// === leases ===

impl LeaseManager {
    /// Renews the lease of `node`, unless `incarnation` has ended. The node must apply the log up to
    /// `committed` before it renews again.
    pub(crate) async fn renew(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        is_drained: bool,
    ) -> Result<pb::RenewResponse, Status> {
        if !self.core.is_leader() {
            return Err(not_the_leader());
        }
        // Confirm leadership after the renewal was sent. Any successor is then elected later, so
        // the full lease that it grants covers this one. A suspended or partitioned leader may
        // wrongly consider itself leader for a moment.
        let index = self.core.confirm_leadership(QUORUM_ROUND_TIMEOUT).await?;
        // A leader that has just been elected may not have applied all of the log yet.
        let deadline = Instant::now() + QUORUM_ROUND_TIMEOUT;
        if self.core.wait_applied(index, deadline).await.is_err() {
            return Err(Status::unavailable("the log is not applied yet"));
        }
        if !self.is_current(node, incarnation) {
            return Ok(pb::RenewResponse::default());
        }
        self.note_drained(node, is_drained);
        let now = Instant::now();
        let mut leases = self.leases.lock();
        leases.prove(now);
        if !leases.renew(node, incarnation, now) {
            return Err(Status::unavailable("the lease has expired"));
        }
        Ok(pb::RenewResponse {
            renewed: true,
            committed: index,
            ..pb::RenewResponse::default()
        })
    }

    fn note_drained(&self, node: NodeId, is_drained: bool) {
        let mut drained = self.drained.lock();
        let is_changed = match is_drained {
            true => drained.insert(node),
            false => drained.remove(&node),
        };
        if is_changed && node != self.core.id() {
            let name = self.core.name_of(node.0);
            match is_drained {
                true => tracing::info!(
                    event = "node_drained",
                    node = name, id = %node,
                    "Node is drained"
                ),
                false => tracing::info!(
                    event = "node_undrained",
                    node = name, id = %node,
                    "Node is in service again"
                ),
            }
        }
    }

    fn is_current(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.core
            .replica
            .read(|state| state.table.is_current(node, incarnation))
    }

    /// Expires leases while this node leads. Never returns.
    pub(crate) async fn expire_leases(self) {
        loop {
            let expired = self.tick();
            if !expired.is_empty() {
                self.expire(expired).await;
            }
            self.core.tasks.next_tick(self.period()).await;
        }
    }

    /// Grants the initial leases if this node has just been elected. Until then, [`Self::is_alive`]
    /// is meaningless.
    pub(crate) fn ensure_leases(&self) {
        // `expire_leases` finds the expired leases again.
        let _ = self.tick();
    }

    /// The replication progress and liveness of each member. `None` if this node does not lead.
    pub(crate) fn progress(&self) -> Option<Vec<pb::NodeProgress>> {
        if !self.core.is_leader() {
            return None;
        }
        self.ensure_leases();
        let metrics = self.core.raft.metrics().borrow().clone();
        let acknowledged = metrics.replication.unwrap_or_default();
        let members = metrics.membership_config.membership().nodes();
        Some(
            members
                .map(|(id, _)| {
                    let matched = acknowledged.get(id).copied().flatten();
                    let matched = if *id == self.core.id().0 {
                        self.core.replica.read(|state| state.applied)
                    } else {
                        matched
                    };
                    pb::NodeProgress {
                        id: *id,
                        acknowledged: matched.map_or(0, |log_id| log_id.index),
                        alive: self.is_alive(NodeId(*id)),
                        drained: self.is_drained(NodeId(*id)),
                        problem: self.core.peers.problem(*id),
                    }
                })
                .collect(),
        )
    }

    fn period(&self) -> Duration {
        expiry_interval(self.core.config.timings.lease)
    }

    fn tick(&self) -> Vec<(NodeId, Incarnation)> {
        let leads_in = self.core.leading_period();
        let mut leases = self.leases.lock();
        let Some(period) = leads_in else {
            leases.step_down();
            return Vec::new();
        };
        leases.lead(period);
        let joined: Vec<_> = self.core.replica.read(|state| {
            let nodes = state.table.nodes();
            nodes
                .filter_map(|(id, row)| Some((id, row.incarnation?)))
                .collect()
        });
        leases.tick(&joined, self.period(), Instant::now())
    }

    /// Commits the expiries, after confirming leadership: a partitioned leader misses the renewals
    /// of healthy nodes.
    async fn expire(&self, expired: Vec<(NodeId, Incarnation)>) {
        if let Err(status) = self.core.confirm_leadership(QUORUM_ROUND_TIMEOUT).await {
            tracing::debug!(%status, "Cannot confirm leadership, postponing lease expiry");
            return;
        }
        // Spare the nodes that renewed meanwhile, or could not renew without a quorum.
        let now = Instant::now();
        let expired = {
            let mut leases = self.leases.lock();
            leases.prove(now);
            leases.mark_expiring(expired, now)
        };
        for (node, incarnation) in &expired {
            tracing::debug!(%node, %incarnation, "Lease expired, removing the node's registrations");
        }
        if expired.is_empty() {
            return;
        }
        let commands = expired
            .into_iter()
            .map(|(node, incarnation)| TableCommand::NodeExpired { node, incarnation });
        let batch = CommandBatch(commands.collect());
        if let Err(error) = self
            .core
            .submit(&batch, Instant::now() + QUORUM_ROUND_TIMEOUT)
            .await
        {
            tracing::debug!(%error, "Expiry not committed, trying again");
        }
    }
}

/// A lease length as it is sent to peers.
pub(crate) fn lease_ms(lease: Duration) -> u64 {
    u64::try_from(lease.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;

    use tokio::time::timeout;

    use super::*;
    use crate::Registry;
    use crate::leader::MembershipManager;
    use crate::registry_test::{config, registration};

    /// The lock order is leases, then table.
    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn roster_does_not_hold_the_table_lock_while_waiting_for_leases() {
        let dir = tempfile::tempdir().unwrap();
        let (registry, _services) = Registry::open(config(&dir)).await.unwrap();
        registry.join().await.unwrap();
        let liveness = LeaseManager::new(registry.core.clone());
        let membership = MembershipManager::new(registry.core.clone(), liveness.clone());
        let ((held, is_held), (release, released)) = (mpsc::channel(), mpsc::channel::<()>());
        let holder = thread::spawn(move || {
            let _leases = liveness.leases.lock();
            held.send(()).unwrap();
            let _ = released.recv();
        });
        is_held.recv().unwrap();
        let reader = thread::spawn(move || membership.roster());
        tokio::time::sleep(Duration::from_millis(200)).await;
        let registering = registry.register(registration("a.example", 1));
        let registered = timeout(Duration::from_secs(3), registering).await;
        drop(release);
        holder.join().unwrap();
        reader.join().unwrap();
        assert_eq!(registered, Ok(Ok(())));
        registry.leave().await;
    }
}
