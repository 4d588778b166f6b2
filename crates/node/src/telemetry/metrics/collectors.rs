//! Exports the metrics of the `listener` and `registry` crates.

use std::net::SocketAddr;
use std::sync::Arc;

use strum::VariantArray;
use switchyard_listener::{ListenerMetrics, StreamCondition};
use switchyard_registry::Registry;

use super::{MetricsRegistry, Scrape};

/// Writes the metrics of `listeners`, labelled with their addresses.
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

/// Registers the metrics for this node's Raft state and latencies.
pub(crate) fn add_raft(metrics: &mut MetricsRegistry, registry: &Registry) {
    let (watched, lost) = (registry.clone(), registry.quorum_lost());
    metrics.collect(move |scrape| {
        let raft = watched.raft_status();
        let help = "1 if this node has recent contact with a Raft leader";
        scrape.gauge("raft_has_leader", help, raft.has_leader.into());
        let help = "1 if this node is the Raft leader and has quorum";
        scrape.gauge("raft_is_leader", help, raft.is_leader.into());
        let help = "Current Raft term; increases with each election";
        scrape.gauge("raft_term", help, raft.term);
        let help = "Last log index that this node knows to be committed";
        scrape.gauge("raft_commit_index", help, raft.committed);
        let help = "Last log index applied on this node";
        scrape.gauge("raft_applied_index", help, raft.applied);
        scrape.gauge("raft_voters", "Number of voting members", raft.voters);
        let help = "Highest cluster version that all members support";
        scrape.gauge("cluster_version", help, watched.cluster_version().0.into());
        let help = "1 if this node has quorum, which registrations need";
        scrape.gauge("raft_has_quorum", help, u64::from(!*lost.borrow()));
    });
    let help = "Time to append to the Raft log, including fsync";
    metrics.register("raft_fsync_duration_seconds", help, registry.fsync_time());
    let help = "Time to register a domain in the cluster during a component handshake";
    metrics.register(
        "registration_duration_seconds",
        help,
        registry.registration_time(),
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::metrics::TextFormat;

    #[test]
    fn every_listener_has_its_own_values() {
        let mut metrics = MetricsRegistry::new();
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
