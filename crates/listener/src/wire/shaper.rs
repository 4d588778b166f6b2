//! Limits the rate at which a connection is read (contract L3).

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::port::{Gauge, ListenerMetrics};
use crate::settings::LiveConfig;

/// During a pause, the metrics and the configured rate are updated at least this often.
const MAX_SLEEP: Duration = Duration::from_secs(1);
/// The bytes allowed for this much time may arrive at once.
const BURST: Duration = Duration::from_secs(1);

/// Limits one connection to its listener's rate, as MongooseIM does: input is processed at once,
/// and reading then pauses until the average is back within the rate. The burst is one second.
#[derive(Debug, Clone)]
pub(crate) struct Shaper {
    /// `None` for an unlimited connection.
    listener: Option<Arc<LiveConfig>>,
    /// Bytes per second.
    rate: Option<NonZeroU64>,
    /// When the rate will have covered all bytes read so far. In the past if there is no debt.
    paid_at: Instant,
}

/// Adds a pause to the metrics while it lasts.
struct Pause<'a> {
    metrics: &'a ListenerMetrics,
    _paused: Gauge<'a>,
    counted_until: Instant,
}

// === impl Shaper ===

impl Shaper {
    /// Creates the shaper for a connection to `listener`.
    pub(crate) fn new(listener: Arc<LiveConfig>) -> Self {
        let rate = listener.snapshot().listener.config.max_rate;
        Self {
            listener: Some(listener),
            rate,
            paid_at: Instant::now(),
        }
    }

    /// Creates the shaper for a connection that this node opened.
    pub(crate) fn unlimited() -> Self {
        Self {
            listener: None,
            rate: None,
            paid_at: Instant::now(),
        }
    }

    /// The limit for one read: a quarter of a second at the rate. A rate below the read buffer's
    /// size then holds over short periods too, not only on average.
    pub(crate) fn max_read(&self) -> usize {
        self.rate.map_or(usize::MAX, |rate| {
            usize::try_from((rate.get() / 4).max(1)).unwrap_or(usize::MAX)
        })
    }

    /// Records that `bytes` were read.
    pub(crate) fn charge(&mut self, bytes: usize) {
        self.update_rate();
        if let Some(rate) = self.rate {
            self.paid_at = self.paid_at.max(Instant::now()) + time_for(bytes as u64, rate);
        }
    }

    /// Waits until the rate allows another read. Cancel safe.
    pub(crate) async fn pause(&mut self, metrics: &ListenerMetrics) {
        let mut pause = None;
        while let Some(wait) = self.wait() {
            let pause = pause.get_or_insert_with(|| Pause::new(metrics));
            sleep(wait.min(MAX_SLEEP)).await;
            pause.count();
            self.update_rate();
        }
    }

    /// The time until the next read is allowed, or `None` if it is allowed now.
    pub(crate) fn wait(&self) -> Option<Duration> {
        // Avoids reading the clock when there is no limit.
        self.rate?;
        let owed = self.paid_at.saturating_duration_since(Instant::now());
        let wait = owed.checked_sub(BURST)?;
        (!wait.is_zero()).then_some(wait)
    }

    /// Applies the currently configured rate, and keeps the debt in bytes.
    fn update_rate(&mut self) {
        let listener = self.listener.as_ref();
        let rate = listener.and_then(|listener| listener.snapshot().listener.config.max_rate);
        if rate == self.rate {
            return;
        }
        let now = Instant::now();
        let owed = self.paid_at.saturating_duration_since(now);
        if let (Some(old), Some(new)) = (self.rate, rate) {
            let bytes = owed.as_secs_f64() * old.get() as f64;
            self.paid_at = now + time_for(bytes as u64, new);
        }
        self.rate = rate;
    }
}

/// The time that `bytes` take at `rate`.
fn time_for(bytes: u64, rate: NonZeroU64) -> Duration {
    let nanos = u128::from(bytes % rate) * 1_000_000_000 / u128::from(rate.get());
    Duration::from_secs(bytes / rate) + Duration::from_nanos(nanos as u64)
}

// === impl Pause ===

impl<'a> Pause<'a> {
    fn new(metrics: &'a ListenerMetrics) -> Self {
        Self {
            metrics,
            _paused: Gauge::new(&metrics.paused),
            counted_until: Instant::now(),
        }
    }

    fn count(&mut self) {
        let now = Instant::now();
        let nanos = now.duration_since(self.counted_until).as_nanos();
        let nanos = u64::try_from(nanos).unwrap_or(u64::MAX);
        ListenerMetrics::add(&self.metrics.paused_nanos, nanos);
        self.counted_until = now;
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.count();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::guard::Secret;
    use crate::settings::ListenerConfig;

    fn listener(rate: Option<u64>) -> Arc<LiveConfig> {
        let mut config = ListenerConfig::new(([127, 0, 0, 1], 1).into(), Secret::new("s"));
        config.max_rate = rate.and_then(NonZeroU64::new);
        Arc::new(LiveConfig::new(config))
    }

    /// The total pause caused by reading `chunks`.
    async fn paused_for(rate: u64, chunks: impl IntoIterator<Item = usize>) -> Duration {
        let metrics = ListenerMetrics::default();
        let mut shaper = Shaper::new(listener(Some(rate)));
        let start = Instant::now();
        for chunk in chunks {
            shaper.charge(chunk);
            shaper.pause(&metrics).await;
        }
        // The clock advances only in pauses. Timers round up to a millisecond.
        assert_eq!(metrics.paused_time(), start.elapsed());
        assert_eq!(metrics.paused(), 0);
        start.elapsed()
    }

    #[test]
    fn contract_l3_a_read_is_at_most_a_quarter_of_the_rate() {
        assert_eq!(Shaper::new(listener(None)).max_read(), usize::MAX);
        assert_eq!(Shaper::new(listener(Some(1000))).max_read(), 250);
        assert_eq!(Shaper::new(listener(Some(1))).max_read(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn contract_l3_the_rate_is_kept_in_the_long_run_whatever_the_chunks() {
        for (rate, chunk, count) in [
            (1000, 100, 1000),
            (1000, 60_000, 3),
            (7, 1, 100),
            (33_333_333, 65_536, 20_000),
            (3_000_000_000, 1 << 20, 100_000),
        ] {
            let paused = paused_for(rate, std::iter::repeat_n(chunk, count)).await;
            // The burst covers one second.
            let due = (chunk * count) as f64 / rate as f64 - 1.0;
            let ratio = paused.as_secs_f64() / due;
            assert!((0.998..1.02).contains(&ratio), "{rate} {chunk}: {ratio}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn contract_l3_a_second_s_worth_is_free_and_none_means_no_pause() {
        assert_eq!(paused_for(1000, [400, 600]).await, Duration::ZERO);
        let metrics = ListenerMetrics::default();
        let mut shaper = Shaper::new(listener(None));
        shaper.charge(usize::MAX);
        shaper.pause(&metrics).await;
        assert_eq!(metrics.paused_time(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn contract_a4_a_pause_follows_the_current_rate() {
        let listener = listener(Some(1));
        let metrics = ListenerMetrics::default();
        let mut shaper = Shaper::new(Arc::clone(&listener));
        shaper.charge(1_000_000);
        let change = async {
            sleep(Duration::from_secs(10)).await;
            let mut config = ListenerConfig::clone(&listener.current());
            config.max_rate = None;
            listener.publish(crate::settings::SettingsSnapshot::new(
                Arc::new(config),
                Arc::default(),
            ));
        };
        tokio::join!(shaper.pause(&metrics), change);
        assert!(metrics.paused_time() <= Duration::from_secs(12));
    }
}
