use std::sync::Arc;

use super::metered::Reading;
use super::panel::Meters;
use super::probe::Kind;
use crate::metrics::Metrics;

/// So many components have a value of their own in each metric: those with the largest.
const LARGEST: usize = 20;

type Read = fn(&Reading) -> f64;

const BY_COMPONENT: [(&str, &str, Read); 7] = [
    (
        "component_received_stanzas_per_second",
        "Stanzas read from a component: the busiest",
        |it| it.rates.stanzas_in,
    ),
    (
        "component_sent_stanzas_per_second",
        "Stanzas written to a component: the busiest",
        |it| it.rates.stanzas_out,
    ),
    (
        "component_refused_stanzas_per_second",
        "Stanzas from a component that are not delivered: those with the most",
        |it| it.rates.refused,
    ),
    (
        "component_waiting_bytes",
        "Bytes in the outbox of a component: the fullest",
        |it| it.backlog.bytes as f64,
    ),
    (
        "component_oldest_waiting_seconds",
        "Age of the oldest stanza in the outbox of a component: the slowest",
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
        let help = "From when this node has read a stanza until it knows that it is written to its destination";
        metrics.register("delivery_duration_seconds", help, self.delivery_times());
        let tracer = Arc::clone(self.tracer());
        metrics.gauge(
            "traces",
            "Traces that are looking at the stanzas of this node",
            move || tracer.len() as u64,
        );
        for (name, help, read) in BY_COMPONENT {
            let meters = Arc::clone(self);
            metrics.gauges(name, help, "domain", move || meters.largest(read));
        }
    }

    fn largest(&self, read: Read) -> Vec<(String, f64)> {
        let components = self
            .readings()
            .into_iter()
            .filter(|it| it.who.kind == Kind::Component);
        let mut values: Vec<_> = components.map(|it| (read(&it), it.who)).collect();
        values.sort_by(|one, other| other.0.total_cmp(&one.0));
        let mut largest: Vec<(String, f64)> = Vec::new();
        for (value, who) in values.into_iter().take(LARGEST) {
            // A connection that ends may have the name of its successor.
            if value > 0.0 && largest.iter().all(|(name, _)| **name != *who.name) {
                largest.push((who.name.to_string(), value));
            }
        }
        largest
    }
}
