use std::fmt;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeGaugeValue, EncodeMetric, prometheus_text, text,
};
use prometheus_client::metrics::TypedMetric;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Metric, Registry};

use super::process::Process;
use crate::version::{COMMIT, VERSION};

/// Names and values of the labels of one sample.
type Labels = Vec<(&'static str, String)>;

/// Every metric of this process. Names begin with `switchyard_`, but for the usual `process_`; those of counters end
/// in `_total`.
#[derive(Debug)]
pub(crate) struct Metrics {
    registry: Registry,
}

/// How values are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TextFormat {
    /// OpenMetrics 1.0.0.
    OpenMetrics,
    /// Prometheus 0.0.4, which everything reads.
    Prometheus,
}

/// A metric whose samples a closure gives when they are asked for.
struct Read<F> {
    name: &'static str,
    help: &'static str,
    read: F,
}

// === impl Metrics ===

impl Metrics {
    /// No metrics but the version of this program, and those of its process.
    pub(crate) fn new() -> Self {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(Process));
        let mut metrics = Self { registry };
        // A gauge: in OpenMetrics, an info metric would have the same family name as `switchyard_build`.
        metrics.labelled_gauges("build_info", "Version and commit of this node", || {
            vec![(
                vec![
                    ("version", VERSION.to_owned()),
                    ("commit", COMMIT.to_owned()),
                ],
                1_u64,
            )]
        });
        let help = "Version of this node (deprecated: use switchyard_build_info)";
        metrics.gauges("build", help, "version", || {
            vec![(VERSION.to_owned(), 1_u64)]
        });
        metrics
    }

    /// Adds a metric of `prometheus_client`, such as a `Histogram`, of which whoever measures keeps a clone; `name`
    /// without prefix.
    pub(crate) fn register(&mut self, name: &'static str, help: &'static str, metric: impl Metric) {
        self.prefixed().register(name, help, metric);
    }

    /// Adds a counter; `name` without prefix and `_total`.
    pub(crate) fn counter(
        &mut self,
        name: &'static str,
        help: &'static str,
        read: impl Fn() -> u64 + Send + Sync + 'static,
    ) {
        self.add(name, help, move || {
            vec![(Labels::new(), ConstCounter::new(read()))]
        });
    }

    /// Adds a gauge; `name` without prefix.
    pub(crate) fn gauge(
        &mut self,
        name: &'static str,
        help: &'static str,
        read: impl Fn() -> u64 + Send + Sync + 'static,
    ) {
        self.labelled_gauges(name, help, move || vec![(Labels::new(), read())]);
    }

    /// Adds a counter for each value of `label` that `read` gives.
    pub(crate) fn counters(
        &mut self,
        name: &'static str,
        help: &'static str,
        label: &'static str,
        read: impl Fn() -> Vec<(String, u64)> + Send + Sync + 'static,
    ) {
        self.add(name, help, move || {
            samples(label, read(), ConstCounter::new)
        });
    }

    /// Adds a gauge for each value of `label` that `read` gives.
    pub(crate) fn gauges<V: EncodeGaugeValue>(
        &mut self,
        name: &'static str,
        help: &'static str,
        label: &'static str,
        read: impl Fn() -> Vec<(String, V)> + Send + Sync + 'static,
    ) {
        self.add(name, help, move || samples(label, read(), ConstGauge::new));
    }

    /// Adds a gauge for each set of labels that `read` gives.
    pub(crate) fn labelled_gauges<V: EncodeGaugeValue + 'static>(
        &mut self,
        name: &'static str,
        help: &'static str,
        read: impl Fn() -> Vec<(Labels, V)> + Send + Sync + 'static,
    ) {
        let sample = |(labels, value)| (labels, ConstGauge::new(value));
        self.add(name, help, move || read().into_iter().map(sample).collect());
    }

    /// Adds a counter of seconds for each value of `label` that `read` gives.
    pub(crate) fn seconds(
        &mut self,
        name: &'static str,
        help: &'static str,
        label: &'static str,
        read: impl Fn() -> Vec<(String, Duration)> + Send + Sync + 'static,
    ) {
        let seconds = |time: Duration| ConstCounter::new(time.as_secs_f64());
        self.add(name, help, move || samples(label, read(), seconds));
    }

    /// All values as of now.
    pub(crate) fn encode(&self, format: TextFormat) -> Result<String, fmt::Error> {
        let mut page = String::new();
        match format {
            TextFormat::OpenMetrics => text::encode(&mut page, &self.registry)?,
            TextFormat::Prometheus => prometheus_text::encode(&mut page, &self.registry)?,
        }
        Ok(page)
    }

    fn add<M: EncodeMetric + TypedMetric>(
        &mut self,
        name: &'static str,
        help: &'static str,
        read: impl Fn() -> Vec<(Labels, M)> + Send + Sync + 'static,
    ) {
        self.prefixed()
            .register_collector(Box::new(Read { name, help, read }));
    }

    fn prefixed(&mut self) -> &mut Registry {
        self.registry.sub_registry_with_prefix("switchyard")
    }
}

