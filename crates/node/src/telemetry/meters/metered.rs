use std::sync::{Arc, Weak};

use switchyard_listener::{Backlog, Counts, Holdup, Meter, Outbox};
use tokio::time::Instant;

use super::probe::Probe;
use super::trend::{Sample, Trend};
use super::window::Rates;

/// What stanzas are handed to: an outbox, or a link.
pub(crate) trait Measurable: Send + Sync + 'static {
    fn meter(&self) -> &Arc<Meter>;

    /// What waits to be written; `None`: the connection has ended for good.
    fn backlog(&self) -> Option<Backlog>;

    /// Stanzas per second from it that are a flood.
    fn flood_rate(&self) -> Option<u64> {
        None
    }
}

impl Measurable for Outbox {
    fn meter(&self) -> &Arc<Meter> {
        self.meter()
    }

    fn backlog(&self) -> Option<Backlog> {
        self.close_reason().is_none().then(|| self.backlog())
    }

    fn flood_rate(&self) -> Option<u64> {
        self.flood_rate()
    }
}

/// A connection whose meter is read.
#[derive(Debug)]
pub(super) struct Metered {
    pub(super) probe: Arc<Probe>,
    connection: Weak<dyn Measurable>,
    /// Outlives the connection: its last stanzas count for the node too.
    meter: Arc<Meter>,
    pub(super) trend: Trend,
}

/// How a connection is doing at this moment.
#[derive(Debug)]
pub(crate) struct Reading {
    pub(crate) who: Arc<Probe>,
    pub(crate) meter: Arc<Meter>,
    pub(crate) rates: Rates,
    pub(crate) backlog: Backlog,
    pub(crate) slow_since: Option<Instant>,
    /// Bytes per second that it has taken since then.
    pub(crate) slow_rate: Option<u64>,
    pub(crate) floods_since: Option<Instant>,
}

impl Metered {
    pub(super) fn new(probe: Arc<Probe>, connection: &Arc<impl Measurable>) -> Self {
        let weak = Arc::downgrade(connection);
        Self {
            probe,
            meter: Arc::clone(connection.meter()),
            connection: weak,
            trend: Trend::new(Instant::now()),
        }
    }

    /// Takes a sample, and gives what waits. `None`: the connection has ended.
    pub(super) fn sample(&mut self, now: Instant) -> Option<Backlog> {
        let connection = self.connection.upgrade();
        let backlog = connection.as_ref().and_then(|it| it.backlog());
        // Who is still being dialled is not slow.
        let waits = backlog.filter(|it| it.bytes > 0 && self.meter.endpoint().is_some());
        let sample = Sample {
            counts: self.meter.counts(),
            waiting: waits.map_or(0, |it| it.bytes),
            is_shaped: self.meter.holdup() == Some(Holdup::Shaper),
            flood_rate: connection.and_then(|it| it.flood_rate()),
        };
        self.trend.push(now, sample);
        backlog
    }

    /// At the last sample.
    pub(super) const fn counts(&self) -> Counts {
        self.trend.window.last()
    }

    /// `None`: the connection has ended.
    pub(super) fn reading(&self) -> Option<Reading> {
        Some(Reading {
            backlog: self.connection.upgrade()?.backlog()?,
            who: Arc::clone(&self.probe),
            meter: Arc::clone(&self.meter),
            rates: self.trend.window.rates(),
            slow_since: self.trend.slow.since(),
            slow_rate: self.trend.slow_rate(),
            floods_since: self.trend.floods.since(),
        })
    }
}
