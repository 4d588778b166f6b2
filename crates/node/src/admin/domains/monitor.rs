//! Serves each domain's verdict at `/readyz/DOMAIN` and as metrics.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use parking_lot::Mutex;
use strum::VariantArray;
use switchyard_listener::Domain;
use switchyard_registry::{MAX_REQUEST_BYTES, Registration, UplinkRecord};
use tokio::time::{Instant, sleep};

use super::exchange::Exchange;
use super::gather::{FactSource, address_of};
use super::observer::Observer;
use super::reconnects::ReconnectCounter;
use crate::admin::http::{Readiness, ReadinessCheck};
use crate::admin::verdict::proto::ConfiguredDomains;
use crate::admin::verdict::proto::symptoms_server::SymptomsServer;
use crate::admin::verdict::{DomainState, Fault, Requirement, assess};
use crate::config::NodeConfig;
use crate::instances::{Changed, survey_pause};
use crate::router::Switch;
use crate::telemetry::meters::OpenFault;
use crate::telemetry::metrics::Scrape;
use crate::uplink::{UplinkManager, UplinkState};

/// Monitors the domains of the cluster.
pub(crate) struct DomainMonitor {
    switch: Switch,
    uplinks: Arc<UplinkManager>,
    exchange: Arc<Exchange>,
    /// The domains that this node's configuration names.
    configured: Mutex<BTreeMap<String, DomainCounters>>,
}

#[derive(Default)]
struct DomainCounters {
    components: ReconnectCounter,
    uplinks: ReconnectCounter,
}

impl DomainMonitor {
    pub(crate) fn new(
        switch: Switch,
        uplinks: Arc<UplinkManager>,
        config: &NodeConfig,
    ) -> Arc<Self> {
        let observer = Observer::new(switch.clone(), Arc::clone(&uplinks));
        let monitor = Arc::new(Self {
            exchange: Exchange::new(switch.registry().clone(), observer),
            switch,
            uplinks,
            configured: Mutex::default(),
        });
        monitor.configure(config);
        monitor
    }

    /// Updates the set of domains. Those that remain keep their counters.
    pub(crate) fn configure(&self, config: &NodeConfig) {
        let (file, mut configured) = (ConfiguredDomains::from(config), self.configured.lock());
        configured.retain(|name, _| file.domains.contains_key(name));
        for name in file.domains.keys() {
            configured.entry(name.clone()).or_default();
        }
        (self.switch.meters().events()).count_takeovers_of(configured.keys().cloned());
        self.exchange.observer.configure(file);
        drop(configured);
        self.count_reconnects(&Changed::All);
    }

    /// The gRPC service that other nodes' monitors call.
    pub(crate) fn service(&self) -> SymptomsServer<Exchange> {
        let server = SymptomsServer::from_arc(Arc::clone(&self.exchange));
        server.max_decoding_message_size(MAX_REQUEST_BYTES)
    }

    /// Keeps the symptoms of all nodes current.
    pub(crate) async fn follow_symptoms(self: Arc<Self>) -> Infallible {
        tokio::join!(self.exchange.observer.run(), self.exchange.run()).0
    }

