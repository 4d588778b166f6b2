//! The `Domains` API, which releases a domain at an operator's request (contract P3).

use tonic::{Request, Response, Status};

use crate::cluster::{NoQuorum, ReadCoalescer};
use crate::pb::cluster::{ReleaseRequest, ReleaseResponse, domains_server};
use crate::registrations::{DomainClaims, ReleaseError, Unreleasable};
use crate::{DomainKey, PrepareDomain};

/// Serves `switchyard.cluster.v1.Domains`.
#[derive(Clone)]
pub(crate) struct DomainsService {
    pub(crate) claims: DomainClaims,
    pub(crate) confirm: ReadCoalescer<Result<u64, NoQuorum>>,
    pub(crate) prepare: PrepareDomain,
}

#[tonic::async_trait]
impl domains_server::Domains for DomainsService {
    async fn release(
        &self,
        request: Request<ReleaseRequest>,
    ) -> Result<Response<ReleaseResponse>, Status> {
        let given = request.into_inner().domain;
        let domain = (self.prepare)(&given)
            .map_err(|why| Status::invalid_argument(format!("{given:?} is not a domain: {why}")))?;
        let confirmed = self.confirm.confirm().await;
        confirmed.map_err(|error| unavailable(&error))?;
        let released = match self.claims.release_for_operator(&domain).await {
            Ok(released) => released,
            Err(ReleaseError::Refused(domain, why)) => return Err(refusal(&domain, why)),
            Err(ReleaseError::Failed(error)) => return Err(unavailable(&error)),
        };
        if released.is_empty() {
            return Err(Status::not_found(format!(
                "{domain} is neither away nor reserved for a server: there is nothing to release"
            )));
        }
        for domain in &released {
            tracing::info!(event = "domain_released", %domain, "Domain released by an operator");
        }
        let released = released.iter().map(DomainKey::to_string).collect();
        Ok(Response::new(ReleaseResponse { released }))
    }
}

fn unavailable(error: &impl std::fmt::Display) -> Status {
    Status::unavailable(format!("{error}: see \"switchyard cluster status\""))
}

fn refusal(domain: &DomainKey, why: Unreleasable) -> Status {
    Status::failed_precondition(match why {
        Unreleasable::Connected => format!(
            "{domain} is connected: stop the component, or run \"switchyard components disconnect \
             {domain}\" first"
        ),
        Unreleasable::Configured => format!(
            "the configuration names {domain}: remove it there and reload every node, which \
             releases it"
        ),
        Unreleasable::Parent => format!(
            "{domain} is not away: it is the parent of an uplink's domain, and belongs to that \
             server unless a [[component]] declares it"
        ),
    })
}
