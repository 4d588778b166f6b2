//! The `Registry` API: `Lookup`, `List` and `Watch`.

use std::sync::Arc;

use futures::stream::BoxStream;
use tonic::{Request, Response, Status};

use super::filter::{RowFilter, requested_domain};
use super::listing::ListQuery;
use super::response_queue::ResponseQueue;
use super::watch::{self, FreshnessCheck, SnapshotCache};
use crate::cluster::{NoQuorum, ReadCoalescer};
use crate::pb::registry as pb;
use crate::pb::registry::registry_server;
use crate::raft::Replica;
use crate::{NodeId, PrepareDomain, RegistrationId};

/// Tells `Lookup` how the router chooses among instances.
pub trait Balancer: Send + Sync {
    /// The domain of a JID.
    ///
    /// # Errors
    ///
    /// The reason why `jid` is invalid.
    fn domain_of(&self, jid: &str) -> Result<String, String>;

    /// The instance that receives a message between two JIDs. `from` may be empty.
    ///
    /// # Errors
    ///
    /// The reason why a JID is invalid or required.
    fn choose(&self, from: &str, to: &str) -> Result<Option<(NodeId, RegistrationId)>, String>;
}

/// Serves `switchyard.registry.v1.Registry`.
#[derive(Clone)]
pub(crate) struct RegistryService {
    replica: Arc<Replica>,
    confirmation: ReadCoalescer<Result<u64, NoQuorum>>,
    freshness_check: FreshnessCheck,
    snapshots: Arc<SnapshotCache>,
    responses: ResponseQueue,
    prepare: PrepareDomain,
    pub(super) balancer: Option<Arc<dyn Balancer>>,
}

impl RegistryService {
    pub(crate) fn new(
        replica: Arc<Replica>,
        confirmation: ReadCoalescer<Result<u64, NoQuorum>>,
        freshness_check: FreshnessCheck,
        prepare: PrepareDomain,
    ) -> Self {
        Self {
            replica,
            confirmation,
            freshness_check,
            snapshots: Arc::default(),
            responses: ResponseQueue::default(),
            prepare,
            balancer: None,
        }
    }

    /// Fills in `domain` or `to` from the other. Returns the balancer if the request asks for the
    /// serving instance.
    fn complete(&self, request: &mut pb::LookupRequest) -> Result<Option<&dyn Balancer>, Status> {
        if request.from.is_empty() && request.to.is_empty() {
            return Ok(None);
        }
        let balancer = self
            .balancer
            .as_deref()
            .ok_or_else(|| Status::unimplemented("this server does not route stanzas"))?;
        if request.to.is_empty() {
            request.to.clone_from(&request.domain);
        }
        let domain_of = |jid: &str| balancer.domain_of(jid).map_err(Status::invalid_argument);
        let domain = domain_of(&request.to)?;
        if !request.domain.is_empty() && domain_of(&request.domain)? != domain {
            return Err(Status::invalid_argument(format!(
                "{:?} is not an address at {:?}",
                request.to, request.domain
            )));
        }
        request.domain = domain;
        Ok(Some(balancer))
    }

    /// Makes a quorum read if `linearizable` is set, so that later reads see all earlier commits.
    async fn confirm(&self, linearizable: bool) -> Result<(), Status> {
        if linearizable {
            let confirmed = self.confirmation.confirm().await;
            confirmed.map_err(|error| Status::unavailable(error.to_string()))?;
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl registry_server::Registry for RegistryService {
    async fn lookup(
        &self,
        request: Request<pb::LookupRequest>,
    ) -> Result<Response<pb::LookupResponse>, Status> {
        let mut request = request.into_inner();
        let balancer = self.complete(&mut request)?;
        let of_domain = pb::ListRequest {
            domain: Some(request.domain),
            page_size: u32::MAX,
            ..pb::ListRequest::default()
        };
        let query = ListQuery::new(of_domain, self.prepare)?;
        self.confirm(request.linearizable).await?;
        let found = self.replica.read(|state| query.page(state));
        let chosen = balancer
            .map_or(Ok(None), |it| it.choose(&request.from, &request.to))
            .map_err(Status::invalid_argument)?;
        let is_chosen = |it: &&pb::Component| {
            chosen == Some((NodeId(it.node_id), RegistrationId(it.connection)))
        };
        Ok(Response::new(pb::LookupResponse {
            serving: found.components.iter().find(is_chosen).cloned(),
            revision: found.revision,
            components: found.components,
            awaited: found.awaited,
            cluster_id: self.freshness_check.cluster_id(),
        }))
    }

    async fn list(
        &self,
        request: Request<pb::ListRequest>,
    ) -> Result<Response<pb::ListResponse>, Status> {
        let request = request.into_inner();
        let linearizable = request.linearizable;
        let query = ListQuery::new(request, self.prepare)?;
        self.confirm(linearizable).await?;
        let replica = Arc::clone(&self.replica);
        let page = move || replica.read(|state| query.page(state));
        Ok(Response::new(pb::ListResponse {
            cluster_id: self.freshness_check.cluster_id(),
            ..self.responses.build(page).await?
        }))
    }

    type WatchStream = BoxStream<'static, Result<pb::WatchResponse, Status>>;

    async fn watch(
        &self,
        request: Request<pb::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let request = request.into_inner();
        let from = request.from_revision;
        let filter = RowFilter {
            domain: requested_domain(request.domain, self.prepare)?,
            prefix: request.domain_prefix,
            node: request.node,
            hidden: request.hidden,
            is_subdomain: request.is_subdomain,
        };
        watch::catch_up(&self.replica, &self.freshness_check, from).await?;
        let stream = watch::watch(
            &self.replica,
            &self.snapshots,
            &self.responses,
            &self.freshness_check,
            from,
            Arc::new(filter),
        )?;
        Ok(Response::new(stream))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use openraft::{CommittedLeaderId, LogId};

    use super::*;
    use crate::DomainKey;
    use crate::tasks::BackgroundTasks;

    #[tokio::test(start_paused = true)]
    async fn contract_a1_a_watcher_that_has_seen_more_than_this_node_is_waited_for() {
        let replica = Arc::new(Replica::new());
        let confirmation =
            ReadCoalescer::new(async || Ok(0), Duration::ZERO, &BackgroundTasks::default());
        let prepare = |domain: &str| Ok(DomainKey::prepared(domain));
        let freshness_check =
            FreshnessCheck::new(confirmation.clone(), || 1, &BackgroundTasks::default());
        let service =
            RegistryService::new(Arc::clone(&replica), confirmation, freshness_check, prepare);
        let behind = tokio::spawn(async move {
            tokio::time::sleep(Duration::from_secs(1)).await;
            replica.apply(LogId::new(CommittedLeaderId::new(1, 1), 7), None, None);
            replica.announce_applied();
        });
        let request = pb::WatchRequest {
            from_revision: 7,
            ..Default::default()
        };
        let watching = registry_server::Registry::watch(&service, Request::new(request)).await;
        assert!(watching.is_ok());
        behind.await.unwrap();
    }
}
