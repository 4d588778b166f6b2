use std::net::SocketAddr;
use std::sync::Arc;

use strum::VariantArray;
use switchyard_listener::{ListenerMetrics, StreamCondition};

use super::Scrape;

/// Writes what `listeners` count, labelled with their addresses.
pub(crate) fn scrape_listeners(
    scrape: &mut Scrape<'_>,
    listeners: &[(SocketAddr, Arc<ListenerMetrics>)],
) {
    let all = || listeners.iter().map(|(address, it)| (address, &**it));
    for &(name, help, read) in ListenerMetrics::COUNTERS {
        scrape.counters(name, help, "listener", all().map(|(at, it)| (at, read(it))));
    }
    for &(name, help, read) in ListenerMetrics::GAUGES {
        scrape.gauges(name, help, "listener", all().map(|(at, it)| (at, read(it))));
    }
    let help = "Total time for which the shaper paused reading from connections";
    let paused = all().map(|(at, it)| (at, it.paused_time().as_secs_f64()));
    scrape.counters("shaper_paused_seconds", help, "listener", paused);
    let help = "Streams that a listener closed with a stream error";
    let count = |condition| -> u64 { all().map(|(_, it)| it.stream_errors(condition)).sum() };
    let errors = StreamCondition::VARIANTS.iter().map(|it| (it, count(*it)));
    scrape.counters("stream_errors", help, "condition", errors);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::metrics::{Metrics, TextFormat};

    #[test]
    fn every_listener_has_its_own_values() {
        let mut metrics = Metrics::new();
        let listener = |address: &str| (address.parse().unwrap(), Arc::default());
        let listeners = ["127.0.0.1:8888", "[::1]:8888"].map(listener);
        metrics.collect(move |scrape| scrape_listeners(scrape, &listeners));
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
