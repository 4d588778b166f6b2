//! The gRPC service of the status API.

use std::cmp::Reverse;
use std::sync::Arc;

use switchyard_listener::Domain;
use switchyard_registry::cluster_api::StatusResponse;
use switchyard_registry::{MAX_REQUEST_BYTES, Registry};
use tonic::{Request, Response};

use super::proto::status_server::{Status, StatusServer};
use super::proto::{CheckRequest, DomainStatus, DomainsRequest, DomainsResponse};
use crate::admin::domains::DomainMonitor;
use crate::admin::traffic::TrafficService;
use crate::events::EventLog;

/// Implements the status API, and gives the page its data.
#[derive(Clone)]
pub(crate) struct StatusService {
    pub(crate) registry: Registry,
    pub(crate) monitor: Arc<DomainMonitor>,
    pub(crate) traffic: TrafficService,
    pub(crate) events: EventLog,
}

impl StatusService {
    pub(crate) fn server(&self) -> StatusServer<Self> {
        StatusServer::new(self.clone()).max_decoding_message_size(MAX_REQUEST_BYTES)
    }

    /// The status of each domain, most severe first. Call it after [`DomainMonitor::survey`] and any
    /// other wait for a node, so that it is current.
    pub(crate) fn rows(&self) -> Vec<DomainStatus> {
        let source = self.monitor.source(None);
        let row = |name: &Domain| DomainStatus::new(name.as_str(), &source.facts(name));
        let mut domains: Vec<_> = source.names().iter().map(row).collect();
        domains.sort_by_cached_key(|domain| Reverse(domain.level()));
        domains
    }
}

#[tonic::async_trait]
impl Status for StatusService {
    async fn domains(
        &self,
        request: Request<DomainsRequest>,
    ) -> Result<Response<DomainsResponse>, tonic::Status> {
        let cluster = async {
            match request.get_ref().only_domains {
                true => StatusResponse::default(),
                false => self.registry.status().await,
            }
        };
        let (cluster, ()) = tokio::join!(cluster, self.monitor.survey());
        Ok(Response::new(DomainsResponse {
            domains: self.rows(),
            problems: cluster.problems,
            warnings: cluster.warnings,
            answered_by: self.registry.name().to_owned(),
        }))
    }

    async fn check(
        &self,
        request: Request<CheckRequest>,
    ) -> Result<Response<DomainStatus>, tonic::Status> {
        let domain = Domain::prepare(&request.get_ref().domain)
            .map_err(|error| tonic::Status::invalid_argument(error.to_string()))?;
        let facts = self.monitor.source(Some(&domain)).facts(&domain);
        Ok(Response::new(DomainStatus::new(domain.as_str(), &facts)))
    }
}
