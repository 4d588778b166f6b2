//! Per-domain reachability, exposed as metrics and at `/readyz/DOMAIN` (contract A7).

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use parking_lot::Mutex;
use switchyard_listener::Domain;
use switchyard_registry::{Incarnation, Name, Policy, Registration, RegistrationId};
use tokio::time::{Instant, sleep};

use super::http::{Readiness, ReadinessCheck};
use crate::config::NodeConfig;
use crate::router::{RouteSink, Switch};
use crate::telemetry::meters::Endpoints;
use crate::telemetry::metrics::Scrape;
use crate::uplink::{LOSSY_MESSAGE, UNPROBED_MESSAGE, UplinkManager};
use crate::uplink::{Uplink, UplinkState};

/// Monitors the domains that the configuration names.
pub(crate) struct DomainMonitor {
    switch: Switch,
    uplinks: Arc<UplinkManager>,
    configured: Mutex<BTreeMap<String, DomainCounters>>,
}

#[derive(Default)]
struct DomainCounters {
    /// The `copies` of its `[[component]]`, or 0.
    copies: u64,
    has_written_copies: bool,
    components: ReconnectCounter,
    uplinks: ReconnectCounter,
}

/// What this node's routes say about a domain.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reach {
    /// The instances that this node can reach.
    pub(crate) instances: u64,
    pub(crate) takes_traffic: bool,
    /// The state of its best uplink, if it has any.
    pub(crate) uplink: Option<UplinkState>,
}

/// Counts connections that replace an earlier one. An additional replica is not a reconnect.
#[derive(Default)]
struct ReconnectCounter {
    present: Vec<(Incarnation, RegistrationId)>,
    unreplaced: usize,
    count: u64,
}

impl ReconnectCounter {
    fn observe(&mut self, present: Vec<(Incarnation, RegistrationId)>) {
        let retained = present
            .iter()
            .filter(|it| self.present.contains(it))
            .count();
        self.unreplaced += self.present.len() - retained;
        let replaced = self.unreplaced.min(present.len() - retained);
        self.unreplaced -= replaced;
        self.count += replaced as u64;
        self.present = present;
    }
}

impl DomainMonitor {
    pub(crate) fn new(
        switch: Switch,
        uplinks: Arc<UplinkManager>,
        config: &NodeConfig,
    ) -> Arc<Self> {
        let configured = Mutex::default();
        let monitor = Arc::new(Self {
            switch,
            uplinks,
            configured,
        });
        monitor.configure(config);
        monitor
    }

    /// Updates the set of domains. Those that remain keep their counters.
    pub(crate) fn configure(&self, config: &NodeConfig) {
        let mut configured = self.configured.lock();
        let mut previous = std::mem::take(&mut *configured);
        for (name, _) in config
            .expected_components()
            .filter(|(name, _)| !name.is_subdomain)
        {
            let domain = name.domain.as_str();
            let counters = || previous.remove(domain).unwrap_or_default();
            let counters = configured.entry(domain.to_owned()).or_insert_with(counters);
            (counters.copies, counters.has_written_copies) = (0, false);
        }
        for component in &config.components {
            if let Some(counters) = configured.get_mut(component.domain.as_str()) {
                counters.copies = component.copies;
                counters.has_written_copies = component.has_written_copies;
            }
        }
        (self.switch.meters().events()).count_takeovers_of(configured.keys().cloned());
    }

    /// The domains whose joins may not be recorded, because the record is full.
    pub(crate) fn at_join_limit(&self) -> Vec<Domain> {
        self.switch.dispatcher.rejoin.domains_at_limit()
    }

    /// Each configured domain, with the `copies` of its `[[component]]`, or 0.
    pub(crate) fn copies(&self) -> Vec<(String, u64)> {
        let configured = self.configured.lock();
        let copies = configured
            .iter()
            .map(|(name, it)| (name.clone(), it.copies));
        copies.collect()
    }

    /// Whether the `[[component]]` of `domain` has the key `copies`.
    pub(crate) fn has_written_copies(&self, domain: &str) -> bool {
        let configured = self.configured.lock();
        configured
            .get(domain)
            .is_some_and(|counters| counters.has_written_copies)
    }

    pub(crate) fn hosts(&self) -> &[Domain] {
        self.switch.hosts()
    }

