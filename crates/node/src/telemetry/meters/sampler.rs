use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use switchyard_listener::{Counts, Delivery, Domain};
use tokio::time::{Instant, sleep};

use super::bounces::{Bounces, DomainBounces};
use super::connection::{
    ConnectionObserver, ConnectionStats, Departure, Kind, Measurable, MeteredConnection,
    ObserverSinks,
};
use super::warnings::WarningLog;
use super::window::{RateWindow, Rates};
use crate::telemetry::metrics::{DeliveryTimes, Metrics};
use crate::telemetry::trace::Tracer;

const INTERVAL: Duration = Duration::from_secs(1);

/// So many components have a value of their own in each metric: those with the largest.
const TOP_COMPONENTS: usize = 20;
/// The connections are read once in this time, however often anybody asks (contract G3).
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
    /// Apart from the others, so that no handshake waits while those are read.
    added: Mutex<Vec<MeteredConnection>>,
    connections: Mutex<Vec<MeteredConnection>>,
    bounces: Mutex<Bounces>,
    totals: Mutex<NodeTotals>,
}

/// The sums of a node at the last sample, links aside.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct NodeTotals {
    pub(crate) uptime: Duration,
    /// Stanzas in, out and refused, also of connections that have ended.
    pub(crate) counts: Counts,
    pub(crate) rates: Rates,
    pub(crate) components: u64,
    /// In outboxes.
    pub(crate) waiting_bytes: u64,
}

impl Meters {
    /// Reads the meter of `connection` until it ends, and shows its stanzas to traces. Only the first call counts.
    pub(crate) fn add(
        &self,
        kind: Kind,
        name: &str,
        own: Option<&Domain>,
        connection: &Arc<impl Measurable>,
    ) {
        let observer = Arc::new(ConnectionObserver {
            kind,
            name: name.into(),
            own: own.cloned(),
            sinks: Arc::clone(&self.sinks),
        });
        if connection.meter().observe(observer.clone()) {
            self.added
                .lock()
                .push(MeteredConnection::new(observer, connection));
        }
    }

    /// Counts `delivery`, which does not get `to` a domain, for that and for its sender.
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

    pub(crate) fn tracer(&self) -> &Arc<Tracer> {
        &self.sinks.tracer
    }

    /// How long the stanzas that this node has read took until they were written.
    pub(crate) fn delivery_times(&self) -> DeliveryTimes {
        self.sinks.delivery_times.clone()
    }

    /// All connections that there are.
    pub(crate) fn connection_stats(&self) -> Vec<ConnectionStats> {
        self.connections()
            .iter()
            .filter_map(MeteredConnection::stats)
            .collect()
    }

    /// For whom stanzas were bounced lately.
    pub(crate) fn bounces(&self) -> Vec<DomainBounces> {
        self.bounces.lock().list()
    }

    /// The components that have gone last.
    pub(crate) fn departures(&self) -> Vec<Departure> {
        self.sinks.departures.lock().list()
    }

    pub(crate) fn totals(&self) -> NodeTotals {
        *self.totals.lock()
    }

    /// Takes a sample in each second. Never ends.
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
            warnings.log(now, &self.sample(now, &mut totals));
            self.bounces.lock().sample(now);
            totals.counts.refused = self.sinks.refused.get();
            window.push(now, totals.counts);
            totals.rates = window.rates();
            *self.totals.lock() = totals;
        }
    }

    /// Adds to `totals` what is new, and gives those who are slow or flood.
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
            if kind != Kind::Link {
                totals.counts.stanzas_in += counts.stanzas_in - before.stanzas_in;
                totals.counts.stanzas_out += counts.stanzas_out - before.stanzas_out;
                totals.waiting_bytes += backlog.map_or(0, |it| it.bytes);
                totals.components += u64::from(kind == Kind::Component && backlog.is_some());
            }
            if trend.slow.since().is_some() || trend.floods.since().is_some() {
                flagged.extend(connection.stats());
            }
            // One that has ended may still write its last stanzas.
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
    /// Adds the busiest and the slowest components, and how long delivery takes.
    pub(crate) fn export(self: &Arc<Self>, metrics: &mut Metrics) {
        let help = "Time from reading a stanza until its write to the destination is confirmed";
        metrics.register("delivery_duration_seconds", help, self.delivery_times());
        let (meters, last) = (Arc::clone(self), Mutex::new(None::<(Instant, _)>));
        metrics.collect(move |scrape| {
            let traces = meters.tracer().len() as u64;
            scrape.gauge("traces", "Active traces on this node", traces);
            let mut last = last.lock();
            last.take_if(|(at, _)| at.elapsed() >= CACHE_TTL);
            let (_, all) = last.get_or_insert_with(|| (Instant::now(), meters.by_component()));
            for ((name, help, _), values) in BY_COMPONENT.into_iter().zip(all.clone()) {
                scrape.gauges(name, help, "domain", values);
            }
        });
    }

    fn by_component(&self) -> [GaugeValues; BY_COMPONENT.len()] {
        let mut components = self.connection_stats();
        components.retain(|it| it.observer.kind == Kind::Component);
        BY_COMPONENT.map(|(_, _, read)| largest(&components, read))
    }
}

fn largest(components: &[ConnectionStats], read: GaugeReader) -> GaugeValues {
    let values = components.iter().map(|it| (&*it.observer.name, read(it)));
    let mut values: Vec<_> = values.filter(|(_, value)| *value > 0.0).collect();
    values.sort_by(|one, other| other.1.total_cmp(&one.1));
    values.truncate(TOP_COMPONENTS);
    // A connection that ends may have the name of its successor.
    values.sort_by_key(|(name, _)| *name);
    values.dedup_by_key(|(name, _)| *name);
    values
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}
