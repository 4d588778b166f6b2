//! Samples all connections of a node every second, and exports the results as metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use switchyard_listener::{ConnectorReport, Counts, Delivery, Domain, Meter, Outbox, Stanza, jid};
use tokio::time::{Instant, sleep};

use super::bounces::{Bounces, DomainBounces};
use super::connection::{
    ConnectionKind, ConnectionObserver, ConnectionStats, Departure, Measurable, MeteredConnection,
    ObserverSinks,
};
use super::recent_bounces::BounceReason;
use super::trend::{RateWindow, Rates};
use super::unfit::UnfitConnectors;
use super::warnings::WarningLog;
use crate::events::{EventLog, EventSource};
use crate::telemetry::metrics::{DeliveryTimes, MetricsRegistry};
use crate::telemetry::proto::Bounce;
use crate::telemetry::trace::Tracer;

const INTERVAL: Duration = Duration::from_secs(1);

/// Each per-component metric exports only this many components: those with the largest values.
const TOP_COMPONENTS: usize = 20;
/// Scrapes within this time share one reading of the connections (contract G3).
const CACHE_TTL: Duration = Duration::from_secs(1);
const BY_COMPONENT: [(&str, &str, GaugeReader); 7] = [
    (
        "component_received_stanzas_per_second",
        "Stanzas read from a component (busiest components only)",
        |it| it.rates.stanzas_in,
    ),
    (
        "component_sent_stanzas_per_second",
        "Stanzas written to a component (busiest components only)",
        |it| it.rates.stanzas_out,
    ),
    (
        "component_refused_stanzas_per_second",
        "Undelivered stanzas from a component (highest counts only)",
        |it| it.rates.refused,
    ),
    (
        "component_waiting_bytes",
        "Bytes in the outbox of a component (fullest outboxes only)",
        |it| it.backlog.bytes as f64,
    ),
    (
        "component_oldest_waiting_seconds",
        "Age of the oldest stanza in the outbox of a component (slowest components only)",
        |it| {
            it.backlog
                .oldest
                .map_or(0.0, |at| at.elapsed().as_secs_f64())
        },
    ),
    ("component_slow", "1 while a component is slow", |it| {
        it.slow_since.is_some().into()
    }),
    ("component_flooding", "1 while a component floods", |it| {
        it.floods_since.is_some().into()
    }),
];

/// The meters of all connections of a node.
#[derive(Debug, Default)]
pub(crate) struct Meters {
    sinks: Arc<ObserverSinks>,
    /// Newly added connections. A separate lock keeps handshakes from waiting while `connections`
    /// is sampled.
    added: Mutex<Vec<MeteredConnection>>,
    connections: Mutex<Vec<MeteredConnection>>,
    bounces: Mutex<Bounces>,
    unfit: Mutex<UnfitConnectors>,
    totals: Mutex<NodeTotals>,
    slow: Mutex<Vec<(Arc<Meter>, u64)>>,
}

/// A node's totals at the last sample, excluding peer links.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct NodeTotals {
    pub(crate) uptime: Duration,
    /// Stanzas read, written and refused, including those of closed connections.
    pub(crate) counts: Counts,
    pub(crate) rates: Rates,
    pub(crate) components: u64,
    /// Bytes queued in outboxes.
    pub(crate) waiting_bytes: u64,
}

impl Meters {
    /// Samples `connection` until it ends, and makes its stanzas visible to traces. Further calls
    /// for the same connection have no effect.
    pub(crate) fn add(
        &self,
        kind: ConnectionKind,
        name: &str,
        own: Option<&Domain>,
        connection: &Arc<impl Measurable>,
    ) {
        let observer = ConnectionObserver {
            kind,
            name: name.into(),
            own: own.cloned(),
            source: None,
            sinks: Arc::clone(&self.sinks),
        };
        self.observe(observer, connection);
    }

    /// Like [`Self::add`], and records the end of the connection as an event of `source`.
    pub(crate) fn add_component(&self, source: EventSource, outbox: &Arc<Outbox>) {
        let observer = ConnectionObserver {
            kind: ConnectionKind::Component,
            name: source.domain.as_str().into(),
            own: None,
            source: Some(Box::new(source)),
            sinks: Arc::clone(&self.sinks),
        };
        self.observe(observer, outbox);
    }

