//! The node and cluster ids in the header of every peer request.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tonic::Status;

use crate::NodeId;
use crate::log_limit::LogLimit;
use crate::pb::peer as pb;
use crate::raft::disk::LogStore;

/// Distinguishes clusters, even those with the same name. Chosen at random when a cluster forms.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct ClusterId(pub u64);

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// This node's ids. Builds the headers of outgoing requests and checks those of incoming ones.
#[derive(Debug)]
pub(crate) struct NodeIdentity {
    id: NodeId,
    /// 0 until the node belongs to a cluster. Shared with the state machine.
    cluster: Arc<AtomicU64>,
    /// Held while a cluster id is being stored.
    adopting: tokio::sync::Mutex<()>,
    store: LogStore,
    other_clusters: LogLimit,
}

impl NodeIdentity {
    pub(crate) fn new(id: NodeId, cluster: Arc<AtomicU64>, store: LogStore) -> Self {
        Self {
            id,
            cluster,
            adopting: tokio::sync::Mutex::default(),
            store,
            other_clusters: LogLimit::default(),
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.id
    }

    /// The node's cluster id, if it has one yet.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        let id = self.cluster.load(Ordering::Acquire);
        (id != 0).then_some(ClusterId(id))
    }

    /// The header of a request to `to`.
    pub(crate) fn header(&self, to: u64) -> pb::Header {
        pb::Header {
            cluster_id: self.cluster.load(Ordering::Acquire),
            from: self.id.0,
            to,
        }
    }

    /// Rejects a request that is meant for another node or comes from another cluster. Returns its
    /// sender.
    pub(crate) fn check(&self, header: Option<pb::Header>) -> Result<NodeId, Status> {
        let header = header.ok_or_else(no_header)?;
        if self.cluster().is_some() {
            self.check_cluster_and_warn(header)?;
            self.check_target(header)?;
        } else {
            self.check_target(header)?;
            self.check_cluster(header.cluster_id)?;
        }
        Ok(NodeId(header.from))
    }

    /// Also logs a mismatch, so that the misconfiguration shows in the logs of both clusters.
    fn check_cluster_and_warn(&self, header: pb::Header) -> Result<(), Status> {
        let checked = self.check_cluster(header.cluster_id);
        if checked.is_err()
            && header.cluster_id != 0
            && let Some(suppressed) = self.other_clusters.admit()
        {
            let (theirs, ours) = (ClusterId(header.cluster_id), self.cluster());
            tracing::warn!(
                event = "foreign_cluster_request",
                from = header.from,
                %theirs,
                ours = ?ours,
                suppressed,
                "Request from a node of another cluster: check cluster.members and cluster.seeds"
            );
        }
        checked
    }

    /// Logs that the peer at `address` belongs to another cluster.
    pub(crate) fn warn_of_other_cluster(&self, address: &str, name: &str, theirs: ClusterId) {
        if let Some(suppressed) = self.other_clusters.admit() {
            tracing::warn!(
                event = "foreign_cluster_address",
                address,
                cluster = name,
                %theirs,
                ours = ?self.cluster(),
                suppressed,
                "This address belongs to another cluster: see cluster.members and cluster.seeds"
            );
        }
    }

    /// Fails unless this node belongs to `cluster`.
    pub(crate) fn check_cluster(&self, cluster: u64) -> Result<(), Status> {
        match self.cluster() {
            Some(ClusterId(own)) if own == cluster => Ok(()),
            Some(own) => Err(other_cluster(own)),
            None => Err(Status::unavailable("this node belongs to no cluster yet")),
        }
    }

    /// Like [`Self::check`], for a leader's request to a node that may have no cluster yet.
    pub(crate) fn check_before_adopting(
        &self,
        header: Option<pb::Header>,
    ) -> Result<NodeId, Status> {
        match (self.cluster(), header) {
            (None, Some(sent)) => {
                self.check_target(sent)?;
                Ok(NodeId(sent.from))
            }
            _ => self.check(header),
        }
    }

