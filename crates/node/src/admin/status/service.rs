//! The gRPC service of the status API.

use std::cmp::Reverse;
use std::collections::BTreeSet;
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
    pub(crate) fn rows(&self, why_unknown: Option<&str>) -> Vec<DomainStatus> {
        let source = self.monitor.source(None);
        let row = |name: &Domain| match why_unknown {
            Some(why) => DomainStatus::unknown(name.as_str(), &source.facts(name), why),
            None => DomainStatus::new(name.as_str(), &source.facts(name)),
        };
        let mut domains: Vec<_> = source.names().iter().map(row).collect();
        domains.sort_by_cached_key(|domain| Reverse(domain.level()));
        domains
    }

    /// `None` if this node is in a majority. Otherwise the other nodes may be serving any domain.
    pub(crate) fn why_unknown(&self) -> Option<String> {
        if self.registry.is_in_majority() {
            return None;
        }
        let joined = self.registry.routes().nodes().into_iter();
        let mut others: BTreeSet<_> = joined.map(|(_, node)| node.name.to_string()).collect();
        others.extend(self.registry.absent_members());
        others.remove(self.registry.name());
        let advice = match others.is_empty() {
            true => String::new(),
            false => format!("; ask {}", Vec::from_iter(others).join(" or ")),
        };
        Some(format!("this node has no quorum and cannot tell{advice}"))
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
        let why_unknown = self.why_unknown();
        let allow_unknown = request.get_ref().allow_unknown;
        Ok(Response::new(DomainsResponse {
            domains: self.rows(why_unknown.as_deref().filter(|_| allow_unknown)),
            why_unknown: why_unknown.unwrap_or_default(),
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
