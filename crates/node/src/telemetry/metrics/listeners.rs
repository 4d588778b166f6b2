use std::net::SocketAddr;
use std::sync::Arc;

use strum::VariantArray;
use switchyard_listener::{ListenerMetrics, StreamCondition};

use super::Metrics;

/// The listeners that there are now: where each listens, and what it counts.
type Listeners = Arc<dyn Fn() -> Vec<(SocketAddr, Arc<ListenerMetrics>)> + Send + Sync>;

type Read = fn(&ListenerMetrics) -> u64;

/// Adds what `listeners` count, labelled with where each listens.
pub(crate) fn add_listeners(
    metrics: &mut Metrics,
    listeners: impl Fn() -> Vec<(SocketAddr, Arc<ListenerMetrics>)> + Send + Sync + 'static,
) {
    let listeners: Listeners = Arc::new(listeners);
    for &(name, help, read) in ListenerMetrics::COUNTERS {
        metrics.counters(name, help, "listener", read_all(&listeners, read));
    }
    for &(name, help, read) in ListenerMetrics::GAUGES {
        metrics.gauges(name, help, "listener", read_all(&listeners, read));
    }
    let paused = Arc::clone(&listeners);
    metrics.seconds(
        "shaper_paused_seconds",
        "Total time for which the shaper paused reading from connections",
        "listener",
        move || {
            let listeners = paused().into_iter();
            listeners
                .map(|(address, counted)| (address.to_string(), counted.paused_time()))
                .collect()
        },
    );
    let help = "Streams that a listener closed with a stream error";
    metrics.counters("stream_errors", help, "condition", move || {
        let listeners = listeners();
        let ended = |condition| {
            listeners
                .iter()
                .map(move |(_, l)| l.stream_errors(condition))
        };
        let conditions = StreamCondition::VARIANTS.iter().copied();
        conditions
            .map(|condition| (condition.to_string(), ended(condition).sum()))
            .collect()
    });
}

fn read_all(
    listeners: &Listeners,
    read: Read,
) -> impl Fn() -> Vec<(String, u64)> + Send + Sync + 'static {
    let listeners = Arc::clone(listeners);
    move || {
        let values = listeners().into_iter();
        values
            .map(|(address, counted)| (address.to_string(), read(&counted)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::metrics::TextFormat;

    #[test]
    fn every_listener_has_its_own_values() {
        let mut metrics = Metrics::new();
        let listener = |address: &str| (address.parse().unwrap(), Arc::default());
        add_listeners(&mut metrics, move || {
            ["127.0.0.1:8888", "[::1]:8888"].map(listener).into()
        });
        let page = metrics.encode(TextFormat::OpenMetrics).unwrap();
        for line in [
            "switchyard_stanzas_in_total{listener=\"127.0.0.1:8888\"} 0",
            "switchyard_components{listener=\"[::1]:8888\"} 0",
            "switchyard_shaper_paused_seconds_total{listener=\"[::1]:8888\"} 0.0",
            "switchyard_stream_errors_total{condition=\"not-well-formed\"} 0",
        ] {
            assert!(page.lines().any(|found| found == line), "{line}\n{page}");
        }
    }
}