    /// Like [`Self::check`], but a node without a cluster adopts the sender's. The caller must have
    /// verified that the sender is a leader.
    pub(crate) async fn check_or_adopt(
        &self,
        header: Option<pb::Header>,
    ) -> Result<NodeId, Status> {
        let sent = header.ok_or_else(no_header)?;
        if self.cluster().is_none() && sent.cluster_id != 0 {
            self.check_target(sent)?;
            self.adopt(ClusterId(sent.cluster_id)).await?;
        }
        self.check(header)
    }

    /// Durably stores `cluster` as this node's cluster. Fails if it already belongs to another.
    pub(crate) async fn adopt(&self, cluster: ClusterId) -> Result<(), Status> {
        let _adopting = self.adopting.lock().await;
        match self.cluster() {
            Some(own) if own == cluster => return Ok(()),
            Some(own) => return Err(other_cluster(own)),
            None => {}
        }
        let saved = self.store.call(move |db| db.save_cluster(cluster.0)).await;
        saved.map_err(|error| Status::internal(format!("cannot store the cluster id: {error}")))?;
        self.cluster.store(cluster.0, Ordering::Release);
        Ok(())
    }

    fn check_target(&self, header: pb::Header) -> Result<(), Status> {
        if header.to != self.id.0 {
            // The intended node is gone or has moved, which the sender will learn.
            return Err(Status::unavailable(format!(
                "connected to the wrong node: this is {}, not {}",
                self.id, header.to
            )));
        }
        Ok(())
    }
}

fn no_header() -> Status {
    Status::invalid_argument("the request has no header")
}

fn other_cluster(own: ClusterId) -> Status {
    Status::failed_precondition(format!("this node belongs to another cluster, {own}"))
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use tonic::Code;

    use super::*;
    use crate::raft::disk::LogDb;

    const ME: NodeId = NodeId(7);

    fn open(dir: &tempfile::TempDir) -> NodeIdentity {
        let db = LogDb::open(&dir.path().join("log"), ME.0).unwrap();
        let cluster = Arc::new(AtomicU64::new(db.cluster().unwrap().unwrap_or(0)));
        let lock = File::create(dir.path().join("lock")).unwrap();
        NodeIdentity::new(ME, cluster, LogStore::start(db, lock).unwrap())
    }

    fn header(cluster_id: u64, to: u64) -> Option<pb::Header> {
        Some(pb::Header {
            cluster_id,
            from: 1,
            to,
        })
    }

    #[tokio::test]
    async fn requests_for_another_node_or_cluster_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let identity = open(&dir);
        let refusal = |outcome: Result<NodeId, Status>| outcome.unwrap_err().code();
        // A node without a cluster adopts one only from a leader that knows its id.
        assert_eq!(refusal(identity.check(header(5, 7))), Code::Unavailable);
        let outcome = identity.check_or_adopt(header(5, 8)).await;
        assert_eq!(refusal(outcome), Code::Unavailable);
        assert_eq!(identity.cluster(), None);
        assert_eq!(
            identity.check_or_adopt(header(5, 7)).await.unwrap(),
            NodeId(1)
        );
        identity.store.close().await;

        // The cluster id is durable.
        let identity = open(&dir);
        assert_eq!(identity.cluster(), Some(ClusterId(5)));
        assert_eq!(identity.check(header(5, 7)).unwrap(), NodeId(1));
        let outcome = identity.check_or_adopt(header(6, 7)).await;
        assert_eq!(refusal(outcome), Code::FailedPrecondition);
        assert_eq!(refusal(identity.check(header(5, 8))), Code::Unavailable);
        assert_eq!(refusal(identity.check(None)), Code::InvalidArgument);
        identity.adopt(ClusterId(6)).await.unwrap_err();
    }
}
