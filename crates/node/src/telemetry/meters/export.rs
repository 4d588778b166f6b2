use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::metered::Reading;
use super::panel::Meters;
use super::probe::Kind;
use crate::telemetry::metrics::Metrics;

/// So many components have a value of their own in each metric: those with the largest.
const LARGEST: usize = 20;

/// The connections are read once in this time, however often anybody asks (contract G3).
const FRESH: Duration = Duration::from_secs(1);

type Values = Vec<(String, f64)>;
type Read = fn(&Reading) -> f64;

const BY_COMPONENT: [(&str, &str, Read); 7] = [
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
            last.take_if(|(at, _)| at.elapsed() >= FRESH);
            let (_, all) = last.get_or_insert_with(|| (Instant::now(), meters.by_component()));
            for ((name, help, _), values) in BY_COMPONENT.into_iter().zip(all.clone()) {
                scrape.gauges(name, help, "domain", values);
            }
        });
    }

    fn by_component(&self) -> [Values; BY_COMPONENT.len()] {
        let mut components = self.readings();
        components.retain(|it| it.who.kind == Kind::Component);
        BY_COMPONENT.map(|(_, _, read)| largest(&components, read))
    }
}

fn largest(components: &[Reading], read: Read) -> Values {
    let values = components.iter().map(|it| (&*it.who.name, read(it)));
    let mut values: Vec<_> = values.filter(|(_, value)| *value > 0.0).collect();
    values.sort_by(|one, other| other.1.total_cmp(&one.1));
    values.truncate(LARGEST);
    // A connection that ends may have the name of its successor.
    values.sort_by_key(|(name, _)| *name);
    values.dedup_by_key(|(name, _)| *name);
    values
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}
