//! The methods of [`Registry`] for stopping a node, and for state that it keeps across a restart.

use tonic::transport::Channel;

use super::Registry;
use crate::raft::wire::ChannelKind;
use crate::{NodeId, PeerAddress};

/// A member of the cluster, whether or not it runs.
#[derive(Debug)]
pub struct ClusterMember {
    /// Its id.
    pub id: NodeId,
    /// False for a learner.
    pub is_voter: bool,
    /// To its `cluster.listen`. `None` for this node, or if the address is invalid.
    pub channel: Option<Channel>,
}

impl Registry {
    /// The members as far as this node knows, also before it has joined. Empty unless it is one.
    #[must_use]
    pub fn members(&self) -> Vec<ClusterMember> {
        let stored = self.core.replica.read(|state| state.membership.clone());
        let own = self.node_id().0;
        let is_member = stored.membership().get_node(&own).is_some();
        let members = stored.nodes().filter(|_| is_member).map(|(id, member)| {
            let address = self.core.address(*id, Some(member)).filter(|_| *id != own);
            let peer = address.map(|address| PeerAddress {
                address: address.to_string(),
                name: Some(member.name.clone()),
            });
            ClusterMember {
                id: NodeId(*id),
                is_voter: stored.voter_ids().any(|it| it == *id),
                channel: peer.and_then(|it| self.core.channel(it, ChannelKind::Operator).ok()),
            }
        });
        members.collect()
    }

    /// The address of the peer port of the member `id`, also while it has left.
    #[must_use]
    pub fn member_address(&self, id: NodeId) -> Option<String> {
        let stored = self.core.replica.read(|state| state.membership.clone());
        let member = stored.membership().get_node(&id.0);
        Some(self.core.address(id.0, member)?.to_string())
    }

    /// Whether a majority of the voters has joined and not left, as far as this node knows.
    #[must_use]
    pub fn has_joined_majority(&self) -> bool {
        let stored = self.core.replica.read(|state| state.membership.clone());
        let is_up = |id: &u64| self.routes().node(NodeId(*id)).is_some();
        stored.voter_ids().filter(is_up).count() * 2 > stored.voter_ids().count()
    }
}
