//! The gRPC services: `peer` for other nodes, and the rest for operators and programs.
//!
//! Owns request validation, peer authorisation, watches and the cluster status. Calls `cluster`,
//! `leader`, `joining`, `incarnation`, `registrations`, `raft` and `table`. Start at
//! [`ApiServices`] here, and at `PeerServices` in `peer/mod.rs`.

mod cluster;
pub(crate) mod convert;
mod domains;
mod filter;
mod listing;
pub(crate) mod peer;
mod registry;
mod response_queue;
mod status;
mod watch;
#[cfg(test)]
mod watched_copy_test;

use std::sync::Arc;

use tonic::service::RoutesBuilder;

use crate::pb::cluster::cluster_server::ClusterServer;
use crate::pb::cluster::domains_server::DomainsServer;
use crate::pb::registry::registry_server::RegistryServer;

pub(crate) use self::cluster::ClusterService;
pub(crate) use self::domains::DomainsService;
pub use self::registry::Balancer;
pub(crate) use self::registry::RegistryService;
pub(crate) use self::status::StatusCollector;
pub(crate) use self::watch::FreshnessCheck;

/// The encoded descriptors of the API's protocol files, for gRPC reflection.
pub const API_DESCRIPTOR_SET: &[u8] =
    include_bytes!(concat!(env!("OUT_DIR"), "/api_descriptor.bin"));

/// Full names of the API's services, for gRPC health checking.
pub const API_SERVICES: [&str; 2] = [
    "switchyard.registry.v1.Registry",
    "switchyard.cluster.v1.Cluster",
];

/// The maximum size of an API request, in bytes. Valid requests are small, and a caller can keep a
/// partial one buffered indefinitely.
pub const MAX_REQUEST_BYTES: usize = 16 * 1024;

/// The gRPC services for operators and programs (contract A1).
#[derive(Clone)]
pub struct ApiServices {
    pub(crate) registry: RegistryService,
    pub(crate) cluster: ClusterService,
    pub(crate) domains: DomainsService,
}

impl ApiServices {
    /// Lets `Lookup` report which instance serves a pair of JIDs.
    #[must_use]
    pub fn with_balancer(mut self, balancer: Arc<dyn Balancer>) -> Self {
        self.registry.balancer = Some(balancer);
        self
    }

    /// Adds the services to a server.
    pub fn add_to(self, routes: &mut RoutesBuilder) {
        let registry = RegistryServer::new(self.registry);
        let cluster = ClusterServer::new(self.cluster);
        let domains = DomainsServer::new(self.domains);
        routes
            .add_service(domains.max_decoding_message_size(MAX_REQUEST_BYTES))
            .add_service(registry.max_decoding_message_size(MAX_REQUEST_BYTES))
            .add_service(cluster.max_decoding_message_size(MAX_REQUEST_BYTES));
    }
}
