use std::sync::Arc;

use tonic::Status;

use crate::NodeId;
use crate::cluster::{self, Core};
use crate::dialer::PeerAddress;
use crate::log_limit::LogLimit;
use crate::pb::peer as pb;
use crate::table::{Batch, Command};

/// Sees, in the leader, that a node that has moved or is new answers where it says that it is, before
/// that is put into the log. With a wrong address there nobody would find it, perhaps not even to correct
/// it: of two voters, neither could lead.
#[derive(Clone)]
pub(crate) struct AddressCheck {
    core: Core,
    log: Arc<LogLimit>,
}

impl AddressCheck {
    pub(crate) fn new(core: Core) -> Self {
        Self {
            core,
            log: Arc::default(),
        }
    }

    /// Checks the new addresses in `batch`, which a node proposes for itself.
    ///
    /// # Errors
    ///
    /// `PERMISSION_DENIED` when somebody else answers there; `UNAVAILABLE` when nobody does.
    pub(crate) async fn check(&self, batch: &Batch) -> Result<(), Status> {
        for command in &batch.0 {
            if let Command::NodeJoined {
                node,
                name,
                address,
                ..
            } = command
                && !self.is_known(*node, address)
            {
                self.check_node(*node, name, address).await?;
            }
        }
        Ok(())
    }

    /// Checks the address of a node that wants to be taken in.
    ///
    /// # Errors
    ///
    /// `UNAVAILABLE`: it may ask again.
    pub(crate) async fn check_new(&self, node: &pb::Member) -> Result<(), Status> {
        let checked = self.check_node(NodeId(node.id), &node.name, &node.address);
        let checked = checked.await;
        checked.map_err(|status| Status::unavailable(status.message()))
    }

    fn is_known(&self, node: NodeId, address: &str) -> bool {
        let metrics = self.core.raft.metrics();
        let metrics = metrics.borrow();
        let member = metrics
            .membership_config
            .membership()
            .get_node(&node.0)
            .cloned();
        self.core.address(node.0, member.as_ref()).as_deref() == Some(address)
    }

    async fn check_node(&self, node: NodeId, name: &str, address: &str) -> Result<(), Status> {
        let peer = PeerAddress {
            address: address.to_owned(),
            name: Some(name.to_owned()),
        };
        let status = match cluster::ask_stranger(&self.core, peer).await {
            Ok(answer) if answer.id == node.0 => return Ok(()),
            Ok(answer) => Status::permission_denied(format!(
                "cluster.advertise is {address}, where node {:?} of cluster {:?} answers",
                answer.name, answer.cluster
            )),
            Err(reason) => Status::unavailable(format!(
                "no response at its cluster.advertise, {address}: {reason}"
            )),
        };
        if let Some(suppressed) = self.log.admit() {
            let reason = status.message();
            tracing::warn!(
                event = "node_address_unreachable",
                node = name,
                reason,
                suppressed,
                "A node is unreachable at its new address: check its cluster.advertise"
            );
        }
        Err(status)
    }
}
