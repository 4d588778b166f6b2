//! A counter and a histogram that are updated without locks.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

/// Upper bounds of the buckets, in microseconds.
const BOUNDS: [u64; 14] = [
    100,
    250,
    1_000,
    2_500,
    10_000,
    25_000,
    100_000,
    250_000,
    1_000_000,
    2_500_000,
    10_000_000,
    30_000_000,
    120_000_000,
    600_000_000,
];

/// A monotonic counter.
#[derive(Debug, Default)]
pub(crate) struct Count(AtomicU64);

impl Count {
    pub(crate) fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A histogram of delivery latency that records many stanzas at once; that of `prometheus_client`
/// takes a lock for each observation. Clones share their buckets.
#[derive(Debug, Clone, Default)]
pub(crate) struct DeliveryTimes(Arc<Buckets>);

#[derive(Debug, Default)]
struct Buckets {
    micros: Count,
    stanzas: [Count; BOUNDS.len() + 1],
}

impl DeliveryTimes {
    /// Records `stanzas` observations of `time`.
    pub(crate) fn add(&self, stanzas: u64, time: Duration) {
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let bucket = BOUNDS.iter().take_while(|bound| micros > **bound).count();
        self.0.stanzas[bucket].add(stanzas);
        self.0.micros.add(micros.saturating_mul(stanzas));
    }
}

impl EncodeMetric for DeliveryTimes {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let seconds = |micros: u64| micros as f64 / 1e6;
        let bounds = BOUNDS.map(seconds).into_iter().chain([f64::INFINITY]);
        let buckets: Vec<_> = bounds.zip(self.0.stanzas.iter().map(Count::get)).collect();
        let count = buckets.iter().map(|(_, stanzas)| stanzas).sum();
        encoder.encode_histogram::<NoLabelSet>(seconds(self.0.micros.get()), count, &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}
