//! Gathers what the cluster knows about each domain.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use switchyard_listener::Domain;
use switchyard_registry::cluster_api::StatusResponse;
use switchyard_registry::{MAX_REQUEST_BYTES, Registry};
use tonic::{Request, Response};

use super::assessment::{DomainFacts, assess, uplink_faults};
use super::proto::status_server::{Status, StatusServer};
use super::proto::{DomainStatus, DomainsRequest, DomainsResponse};
use crate::admin::domains::DomainMonitor;
use crate::admin::traffic::TrafficService;
use crate::admin::traffic::proto::traffic_server::Traffic;
use crate::admin::traffic::proto::{
    Connection, ConnectionsRequest, ConnectionsResponse, RemotesRequest,
};
use crate::events::EventLog;
use crate::units::millis;

/// Implements the status API, and gives the page the same rows.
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

    /// The cluster's connections, and the status of each domain that follows from them.
    pub(crate) async fn survey(
        &self,
    ) -> (
        Result<ConnectionsResponse, tonic::Status>,
        Vec<DomainStatus>,
    ) {
        let request = ConnectionsRequest {
            limit: u32::MAX,
            ..ConnectionsRequest::default()
        };
        let (traffic, remotes) = tokio::join!(
            self.traffic.cluster_connections(request),
            self.traffic
                .remotes(Request::new(RemotesRequest::default()))
        );
        let streams = remotes.map(|it| it.into_inner().streams);
        let rows = traffic.as_ref().map_or(&[][..], |it| &it.connections);
        let domains = self.assess_all(rows, uplink_faults(&streams.unwrap_or_default()));
        (traffic, domains)
    }

    fn assess_all(&self, rows: &[Connection], faults: Vec<(String, String)>) -> Vec<DomainStatus> {
        let (configured, events) = (self.monitor.copies(), self.events.recent(None, usize::MAX));
        let mut all: BTreeMap<&str, DomainFacts<'_>> = BTreeMap::new();
        for (name, copies) in &configured {
            let facts = all.entry(name).or_default();
            facts.copies = Some(*copies);
            facts.has_written_copies = self.monitor.has_written_copies(name);
        }
        for row in rows.iter().filter(|it| is_instance(it)) {
            all.entry(&row.name).or_default().rows.push(row);
        }
        for (name, fault) in faults {
            if let Some(facts) = all.get_mut(&*name) {
                facts.uplink_faults.push(fault);
            }
        }
        for domain in self.monitor.at_join_limit() {
            if let Some(facts) = all.get_mut(domain.as_str()) {
                facts.is_at_join_limit = true;
            }
        }
        for event in &events {
            if let Some(facts) = all.get_mut(&*event.domain) {
                facts.events.push(event);
            }
        }
        let now_ms = millis(UNIX_EPOCH.elapsed().unwrap_or_default());
        // The secret of a prefix also admits each of its full names, which has a row of its own.
        let hosts = self.monitor.hosts();
        let has_full_name = |name| {
            hosts.iter().any(|it| {
                all.get(&*format!("{name}.{it}"))
                    .is_some_and(|full| full.copies.is_none())
            })
        };
        let listed = all
            .iter()
            .filter(|(name, it)| !it.rows.is_empty() || !has_full_name(**name));
        let assessed = listed.filter_map(|(name, facts)| {
            let reach = self.monitor.reach(&Domain::prepare(name).ok()?);
            Some(assess(name, reach, facts, now_ms))
        });
        let mut domains: Vec<_> = assessed.collect();
        domains.sort_by_key(|it| std::cmp::Reverse(it.level()));
        domains
    }
}

/// Whether `row` is a component, is awaited, or is a connector that cannot register.
fn is_instance(row: &Connection) -> bool {
    matches!(&*row.kind, "component" | "connector") && !row.name.is_empty()
        || !row.instance.is_empty()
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
        let (cluster, (traffic, domains)) = tokio::join!(cluster, self.survey());
        traffic?;
        Ok(Response::new(DomainsResponse {
            domains,
            problems: cluster.problems,
            warnings: cluster.warnings,
            answered_by: self.registry.name().to_owned(),
        }))
    }
}