    fn observe(&self, observer: ConnectionObserver, connection: &Arc<impl Measurable>) {
        let observer = Arc::new(observer);
        if connection.meter().observe(observer.clone()) {
            self.added
                .lock()
                .push(MeteredConnection::new(observer, connection));
        }
    }

    /// Counts `delivery` as undelivered, for its sender and for the destination `to`.
    pub(crate) fn count_refused(
        &self,
        delivery: &Delivery,
        to: Option<Domain>,
        reason: &'static str,
    ) {
        let stanzas = delivery.count.into();
        self.sinks.refused.add(stanzas);
        if let Some(origin) = &delivery.origin {
            origin.sender.meter.count_refused(reason, stanzas);
        }
        if let Some(to) = to {
            self.bounces.lock().add(to, reason, stanzas);
        }
    }

    /// Keeps the addresses of an undelivered stanza, for the domains of its sender and recipient.
    pub(crate) fn note_bounce(
        &self,
        buffer: &[u8],
        stanza: &Stanza,
        reason: BounceReason<'_>,
        is_local: impl Fn(&Domain) -> bool,
    ) {
        let bounce = reason.of(buffer, stanza);
        let addresses = [stanza.sender_in(buffer), stanza.recipient_in(buffer)];
        let [from, to] = addresses.map(|it| jid::prepared_domain(it).ok());
        for domain in from
            .iter()
            .chain(to.iter().filter(|it| Some(*it) != from.as_ref()))
        {
            let is_local = is_local(domain);
            (self.sinks.recent_bounces.lock()).add(domain.as_str(), is_local, &bounce);
        }
    }

    pub(crate) fn recent_bounces(&self, domains: &[String]) -> Vec<Bounce> {
        self.sinks.recent_bounces.lock().list(domains)
    }

    pub(crate) fn events(&self) -> &EventLog {
        &self.sinks.events
    }

    pub(crate) fn tracer(&self) -> &Arc<Tracer> {
        &self.sinks.tracer
    }

    /// The time from reading a stanza on this node until it is written.
    pub(crate) fn delivery_times(&self) -> DeliveryTimes {
        self.sinks.delivery_times.clone()
    }

    /// Returns the statistics of all open connections, or of those with this `name`.
    pub(crate) fn connection_stats(&self, name: Option<&str>) -> Vec<ConnectionStats> {
        self.connections()
            .iter()
            .filter(|it| name.is_none_or(|name| name.eq_ignore_ascii_case(&it.observer.name)))
            .filter_map(MeteredConnection::stats)
            .collect()
    }

    /// The connections that were slow at the last sample, with the bytes per second that each reads.
    pub(crate) fn slow_connections(&self) -> Vec<(Arc<Meter>, u64)> {
        self.slow.lock().clone()
    }

    /// Returns the recent bounces by destination.
    pub(crate) fn bounces(&self) -> Vec<DomainBounces> {
        self.bounces.lock().list()
    }

    /// Returns the most recently disconnected components.
    pub(crate) fn departures(&self) -> Vec<Departure> {
        self.sinks.departures.lock().list()
    }

    pub(crate) fn note_report(&self, report: ConnectorReport) {
        self.unfit.lock().add(report, Instant::now());
    }

    /// Returns the connectors that have said why they have no instance.
    pub(crate) fn unfit_connectors(&self) -> Vec<ConnectorReport> {
        self.unfit.lock().list(Instant::now())
    }

    pub(crate) fn totals(&self) -> NodeTotals {
        *self.totals.lock()
    }