/// Makes a `metric` of each of `values`, which differ in one label.
fn samples<V, M>(
    label: &'static str,
    values: Vec<(String, V)>,
    metric: impl Fn(V) -> M,
) -> Vec<(Labels, M)> {
    let sample = |(which, value)| (vec![(label, which)], metric(value));
    values.into_iter().map(sample).collect()
}

// === impl TextFormat ===

impl TextFormat {
    /// The one to answer with, where a request has this `Accept`.
    pub(crate) fn accepted(accept: &str) -> Self {
        let accept = accept.to_ascii_lowercase();
        // Of what weight: 1, unless something else is said (RFC 9110 §12.5.1).
        let weight = |of: &str| {
            let ranges = accept.split(',').map(str::trim);
            let weights = ranges.filter(|range| range.starts_with(of)).map(|range| {
                let weight = range
                    .split(';')
                    .find_map(|part| part.trim().strip_prefix("q="));
                weight.map_or(1.0, |weight| weight.parse().unwrap_or(0.0))
            });
            weights.fold(0.0, f32::max)
        };
        let wanted = weight("application/openmetrics-text");
        match wanted > 0.0 && wanted >= weight("text/plain") {
            true => Self::OpenMetrics,
            false => Self::Prometheus,
        }
    }

    /// Its `Content-Type`.
    pub(crate) const fn content_type(self) -> &'static str {
        match self {
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
        }
    }
}

// === impl Read ===

impl<M, F> Collector for Read<F>
where
    M: EncodeMetric + TypedMetric,
    F: Fn() -> Vec<(Labels, M)> + Send + Sync + 'static,
{
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut family = encoder.encode_descriptor(self.name, self.help, None, M::TYPE)?;
        for (labels, metric) in (self.read)() {
            metric.encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}

impl<F> fmt::Debug for Read<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Read").field(&self.name).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::{COMMIT, Metrics, TextFormat, VERSION};

    #[test]
    fn values_are_those_of_the_moment() {
        let stanzas = Arc::new(AtomicU64::new(1));
        let counted = Arc::clone(&stanzas);
        let mut metrics = Metrics::new();
        metrics.counter("stanzas", "Stanzas read", move || {
            counted.load(Ordering::Relaxed)
        });
        metrics.gauge("components", "Components connected", || 7);
        metrics.counters("dropped", "Stanzas dropped", "reason", || {
            vec![("error".to_owned(), 2), ("result".to_owned(), 3)]
        });
        stanzas.store(41, Ordering::Relaxed);
        let page = metrics.encode(TextFormat::OpenMetrics).unwrap();
        for line in [
            "# TYPE switchyard_stanzas counter",
            "switchyard_stanzas_total 41",
            "switchyard_components 7",
            "switchyard_dropped_total{reason=\"error\"} 2",
            "switchyard_dropped_total{reason=\"result\"} 3",
            &format!("switchyard_build_info{{version=\"{VERSION}\",commit=\"{COMMIT}\"}} 1"),
            &format!("switchyard_build{{version=\"{VERSION}\"}} 1"),
            "# TYPE switchyard_build_info gauge",
            "# EOF",
        ] {
            assert!(page.lines().any(|found| found == line), "{line}\n{page}");
        }
        let plain = metrics.encode(TextFormat::Prometheus).unwrap();
        let stanzas = "# HELP switchyard_stanzas_total Stanzas read\n\
                       # TYPE switchyard_stanzas_total counter\nswitchyard_stanzas_total 41\n";
        assert!(plain.contains(stanzas), "{plain}");
        assert!(!plain.contains("# EOF"), "{plain}");
    }

    #[test]
    fn the_format_is_the_one_that_is_accepted() {
        for (accept, expected) in [
            ("", TextFormat::Prometheus),
            ("*/*", TextFormat::Prometheus),
            (
                "Application/OpenMetrics-Text; version=1.0.0",
                TextFormat::OpenMetrics,
            ),
            // As Prometheus asks.
            (
                "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.2,*/*;q=0.1",
                TextFormat::OpenMetrics,
            ),
            (
                "text/plain, application/openmetrics-text;q=0.1",
                TextFormat::Prometheus,
            ),
            ("application/openmetrics-text;q=0", TextFormat::Prometheus),
        ] {
            assert_eq!(TextFormat::accepted(accept), expected, "{accept}");
        }
    }
}