    pub(crate) fn reach(&self, domain: &Domain) -> Reach {
        let (instances, takes_traffic) = self.instances(domain);
        let uplinks = self.uplinks_of(domain).into_iter();
        let states = uplinks.map(|it| self.switch.uplinks.state(&it));
        Reach {
            instances,
            takes_traffic,
            uplink: states.min_by_key(|it| (*it == UplinkState::Down, *it == UplinkState::Lossy)),
        }
    }

    /// Counts reconnects. Never returns.
    pub(crate) async fn run(self: Arc<Self>) -> std::convert::Infallible {
        let routes = self.switch.registry().routes();
        loop {
            let (seen, began) = (routes.generation(), Instant::now());
            self.count_reconnects();
            // Limits this task to 5 % of a core, however many domains there are.
            sleep(began.elapsed() * 20).await;
            routes.changed(seen).await;
        }
    }

    fn count_reconnects(&self) {
        let routes = self.switch.registry().routes();
        let id = |row: &Registration| (row.incarnation, row.id);
        for (domain, counters) in self.configured.lock().iter_mut() {
            let Ok(domain) = Domain::prepare(domain) else {
                continue;
            };
            let rows = routes
                .lookup(self.address_of(&domain).as_str())
                .unwrap_or_default();
            counters.components.observe(rows.iter().map(id).collect());
            let uplinks = self.uplinks_of(&domain).into_iter();
            let rows: Vec<_> = uplinks
                .filter_map(|it| routes.lookup(it.name.domain.as_str()))
                .collect();
            let open = rows
                .iter()
                .flat_map(|it| it.iter())
                .filter(|row| !row.hidden);
            counters.uplinks.observe(open.map(id).collect());
        }
    }

    /// Returns the routable address of `domain`. A component that registered it as a prefix is
    /// reached below a served host (contract R4).
    fn address_of(&self, domain: &Domain) -> Domain {
        let routes = self.switch.registry().routes();
        let is_prefix = |row: &Registration| {
            let Name {
                domain: name,
                is_subdomain,
            } = &row.name;
            *is_subdomain && name.as_str() == domain.as_str()
        };
        let mut below = self
            .switch
            .hosts()
            .iter()
            .map(|host| format!("{domain}.{host}"));
        let below = below.find(|it| {
            routes
                .lookup(it)
                .is_some_and(|rows| rows.iter().any(is_prefix))
        });
        below
            .and_then(|it| Domain::prepare(&it).ok())
            .unwrap_or_else(|| domain.clone())
    }

    fn uplinks_of(&self, domain: &Domain) -> Vec<Arc<Uplink>> {
        let group = self.switch.uplinks.table.group_of(domain);
        group.map(|it| it.all.clone()).unwrap_or_default()
    }

    /// Returns the number of instances that this node can reach, and whether any takes traffic.
    fn instances(&self, domain: &Domain) -> (u64, bool) {
        let targets = self
            .switch
            .dispatcher
            .resolver
            .instances(&self.address_of(domain));
        let reachable = || {
            targets.components().filter(|it| match &it.sink {
                Some(RouteSink::Link(link, _)) => !link.is_down(),
                sink => sink.is_some(),
            })
        };
        // Contract B1: only a node with a lease may choose the active instance.
        let may_choose =
            targets.selector.policy != Policy::Standby || self.switch.registry().has_valid_lease();
        (
            reachable().count() as u64,
            may_choose && reachable().any(|it| it.is_active),
        )
    }

    fn readiness(&self, domain: &Domain) -> Readiness {
        let (count, takes_traffic) = self.instances(domain);
        let reason = match count {
            0 => format!("{domain} has no connected instance"),
            _ => format!("no instance of {domain} takes traffic"),
        };
        let mut conditions = vec![ReadinessCheck::check("instance", takes_traffic, &reason)];
        let uplinks = self.uplinks_of(domain);
        if !uplinks.is_empty() {
            let problems: Option<Vec<_>> =
                uplinks.iter().map(|it| self.uplink_problem(it)).collect();
            conditions.push(match problems {
                Some(problems) => ReadinessCheck::unmet("uplink", problems.join("; ")),
                None => ReadinessCheck::met("uplink"),
            });
        }
        Readiness::new(conditions)
    }