    /// Takes a sample every second. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        let began = Instant::now();
        let (mut window, mut warnings) = (RateWindow::new(began), WarningLog::default());
        loop {
            sleep(INTERVAL).await;
            let now = Instant::now();
            let mut totals = NodeTotals {
                uptime: now - began,
                counts: window.last(),
                ..NodeTotals::default()
            };
            let flagged = self.sample(now, &mut totals);
            warnings.log(now, &flagged);
            let slow = |stats: ConnectionStats| Some((stats.meter, stats.slow_rate?));
            *self.slow.lock() = flagged.into_iter().filter_map(slow).collect();
            self.bounces.lock().sample(now);
            totals.counts.refused = self.sinks.refused.get();
            window.push(now, totals.counts);
            totals.rates = window.rates();
            *self.totals.lock() = totals;
        }
    }

    /// Samples every connection and adds its new counts to `totals`. Returns the connections that
    /// are slow or flooding.
    fn sample(&self, now: Instant, totals: &mut NodeTotals) -> Vec<ConnectionStats> {
        let (mut connections, mut flagged) = (self.connections(), Vec::new());
        connections.retain_mut(|connection| {
            let before = connection.counts();
            let backlog = connection.sample(now);
            let (kind, counts, trend) = (
                connection.observer.kind,
                connection.counts(),
                &connection.trend,
            );
            if kind != ConnectionKind::Link {
                totals.counts.stanzas_in += counts.stanzas_in - before.stanzas_in;
                totals.counts.stanzas_out += counts.stanzas_out - before.stanzas_out;
                totals.waiting_bytes += backlog.map_or(0, |it| it.bytes);
                totals.components +=
                    u64::from(kind == ConnectionKind::Component && backlog.is_some());
            }
            if trend.slow.since().is_some() || trend.floods.since().is_some() {
                flagged.extend(connection.stats());
            }
            // A closed connection may still be writing its last stanzas.
            backlog.is_some() || counts != before
        });
        let capacity = 2 * connections.len();
        connections.shrink_to(capacity);
        flagged
    }

    fn connections(&self) -> MutexGuard<'_, Vec<MeteredConnection>> {
        let mut connections = self.connections.lock();
        let added = std::mem::take(&mut *self.added.lock());
        connections.extend(added);
        connections
    }
}

type GaugeValues = Vec<(String, f64)>;
type GaugeReader = fn(&ConnectionStats) -> f64;

impl Meters {
    /// Registers the delivery latency and the metrics of the busiest and slowest components.
    pub(crate) fn export(self: &Arc<Self>, metrics: &mut MetricsRegistry) {
        let help = "Time from reading a stanza until its write to the destination is confirmed";
        metrics.register("delivery_duration_seconds", help, self.delivery_times());
        let (meters, last) = (Arc::clone(self), Mutex::new(None::<(Instant, _)>));
        metrics.collect(move |scrape| {
            let traces = meters.tracer().len() as u64;
            scrape.gauge("traces", "Active traces on this node", traces);
            let mut last = last.lock();
            last.take_if(|(at, _)| at.elapsed() >= CACHE_TTL);
            let read = || (meters.by_component(), meters.unfit_by_domain());
            let (_, (all, unfit)) = last.get_or_insert_with(|| (Instant::now(), read()));
            let help = "Connectors that would be unable to take over, or to move to another node";
            scrape.gauges("connectors_unfit", help, "domain", unfit.clone());
            for ((name, help, _), values) in BY_COMPONENT.into_iter().zip(all.clone()) {
                scrape.gauges(name, help, "domain", values);
            }
        });
    }

    fn unfit_by_domain(&self) -> BTreeMap<String, u64> {
        let registered = self.connection_stats(None).into_iter();
        let registered = registered.filter(|it| it.meter.unfitness().is_some());
        let others = self.unfit_connectors().into_iter();
        let names = registered.map(|it| it.observer.name.to_string());
        let mut counts = BTreeMap::new();
        for name in names.chain(others.map(|it| it.domain.to_string())) {
            *counts.entry(name).or_default() += 1;
        }
        counts
    }

    fn by_component(&self) -> [GaugeValues; BY_COMPONENT.len()] {
        let mut components = self.connection_stats(None);
        components.retain(|it| it.observer.kind == ConnectionKind::Component);
        BY_COMPONENT.map(|(_, _, read)| largest(&components, read))
    }
}

fn largest(components: &[ConnectionStats], read: GaugeReader) -> GaugeValues {
    let values = components.iter().map(|it| (&*it.observer.name, read(it)));
    let mut values: Vec<_> = values.filter(|(_, value)| *value > 0.0).collect();
    values.sort_by(|one, other| other.1.total_cmp(&one.1));
    values.truncate(TOP_COMPONENTS);
    // A closing connection may have the same name as its successor.
    values.sort_by_key(|(name, _)| *name);
    values.dedup_by_key(|(name, _)| *name);
    values
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}
