use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use switchyard_listener::{Counts, Delivery, Domain};
use tokio::time::{Instant, sleep};

use super::bounces::{Bounced, Bounces};
use super::complaints::Complaints;
use super::departures::Departure;
use super::metered::{Measurable, Metered, Reading};
use super::probe::{Kind, Probe, Sinks};
use super::window::{Rates, Window};
use crate::telemetry::metrics::DeliveryTimes;
use crate::telemetry::trace::Tracer;

const INTERVAL: Duration = Duration::from_secs(1);

/// The meters of all connections of a node.
#[derive(Debug, Default)]
pub(crate) struct Meters {
    sinks: Arc<Sinks>,
    /// Apart from the others, so that no handshake waits while those are read.
    newcomers: Mutex<Vec<Metered>>,
    connections: Mutex<Vec<Metered>>,
    bounces: Mutex<Bounces>,
    totals: Mutex<Totals>,
}

/// The sums of a node at the last sample, links aside.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Totals {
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
        let probe = Arc::new(Probe {
            kind,
            name: name.into(),
            own: own.cloned(),
            sinks: Arc::clone(&self.sinks),
        });
        if connection.meter().observe(probe.clone()) {
            self.newcomers.lock().push(Metered::new(probe, connection));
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
    pub(crate) fn readings(&self) -> Vec<Reading> {
        self.connections()
            .iter()
            .filter_map(Metered::reading)
            .collect()
    }

    /// For whom stanzas were bounced lately.
    pub(crate) fn bounces(&self) -> Vec<Bounced> {
        self.bounces.lock().list()
    }

    /// The components that have gone last.
    pub(crate) fn departures(&self) -> Vec<Departure> {
        self.sinks.departures.lock().list()
    }

    pub(crate) fn totals(&self) -> Totals {
        *self.totals.lock()
    }

    /// Takes a sample in each second. Never ends.
    pub(crate) async fn run(self: Arc<Self>) {
        let began = Instant::now();
        let (mut window, mut complaints) = (Window::new(began), Complaints::default());
        loop {
            sleep(INTERVAL).await;
            let now = Instant::now();
            let mut totals = Totals {
                uptime: now - began,
                counts: window.last(),
                ..Totals::default()
            };
            complaints.log(now, &self.sample(now, &mut totals));
            self.bounces.lock().sample(now);
            totals.counts.refused = self.sinks.refused.get();
            window.push(now, totals.counts);
            totals.rates = window.rates();
            *self.totals.lock() = totals;
        }
    }

    /// Adds to `totals` what is new, and gives those who are slow or flood.
    fn sample(&self, now: Instant, totals: &mut Totals) -> Vec<Reading> {
        let (mut connections, mut troubled) = (self.connections(), Vec::new());
        connections.retain_mut(|connection| {
            let before = connection.counts();
            let backlog = connection.sample(now);
            let (kind, counts, trend) = (
                connection.probe.kind,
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
                troubled.extend(connection.reading());
            }
            // One that has ended may still write its last stanzas.
            backlog.is_some() || counts != before
        });
        let enough = 2 * connections.len();
        connections.shrink_to(enough);
        troubled
    }

    fn connections(&self) -> MutexGuard<'_, Vec<Metered>> {
        let mut connections = self.connections.lock();
        let newcomers = std::mem::take(&mut *self.newcomers.lock());
        connections.extend(newcomers);
        connections
    }
}