    fn uplink_problem(&self, uplink: &Uplink) -> Option<String> {
        let (own, server) = (uplink.domain.clone(), uplink.server.clone());
        let name = format!("the uplink of {own} to {server}");
        let endpoints = Endpoints::Uplink { own, server };
        match self.switch.uplinks.state(uplink) {
            UplinkState::Open => None,
            UplinkState::Lossy => Some(format!("{name} is open, but {LOSSY_MESSAGE}")),
            UplinkState::Down => {
                let status = self
                    .uplinks
                    .status()
                    .into_iter()
                    .find(|it| it.endpoints == endpoints);
                let failure = status.and_then(|it| it.failure);
                let failure = failure
                    .as_deref()
                    .unwrap_or("see \"switchyard s2s status\"");
                Some(format!("{name} is down: {failure}"))
            }
        }
    }

    pub(crate) fn routes(self: &Arc<Self>) -> Router {
        let routes = Router::new().route("/readyz/{domain}", get(readyz));
        routes.with_state(Arc::clone(self))
    }

    pub(crate) fn scrape(&self, scrape: &mut Scrape<'_>) {
        let help = "Instances of a configured domain that this node can reach, on all nodes";
        let configured = self.copies();
        let count = |name: &str| Domain::prepare(name).map_or(0, |it| self.instances(&it).0);
        let counts = configured.iter().map(|(name, _)| (name, count(name)));
        scrape.gauges("domain_instances", help, "domain", counts);
        let help = "Instances that the [[component]] of a domain expects";
        let declared = configured.into_iter().filter(|(_, copies)| *copies > 0);
        scrape.gauges("domain_copies", help, "domain", declared);
        let groups = self.switch.uplinks.table.groups();
        let mut by_uplink = |name, help, test: fn(UplinkState) -> bool| {
            let samples = groups.iter().flat_map(|it| &it.all).map(|it| {
                let (domain, server) = (it.domain.to_string(), it.server.clone());
                let value = u64::from(test(self.switch.uplinks.state(it)));
                (vec![("domain", domain), ("server", server)], value)
            });
            scrape.labelled_gauges(name, help, samples);
        };
        let help = "1 while a domain's uplink is open on any node";
        by_uplink("domain_uplink_open", help, |it| it != UplinkState::Down);
        let help = "1 while the server sends part of a domain's stanzas to a stale connection";
        by_uplink("domain_uplink_lossy", help, |it| it == UplinkState::Lossy);
        let help = "1 while this node holds an uplink whose server returns no probes";
        let samples = self.uplinks.status().into_iter().map(|it| {
            let (domain, server) = it.endpoints.names();
            let value = u64::from(it.failure.as_deref() == Some(UNPROBED_MESSAGE));
            (vec![("domain", domain), ("server", server)], value)
        });
        scrape.labelled_gauges("domain_uplink_probes_ignored", help, samples);
        let takeovers = self.switch.meters().events().takeovers();
        let help = "Standbys that were promoted, on all nodes";
        scrape.counter("takeovers", help, takeovers.total);
        let help = "Standbys of a configured domain that were promoted, on all nodes";
        scrape.counters("domain_takeovers", help, "domain", takeovers.by_domain);
        let configured = self.configured.lock();
        let help = "Instances of a configured domain that replaced an earlier one, on all nodes";
        let counts = configured
            .iter()
            .map(|(name, it)| (name, it.components.count));
        scrape.counters("domain_reconnects", help, "domain", counts);
        let help =
            "Uplink connections of a configured domain that replaced an earlier one, on all nodes";
        let counts = configured.iter().map(|(name, it)| (name, it.uplinks.count));
        scrape.counters("domain_uplink_reconnects", help, "domain", counts);
    }
}

async fn readyz(State(monitor): State<Arc<DomainMonitor>>, Path(domain): Path<String>) -> Response {
    match Domain::prepare(&domain) {
        Ok(domain) => monitor.readiness(&domain).into_response(),
        Err(error) => (StatusCode::BAD_REQUEST, format!("not a domain: {error}\n")).into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_connection_that_replaces_another_is_a_reconnect() {
        let mut reconnects = ReconnectCounter::default();
        let steps: [(&[u64], u64); 7] = [
            (&[], 0),
            (&[1], 0),
            (&[1, 2], 0),
            (&[2], 0),
            (&[2, 3], 1),
            (&[4, 5], 3),
            (&[4, 5, 6], 3),
        ];
        for (present, expected) in steps {
            reconnects.observe(
                present
                    .iter()
                    .map(|it| (Incarnation(1), RegistrationId(*it)))
                    .collect(),
            );
            assert_eq!(reconnects.count, expected, "{present:?}");
        }
    }
}
