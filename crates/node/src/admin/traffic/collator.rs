use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message;
use tokio::time::Instant;

use super::proto::{TraceResponse, TraceStep};

/// A step waits so long for earlier ones, which other nodes report at moments of their own.
pub(super) const DELAY: Duration = Duration::from_millis(250);
/// A node that has not reported for so long is not looking.
const SILENCE: Duration = Duration::from_secs(2);
/// Bytes of steps that are kept for a reader who is slow, and that one message has (contract G3).
const KEPT: usize = 4 * 1024 * 1024;
const MESSAGE: usize = 16 * 1024;

/// Puts the reports of all nodes together, by time. No I/O.
#[derive(Debug, Default)]
pub(super) struct Collator {
    /// By time and by arrival, with when each may go on.
    steps: BTreeMap<(u64, u64), (Instant, TraceStep)>,
    arrived: u64,
    bytes: usize,
    omitted: u64,
    /// When each node has reported last.
    heard: BTreeMap<String, Option<Instant>>,
}

impl Collator {
    /// `node` should report from now on.
    pub(super) fn expect(&mut self, node: &str) {
        self.heard.entry(node.to_owned()).or_default();
    }

    pub(super) fn has_heard_all(&self) -> bool {
        self.heard.values().all(Option::is_some)
    }

    pub(super) fn add(&mut self, now: Instant, report: TraceResponse) {
        self.heard
            .extend(report.nodes.into_iter().map(|node| (node, Some(now))));
        self.omitted += report.omitted;
        for step in report.steps {
            if self.bytes >= KEPT {
                self.omitted += 1;
                continue;
            }
            self.bytes += step.encoded_len();
            self.arrived += 1;
            self.steps
                .insert((step.time_us, self.arrived), (now + DELAY, step));
        }
    }

    pub(super) fn has_due(&self, now: Instant) -> bool {
        self.steps
            .values()
            .next()
            .is_some_and(|(due, _)| *due <= now)
    }

    /// One message of what is due.
    pub(super) fn take(&mut self, now: Instant) -> TraceResponse {
        let mut message = TraceResponse {
            omitted: std::mem::take(&mut self.omitted),
            ..TraceResponse::default()
        };
        let before = self.bytes;
        while before - self.bytes < MESSAGE
            && self.has_due(now)
            && let Some((_, (_, step))) = self.steps.pop_first()
        {
            self.bytes -= step.encoded_len();
            message.steps.push(step);
        }
        for (node, heard) in &self.heard {
            match heard.is_some_and(|heard| now - heard < SILENCE) {
                true => message.nodes.push(node.clone()),
                false => message.silent.push(node.clone()),
            }
        }
        message
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(node: &str, times: impl IntoIterator<Item = u64>) -> TraceResponse {
        let step = |time_us| TraceStep {
            time_us,
            payload: "x".repeat(1000),
            ..TraceStep::default()
        };
        TraceResponse {
            steps: times.into_iter().map(step).collect(),
            nodes: vec![node.to_owned()],
            ..TraceResponse::default()
        }
    }

    #[test]
    fn contract_a5_steps_come_by_time_and_what_is_missing_is_said() {
        let (mut collator, start) = (Collator::default(), Instant::now());
        collator.expect("n3");
        collator.add(start, report("n2", [3, 2]));
        assert!(!collator.has_due(start + DELAY / 2));
        collator.add(start + DELAY / 2, report("n1", [1]));
        let message = collator.take(start + DELAY * 2);
        assert!(message.steps.iter().map(|step| step.time_us).eq(1..=3));
        assert_eq!(message.silent, ["n3"]);

        collator.add(start + SILENCE, report("n1", 0..10_000));
        let message = collator.take(start + SILENCE + DELAY);
        assert!(message.steps.len() < 20 && message.omitted > 5000);
        assert_eq!(
            message.steps.len() + collator.steps.len() + message.omitted as usize,
            10_000
        );
        assert_eq!(message.silent, ["n2", "n3"]);
    }
}
