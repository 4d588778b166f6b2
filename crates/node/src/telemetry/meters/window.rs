//! Derives rates from the last few samples of a meter.

use std::collections::VecDeque;
use std::time::Duration;

use switchyard_listener::Counts;
use tokio::time::Instant;

/// The number of sampling intervals that rates are averaged over.
pub(super) const INTERVALS: usize = 3;

/// A sliding window of samples. An idle meter keeps only one.
#[derive(Debug)]
pub(super) struct RateWindow {
    earlier: VecDeque<(Instant, Counts)>,
    last: (Instant, Counts),
}

/// [`Counts`] per second. Durations become a fraction of the time, from 0 to 1.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(crate) struct Rates {
    pub(crate) stanzas_in: f64,
    pub(crate) bytes_in: f64,
    pub(crate) stanzas_out: f64,
    pub(crate) bytes_out: f64,
    pub(crate) refused: f64,
    pub(crate) held: f64,
    pub(crate) full: f64,
}

impl RateWindow {
    /// Creates the window of a meter that starts counting at `now`.
    pub(super) fn new(now: Instant) -> Self {
        Self {
            earlier: VecDeque::new(),
            last: (now, Counts::default()),
        }
    }

    pub(super) fn push(&mut self, now: Instant, counts: Counts) {
        let before = std::mem::replace(&mut self.last, (now, counts));
        if self.earlier.len() == INTERVALS {
            self.earlier.pop_front();
        }
        match self.earlier.front().unwrap_or(&before).1 == counts {
            true => self.earlier = VecDeque::new(),
            false => self.earlier.push_back(before),
        }
    }

    pub(super) const fn last(&self) -> Counts {
        self.last.1
    }

    pub(super) fn is_idle(&self) -> bool {
        self.earlier.is_empty()
    }

    pub(super) fn rates(&self) -> Rates {
        let (until, last) = &self.last;
        let Some((from, first)) = self.earlier.front() else {
            return Rates::default();
        };
        // At least a second, so that one stanza in a connection's first millisecond does not count
        // as 1000 per second.
        let seconds = (*until - *from).as_secs_f64().max(1.0);
        let rate = |of: fn(&Counts) -> u64| of(last).saturating_sub(of(first)) as f64 / seconds;
        let share = |of: fn(&Counts) -> Duration| {
            (of(last).saturating_sub(of(first)).as_secs_f64() / seconds).min(1.0)
        };
        Rates {
            stanzas_in: rate(|it| it.stanzas_in),
            bytes_in: rate(|it| it.bytes_in),
            stanzas_out: rate(|it| it.stanzas_out),
            bytes_out: rate(|it| it.bytes_out),
            refused: rate(|it| it.refused),
            held: share(|it| it.held),
            full: share(|it| it.full),
        }
    }
}

impl Rates {
    /// Whether reading was blocked at least half of the time.
    pub(crate) fn is_held(&self) -> bool {
        self.held >= 0.5
    }
}
