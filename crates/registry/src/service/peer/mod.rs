//! The services on `cluster.listen`, and the gate that authorises their callers.

mod calls;
mod declarations;
mod gate;
mod membership;
#[cfg(test)]
mod names_test;
mod raft;

use tonic::service::RoutesBuilder;

use self::calls::CallsService;
use self::declarations::DeclarationsService;
use self::membership::MembershipService;
use self::raft::RaftService;
use crate::cluster::Core;
use crate::leader::MembershipManager;
use crate::pb::peer::calls_server::CallsServer;
use crate::pb::peer::declarations_server::DeclarationsServer;
use crate::pb::peer::membership_server::MembershipServer;
use crate::pb::peer::raft_server::RaftServer;
use crate::registrations::{DeclaredNames, Reconciler};

pub use self::gate::PeerGate;

/// The gRPC services that a node offers its peers on `cluster.listen`.
#[derive(Clone)]
pub struct PeerServices {
    raft: RaftService,
    membership: MembershipService,
    declarations: DeclarationsService,
}

// === impl PeerServices ===

impl PeerServices {
    pub(crate) fn new(
        core: &Core,
        gate: &PeerGate,
        membership: &MembershipManager,
        names: &Reconciler,
        declared: &DeclaredNames,
    ) -> Self {
        Self {
            raft: RaftService {
                core: core.clone(),
                gate: gate.clone(),
            },
            membership: MembershipService::new(core, gate, membership, names),
            declarations: DeclarationsService {
                gate: gate.clone(),
                declared: declared.clone(),
            },
        }
    }

    /// Adds the services to a server.
    pub fn add_to(self, routes: &mut RoutesBuilder) {
        // A request above the default size limit ends its stream, and is repeated as a unary call.
        routes.add_service(CallsServer::new(CallsService {
            raft: self.raft.clone(),
            membership: self.membership.clone(),
        }));
        // No size limit: peers are trusted, and an entry is as large as its proposer made it.
        let raft = RaftServer::new(self.raft)
            .max_decoding_message_size(usize::MAX)
            .max_encoding_message_size(usize::MAX);
        // Non-members can call this service, so the default limit stays. The largest request, a
        // batch of registrations, is below 1 MiB.
        let membership = MembershipServer::new(self.membership);
        routes.add_service(raft).add_service(membership);
        routes.add_service(DeclarationsServer::new(self.declarations));
    }
}