    /// The source of the facts about `only`, or about all domains. It waits for no other node.
    pub(crate) fn source(&self, only: Option<&Domain>) -> FactSource<'_> {
        FactSource::new(&self.switch, &self.exchange, only.map(Domain::as_str))
    }

    /// Asks all nodes, so that the next [source](Self::source) is current and has every machine.
    pub(crate) async fn survey(&self) {
        self.exchange.survey().await;
    }

    /// Counts reconnects. Never returns.
    pub(crate) async fn run(self: Arc<Self>) -> Infallible {
        let is_configured = self.exchange.observer.is_configured();
        let mut feed = self.switch.locals().by_domain.feed(is_configured);
        loop {
            let (changed, began) = (feed.next().await, Instant::now());
            let most = self.count_reconnects(&changed);
            // Limits this task to 5 % of a core, however many domains change.
            sleep(survey_pause(most).max(began.elapsed() * 20)).await;
        }
    }

    /// Returns the most instances that one of the domains has.
    fn count_reconnects(&self, changed: &Changed) -> usize {
        let (routes, mut configured) = (self.switch.registry().routes(), self.configured.lock());
        let id = |row: &Registration| (row.incarnation, row.id);
        let names: Vec<String> = match changed {
            Changed::All => configured.keys().cloned().collect(),
            Changed::Only(names) => names.iter().map(ToString::to_string).collect(),
        };
        let mut most = 0;
        for name in names {
            let (Some(counters), Ok(domain)) = (configured.get_mut(&name), Domain::prepare(&name))
            else {
                continue;
            };
            let rows = routes
                .lookup(address_of(&self.switch, &domain).as_str())
                .unwrap_or_default();
            most = rows.len().max(most);
            counters.components.observe(rows.iter().map(id).collect());
            let group = self.switch.uplinks.table.group_of(&domain);
            let uplinks = group.iter().flat_map(|group| &group.all);
            let rows: Vec<_> = uplinks
                .filter_map(|it| routes.lookup(it.name.domain.as_str()))
                .collect();
            let open = rows
                .iter()
                .flat_map(|it| it.iter())
                .filter(|row| UplinkRecord::is_open(row));
            counters.uplinks.observe(open.map(id).collect());
        }
        most
    }

    fn readiness(&self, domain: &Domain) -> Readiness {
        let facts = self.source(Some(domain)).facts(domain);
        let outages = assess(&facts).outages;
        let describe = |fault: &Fault<'_>| match fault {
            Fault::NoInstance(_) => format!("{domain} has no connected instance"),
            fault => fault.describe(domain.as_str()),
        };
        let check = |requirement: &Requirement| {
            let unmet = outages.iter().filter(|(unmet, _)| unmet == requirement);
            let reasons: Vec<_> = unmet.map(|(_, fault)| describe(fault)).collect();
            ReadinessCheck::check(requirement.into(), reasons.is_empty(), &reasons.join("; "))
        };
        let applies = |requirement: &&Requirement| {
            **requirement != Requirement::Uplink || !facts.uplinks.is_empty()
        };
        Readiness::new(
            Requirement::VARIANTS
                .iter()
                .filter(applies)
                .map(check)
                .collect(),
        )
    }

    pub(crate) fn routes(self: &Arc<Self>) -> Router {
        let routes = Router::new().route("/readyz/{domain}", get(readyz));
        routes.with_state(Arc::clone(self))
    }

    fn scrape_verdicts(&self, scrape: &mut Scrape<'_>) {
        let source = self.source(None);
        let (mut instances, mut copies, mut states) = (Vec::new(), Vec::new(), Vec::new());
        let names = source.reports.configured_names();
        for name in &names {
            let Ok(domain) = Domain::prepare(name) else {
                continue;
            };
            let facts = source.facts(&domain);
            instances.push((name, facts.reachable().count() as u64));
            copies.extend(
                facts
                    .copies
                    .filter(|count| *count > 0)
                    .map(|count| (name, count)),
            );
            if !facts.instances.is_empty() || !source.has_full_name(name) {
                states.push((name, assess(&facts).state()));
            }
        }
        let help = "Instances of a configured domain that this node can reach, on all nodes";
        scrape.gauges("domain_instances", help, "domain", instances);
        let help = "Instances that the [[component]] of a domain expects";
        scrape.gauges("domain_copies", help, "domain", copies);
        let at_worst = |worst| {
            states
                .iter()
                .map(move |(name, state)| (name, u64::from(*state <= worst)))
        };
        let help = "1 unless the state of a configured domain is down";
        scrape.gauges("domain_up", help, "domain", at_worst(DomainState::Warning));
        let help = "1 while the state of a configured domain is ok";
        scrape.gauges("domain_ok", help, "domain", at_worst(DomainState::Ok));
    }

    pub(crate) fn scrape(&self, scrape: &mut Scrape<'_>) {
        self.scrape_verdicts(scrape);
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
            let value = u64::from(it.fault == Some(OpenFault::Unprobed));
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
