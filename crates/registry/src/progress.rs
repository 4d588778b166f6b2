//! Log messages during long waits.

use std::time::Duration;

use tokio::time::Instant;

/// Logs the reason for a long wait at growing intervals.
#[derive(Debug)]
pub(crate) struct Progress {
    /// The stable `event` key of the log lines.
    event: &'static str,
    what: &'static str,
    since: Instant,
    reported: Instant,
    /// Time until the next message.
    interval: Duration,
    /// Messages after this much waiting are warnings.
    warn_after: Duration,
}

/// The log level of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Urgency {
    /// The wait is normal for a starting node.
    Info,
    /// An operator should investigate. MongooseIM's default `loglevel` shows only this level.
    Warning,
}

const INITIAL_INTERVAL: Duration = Duration::from_secs(2);
const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// Nodes that are merely starting take less than this.
const WARN_AFTER: Duration = Duration::from_secs(30);

impl Progress {
    /// Starts a wait that may end by itself. Messages become warnings after [`WARN_AFTER`].
    pub(crate) fn new(event: &'static str, what: &'static str) -> Self {
        Self::since(event, what, WARN_AFTER, Instant::now())
    }

    /// Starts a wait that needs intervention. All messages are warnings.
    pub(crate) fn of_refusal(event: &'static str, what: &'static str) -> Self {
        Self::since(event, what, Duration::ZERO, Instant::now())
    }

    fn since(event: &'static str, what: &'static str, warn_after: Duration, now: Instant) -> Self {
        Self {
            event,
            what,
            since: now,
            reported: now,
            interval: INITIAL_INTERVAL,
            warn_after,
        }
    }

    /// Logs `reason`, unless the previous message was too recent.
    pub(crate) fn report(&mut self, reason: &str) {
        let now = Instant::now();
        let seconds = now.duration_since(self.since).as_secs();
        let event = self.event;
        match self.next_line(now) {
            None => {}
            Some(Urgency::Info) => tracing::info!(event, reason, seconds, "{}", self.what),
            Some(Urgency::Warning) => tracing::warn!(event, reason, seconds, "{}", self.what),
        }
    }

    /// The level of the next message, if one is due.
    fn next_line(&mut self, now: Instant) -> Option<Urgency> {
        if now.duration_since(self.reported) < self.interval {
            return None;
        }
        self.reported = now;
        self.interval = MAX_INTERVAL.min(self.interval * 3 / 2);
        match now.duration_since(self.since) < self.warn_after {
            true => Some(Urgency::Info),
            false => Some(Urgency::Warning),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The time in seconds and the level of each message, for ten minutes with a report every half
    /// second.
    fn lines(warn_after: Duration) -> Vec<(f64, Urgency)> {
        let start = Instant::now();
        let mut progress = Progress::since("waiting", "Waiting", warn_after, start);
        let halves = (1..1200).map(|half| Duration::from_millis(500) * half);
        let lines = halves.filter_map(|waited| {
            let urgency = progress.next_line(start + waited)?;
            Some((waited.as_secs_f64(), urgency))
        });
        lines.collect()
    }

    #[test]
    fn a_wait_becomes_a_warning_once_it_takes_long() {
        for (seconds, urgency) in lines(WARN_AFTER) {
            let expected = match seconds < 30.0 {
                true => Urgency::Info,
                false => Urgency::Warning,
            };
            assert_eq!(urgency, expected, "after {seconds} s");
        }
    }

    #[test]
    fn a_refusal_is_a_warning_at_once() {
        let lines = lines(Duration::ZERO);
        assert_eq!(lines.first(), Some(&(2.0, Urgency::Warning)));
        assert!(
            lines
                .iter()
                .all(|(_, urgency)| *urgency == Urgency::Warning)
        );
    }

    #[test]
    fn lines_become_rare() {
        assert!(lines(WARN_AFTER).len() < 20);
    }
}
