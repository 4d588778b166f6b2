use std::sync::atomic::AtomicU64;
use std::time::UNIX_EPOCH;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use crate::telemetry::metrics::Metrics;

type Outcome = [(&'static str, &'static str); 1];

const APPLIED: Outcome = [("outcome", "applied")];
const REFUSED: Outcome = [("outcome", "refused")];

/// What became of the configurations that the node was given.
#[derive(Debug)]
pub(super) struct ReloadCounters {
    reloads: Family<Outcome, Counter>,
    is_successful: Gauge,
    /// Unix time, in seconds, at which the present configuration was read.
    last_success: Gauge<u64, AtomicU64>,
    rejected_certificates: Gauge<u64, AtomicU64>,
}

impl Default for ReloadCounters {
    fn default() -> Self {
        let counters = Self {
            reloads: Family::default(),
            is_successful: Gauge::default(),
            last_success: Gauge::default(),
            rejected_certificates: Gauge::default(),
        };
        // A counter that begins at 1 has not grown, for Prometheus.
        for outcome in [APPLIED, REFUSED] {
            counters.reloads.get_or_create(&outcome).inc_by(0);
        }
        counters.note_read();
        counters
    }
}

impl ReloadCounters {
    /// Another configuration is in force from now on.
    pub(super) fn note_success(&self) {
        self.note_read();
        self.reloads.get_or_create(&APPLIED).inc();
    }

    /// The file is wrong.
    pub(super) fn note_refusal(&self) {
        self.is_successful.set(0);
        self.reloads.get_or_create(&REFUSED).inc();
    }

    /// So many groups of changed TLS files cannot be used.
    pub(super) fn set_rejected_certificates(&self, count: usize) {
        self.rejected_certificates.set(count as u64);
    }

    /// Has `metrics` show them.
    pub(super) fn add_to(&self, metrics: &mut Metrics) {
        let help =
            "Sets of changed TLS files that cannot be loaded; their previous contents stay in use";
        metrics.register(
            "certificate_changes_rejected",
            help,
            self.rejected_certificates.clone(),
        );
        let help = "Configuration reloads, by outcome";
        metrics.register("config_reloads", help, self.reloads.clone());
        let help = "0 if the last reload was refused: the node runs with an older configuration than its file";
        metrics.register(
            "config_last_reload_successful",
            help,
            self.is_successful.clone(),
        );
        let help = "Unix time at which the present configuration was read";
        metrics.register(
            "config_last_success_timestamp_seconds",
            help,
            self.last_success.clone(),
        );
    }

    fn note_read(&self) {
        self.is_successful.set(1);
        self.last_success
            .set(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
    }
}
