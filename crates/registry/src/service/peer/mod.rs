//! What peers ask of this node on `cluster.listen`, and who of them is heard.

mod gate;
mod membership;
#[cfg(test)]
mod names_test;
mod raft;

use tonic::service::RoutesBuilder;

use self::membership::MembershipService;
use self::raft::RaftService;
use crate::cluster::Core;
use crate::leader::{Membership, Operations};
use crate::pb::peer::membership_server::MembershipServer;
use crate::pb::peer::raft_server::RaftServer;
use crate::registrations::Reconciler;

pub use self::gate::PeerGate;

/// What a node serves to its peers on `cluster.listen`.
#[derive(Clone)]
pub struct PeerServices {
    raft: RaftService,
    membership: MembershipService,
}

// === impl PeerServices ===

impl PeerServices {
    pub(crate) fn new(
        core: &Core,
        gate: &PeerGate,
        membership: &Membership,
        operations: &Operations,
        names: &Reconciler,
    ) -> Self {
        Self {
            raft: RaftService {
                core: core.clone(),
                gate: gate.clone(),
            },
            membership: MembershipService::new(core, gate, membership, operations, names),
        }
    }

    /// Adds the services to a server.
    pub fn add_to(self, routes: &mut RoutesBuilder) {
        // Peers are trusted with sizes: an entry holds as much as its proposer put in.
        let raft = RaftServer::new(self.raft)
            .max_decoding_message_size(usize::MAX)
            .max_encoding_message_size(usize::MAX);
        // Here anybody may ask, and the largest request, a batch of registrations, is below a mebibyte.
        let membership = MembershipServer::new(self.membership);
        routes.add_service(raft).add_service(membership);
    }
}
