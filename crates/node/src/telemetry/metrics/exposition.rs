//! The metrics registry and its text exposition formats.

use std::fmt::{self, Display};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeCounterValue, EncodeGaugeValue, EncodeMetric, prometheus_text, text,
};
use prometheus_client::metrics::TypedMetric;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Metric, Registry};

use super::process::ProcessCollector;
use crate::process::is_simulated;
use crate::version::{COMMIT, VERSION};

/// Names and values of the labels of one sample.
type Labels = Vec<(&'static str, String)>;

/// All metrics of this process. Names start with `switchyard_`, except for the standard `process_`
/// metrics. Counter names end in `_total`.
#[derive(Debug)]
pub(crate) struct MetricsRegistry {
    registry: Registry,
}

/// The exposition format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TextFormat {
    /// OpenMetrics 1.0.0.
    OpenMetrics,
    /// Prometheus 0.0.4, which every scraper supports.
    Prometheus,
}

/// Encodes the current values of one collector. Names are given without the prefix and `_total`.
pub(crate) struct Scrape<'a> {
    encoder: DescriptorEncoder<'a>,
    result: fmt::Result,
}

struct FnCollector<F>(F);

impl MetricsRegistry {
    /// Creates a registry with only the build and process metrics.
    pub(crate) fn new() -> Self {
        let mut registry = Registry::default();
        if !is_simulated() {
            registry.register_collector(Box::new(ProcessCollector));
        }
        let mut metrics = Self { registry };
        metrics.collect(|scrape| {
            // A gauge: in OpenMetrics, an info metric would have the same family name as
            // `switchyard_build`.
            let labels = vec![("version", VERSION.into()), ("commit", COMMIT.into())];
            let help = "Version and commit of this node";
            scrape.labelled_gauges("build_info", help, [(labels, 1_u64)]);
            let help = "Version of this node (deprecated: use switchyard_build_info)";
            scrape.gauges("build", help, "version", [(VERSION, 1_u64)]);
        });
        metrics
    }

    /// Registers a `prometheus_client` metric, such as a `Histogram`, of which the caller keeps a
    /// clone. `name` is given without the prefix.
    pub(crate) fn register(&mut self, name: &'static str, help: &'static str, metric: impl Metric) {
        self.prefixed().register(name, help, metric);
    }

    /// Adds the metrics of one subsystem. `read` runs at each scrape.
    pub(crate) fn collect(&mut self, read: impl Fn(&mut Scrape<'_>) + Send + Sync + 'static) {
        self.prefixed()
            .register_collector(Box::new(FnCollector(read)));
    }

    /// Like [`Self::collect`], but passes a clone of `source` to `read`.
    pub(crate) fn collect_from<T: Clone + Send + Sync + 'static>(
        &mut self,
        source: &T,
        read: fn(&T, &mut Scrape<'_>),
    ) {
        let source = source.clone();
        self.collect(move |scrape| read(&source, scrape));
    }

    /// Encodes the current values.
    pub(crate) fn encode(&self, format: TextFormat) -> Result<String, fmt::Error> {
        let mut page = String::new();
        match format {
            TextFormat::OpenMetrics => text::encode(&mut page, &self.registry)?,
            TextFormat::Prometheus => prometheus_text::encode(&mut page, &self.registry)?,
        }
        Ok(page)
    }

    fn prefixed(&mut self) -> &mut Registry {
        self.registry.sub_registry_with_prefix("switchyard")
    }
}

impl Scrape<'_> {
    pub(crate) fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.family(name, help, [(Labels::new(), ConstCounter::new(value))]);
    }

    pub(crate) fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.labelled_gauges(name, help, [(Labels::new(), value)]);
    }

    /// One counter for each value of `label`.
    pub(crate) fn counters(
        &mut self,
        name: &str,
        help: &str,
        label: &'static str,
        values: impl IntoIterator<Item = (impl Display, impl EncodeCounterValue)>,
    ) {
        let samples = labelled(label, values).map(|(labels, it)| (labels, ConstCounter::new(it)));
        self.family(name, help, samples);
    }

    /// One gauge for each value of `label`.
    pub(crate) fn gauges(
        &mut self,
        name: &str,
        help: &str,
        label: &'static str,
        values: impl IntoIterator<Item = (impl Display, impl EncodeGaugeValue)>,
    ) {
        self.labelled_gauges(name, help, labelled(label, values));
    }

    pub(crate) fn labelled_gauges(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (Labels, impl EncodeGaugeValue)>,
    ) {
        let sample = |(labels, value)| (labels, ConstGauge::new(value));
        self.family(name, help, values.into_iter().map(sample));
    }

    fn family<M: EncodeMetric + TypedMetric>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (Labels, M)>,
    ) {
        self.result = self.result.and_then(|()| {
            let mut family = self.encoder.encode_descriptor(name, help, None, M::TYPE)?;
            let mut samples = samples.into_iter();
            samples.try_for_each(|(labels, metric)| metric.encode(family.encode_family(&labels)?))
        });
    }
}

fn labelled<V>(
    label: &'static str,
    values: impl IntoIterator<Item = (impl Display, V)>,
) -> impl Iterator<Item = (Labels, V)> {
    let values = values.into_iter();
    values.map(move |(which, value)| (vec![(label, which.to_string())], value))
}

impl TextFormat {
    /// Selects the format for a request's `Accept` header.
    pub(crate) fn accepted(accept: &str) -> Self {
        let accept = accept.to_ascii_lowercase();
        // The quality value defaults to 1 (RFC 9110 §12.5.1).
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

    pub(crate) const fn content_type(self) -> &'static str {
        match self {
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
        }
    }
}

impl<F: Fn(&mut Scrape<'_>) + Send + Sync + 'static> Collector for FnCollector<F> {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let result = Ok(());
        let mut scrape = Scrape { encoder, result };
        (self.0)(&mut scrape);
        scrape.result
    }
}

impl<F> fmt::Debug for FnCollector<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Collect")
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::{COMMIT, MetricsRegistry, TextFormat, VERSION};

    #[test]
    fn values_are_those_of_the_moment() {
        let stanzas = Arc::new(AtomicU64::new(1));
        let counted = Arc::clone(&stanzas);
        let mut metrics = MetricsRegistry::new();
        metrics.collect(move |scrape| {
            scrape.counter("stanzas", "Stanzas read", counted.load(Ordering::Relaxed));
            scrape.gauge("components", "Components connected", 7);
            let dropped = [("error", 2_u64), ("result", 3)];
            scrape.counters("dropped", "Stanzas dropped", "reason", dropped);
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
            // The header that Prometheus sends.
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
