//! The methods of [`Registry`] for faults of this node (contract R8).

use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::Instant;

use super::Registry;
use crate::cluster::{Fitness, NodeFault};
use crate::{NodeId, OnNoQuorum};

impl Registry {
    /// This node's fault, and whether it has withdrawn.
    #[must_use]
    pub fn fitness(&self) -> &Fitness {
        &self.core.fitness
    }

    /// For how long the running read or write of the log has waited for the disk.
    #[must_use]
    pub fn disk_stall(&self) -> Duration {
        self.core.store.stall.age()
    }

    /// Whether this node's clients should try the others. A node that lacks only the leader soon gets one
    /// that it can reach. While all wait for their disks, none is better off.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        let quorum = &self.core.quorum;
        let is_cut_off = quorum.is_lost() && !quorum.has_majority();
        (is_cut_off || self.view(|view| view.is_lease_ending(Instant::now())))
            && !quorum.is_cluster_stalled()
    }

    /// Whether a registration would wait for a quorum, or fail without one.
    #[must_use]
    pub fn lacks_quorum_to_register(&self) -> bool {
        self.core.config.on_no_quorum != OnNoQuorum::AcceptLocal
            && (self.core.quorum.is_lost() || !self.has_valid_lease())
    }

    /// Whether this node was frozen or cut off within the last `time`, for at least an election timeout.
    #[must_use]
    pub fn was_out_of_contact(&self, time: Duration) -> bool {
        self.core.quorum.had_gap_within(time)
    }

    /// Since when this node has had its lease without a gap. `None` while it has none.
    #[must_use]
    pub fn lease_start(&self) -> Option<Instant> {
        self.lease.start_time()
    }

    /// Whether this node has its lease, and a quorum or the voters to get one. It keeps routing
    /// while it waits for a leader that can reach it.
    #[must_use]
    pub fn is_in_majority(&self) -> bool {
        let quorum = &self.core.quorum;
        self.has_valid_lease()
            && (!quorum.is_lost() || quorum.has_majority() && !quorum.is_cluster_stalled())
    }

    /// Whether another node is joined, in service and without a fault. `None` if that is not known,
    /// or the cluster may have no quorum.
    pub fn has_successor(&self) -> BoxFuture<'_, Option<bool>> {
        self.has_successor_besides(Vec::new())
    }

    /// Like [`Self::has_successor`], without the `excluded` nodes.
    pub fn has_successor_besides(&self, excluded: Vec<NodeId>) -> BoxFuture<'_, Option<bool>> {
        Box::pin(async move {
            if !self.fitness().is_left_behind() {
                self.confirm().await.ok()?;
            }
            let mut otherwise = Some(false);
            let known = self.core.settings_for(self.node_id()).digest();
            for (id, report) in self
                .core
                .collect_reports(known.as_slice(), self.core.config.timings.election_max)
                .await
            {
                match report {
                    _ if NodeId(id) == self.node_id()
                        || excluded.contains(&NodeId(id))
                        || self.routes().node(NodeId(id)).is_none() => {}
                    Ok(other) if other.drained || other.has_fault => {}
                    Ok(_) => return Some(true),
                    Err(_) => otherwise = None,
                }
            }
            otherwise
        })
    }

    /// The fault that keeps this node from storing or receiving the log, if there is one.
    #[must_use]
    pub fn log_fault(&self) -> Option<NodeFault> {
        if self.core.check_disk().is_err() {
            let dir = self.core.config.data_dir.display();
            return Some(NodeFault {
                condition: "disk",
                reason: format!(
                    "its disk has stalled: a write to {dir} does not finish; check that disk"
                ),
            });
        }
        self.fitness().is_left_behind().then(|| NodeFault {
            condition: "caught up",
            reason:
                "it cannot keep up with the leader's log: check the network from the leader to it"
                    .to_owned(),
        })
    }
}
