//! Decides whether a silent instance can be disconnected early (contract B3).
//!
//! It can if another instance is responsive: connected, acknowledging and not draining. Two nodes
//! never both disconnect their last instance, because each reports its own as silent before it
//! queries the other.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use switchyard_registry::{DomainKey, Name, NodeId, Registry};
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::Code;

use super::context::InstanceContext;
use crate::task::spawn;
use crate::telemetry::proto::ConnectionsRequest;
use crate::telemetry::proto::traffic_client::TrafficClient;

/// Finds out whether a silent instance has a responsive replacement.
pub(super) struct SilenceCheck {
    cx: InstanceContext,
    queries: Arc<Mutex<SilenceQueries>>,
}

impl SilenceCheck {
    pub(super) fn new(cx: InstanceContext) -> Self {
        Self {
            cx,
            queries: Arc::default(),
        }
    }

    /// Whether a responsive instance can replace a silent one of `name`. Other nodes are asked in
    /// the background, and the caller's next poll gets their result.
    pub(super) fn has_responsive_replacement(&self, name: &Name) -> bool {
        let registry = &self.cx.registry;
        let mut remote = BTreeMap::new();
        for domain in name.domains(self.cx.hosts()) {
            let rows = registry.routes().lookup(domain.as_str());
            let Some(rows) = rows.filter(|it| it.len() > 1) else {
                continue;
            };
            if self.has_responsive_instance(domain.as_str()) {
                return true;
            }
            for row in rows.iter() {
                if row.node != registry.node_id() && !row.placement.is_draining {
                    remote.insert(row.node, domain.clone());
                }
            }
        }
        if remote.is_empty() {
            return false;
        }
        let (mut queries, now) = (self.queries.lock(), Instant::now());
        if queries.start(name, now) {
            let queries = Arc::clone(&self.queries);
            spawn(query(registry.clone(), queries, name.clone(), remote, now));
        }
        queries.has_found(name, now)
    }

    /// Whether this node has a responsive instance of `domain`.
    pub(super) fn has_responsive_instance(&self, domain: &str) -> bool {
        self.cx.locals().all_at(domain).iter().any(|instance| {
            let listed = self
                .cx
                .registry
                .instance(&instance.name, instance.registration);
            listed.is_some_and(|(row, _)| !row.placement.is_draining)
                && !instance.outbox.is_silent()
                && instance.outbox.close_reason().is_none()
        })
    }
}

async fn query(
    registry: Registry,
    queries: Arc<Mutex<SilenceQueries>>,
    name: Name,
    nodes: BTreeMap<NodeId, DomainKey>,
    started: Instant,
) {
    let expiry = started + VALIDITY;
    let responses: FuturesUnordered<_> = nodes
        .iter()
        .map(|(node, domain)| is_responsive_on(&registry, *node, domain))
        .collect();
    if timeout_at(expiry, responses.any(std::future::ready)).await == Ok(true) {
        queries.lock().mark_found(&name);
    }
    sleep_until(expiry).await;
    queries.lock().end(&name);
}

/// An unreachable node has no usable instance. If a node's release lacks this query, its instances
/// count as responsive.
async fn is_responsive_on(registry: &Registry, node: NodeId, domain: &DomainKey) -> bool {
    let node = registry.routes().node(node);
    let Some(channel) = node.and_then(|it| registry.channel(&it).ok()) else {
        return false;
    };
    let request = ConnectionsRequest {
        domain: Some(domain.to_string()),
        node: registry.node_id().0,
        only_responsiveness: true,
        ..ConnectionsRequest::default()
    };
    match TrafficClient::new(channel).connections(request).await {
        Ok(response) => !response.into_inner().unresponsive,
        Err(status) => status.code() == Code::Unimplemented,
    }
}

/// How long the result of a query counts, from its start. An instance that recovers needs longer
/// than this to time out again, so no result is applied to an instance that other nodes have seen
/// responsive since the query began.
const VALIDITY: Duration = Duration::from_secs(2);

/// The current queries to other nodes, at most one per name.
#[derive(Debug, Default)]
struct SilenceQueries(HashMap<Name, SilenceQuery>);

#[derive(Debug)]
struct SilenceQuery {
    started: Instant,
    has_found: bool,
}

impl SilenceQueries {
    /// False if a query for `name` exists already.
    fn start(&mut self, name: &Name, started: Instant) -> bool {
        let is_new = !self.0.contains_key(name);
        if is_new {
            let has_found = false;
            self.0
                .insert(name.clone(), SilenceQuery { started, has_found });
        }
        is_new
    }

    fn mark_found(&mut self, name: &Name) {
        if let Some(query) = self.0.get_mut(name) {
            query.has_found = true;
        }
    }

    fn has_found(&self, name: &Name, now: Instant) -> bool {
        let query = self.0.get(name);
        query.is_some_and(|it| it.has_found && now < it.started + VALIDITY)
    }

    fn end(&mut self, name: &Name) {
        self.0.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_b3_a_result_counts_only_shortly_after_its_query_started() {
        let name = Name::of_domain(DomainKey::prepared("bot.example"));
        let (mut queries, start) = (SilenceQueries::default(), Instant::now());
        assert!(queries.start(&name, start));
        assert!(!queries.has_found(&name, start));
        queries.mark_found(&name);
        assert!(!queries.start(&name, start + VALIDITY / 2));
        assert!(queries.has_found(&name, start + VALIDITY / 2));
        assert!(!queries.has_found(&name, start + VALIDITY));
        queries.end(&name);
        assert!(queries.start(&name, start + VALIDITY));
        assert!(!queries.has_found(&name, start + VALIDITY));
    }
}
