//! Checks that every stanza of a flow has exactly one outcome, in order.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::{Result, bail, ensure};

/// What happened to the receiver of a flow, which decides the outcomes that are allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReceiverStatus {
    /// It stayed connected.
    Connected,
    /// Its node was killed, so a stanza that it received may also have bounced (contract D1, the
    /// undecidable case).
    Killed,
    /// Its node hung until it was declared dead, and came back. A stanza that it received before
    /// that may also have bounced, but a bounced stanza must not be delivered afterwards.
    Hung,
}

/// The outcomes of the numbered stanzas that one component sent to another. Order is checked unless
/// it was created with [`Self::unordered`].
///
/// Violations are kept until [`Self::verify`], so that a receiving thread need not fail.
#[derive(Debug, Default)]
pub struct History {
    sent: u64,
    unordered: bool,
    last_delivered: Option<u64>,
    outcomes: BTreeMap<u64, Outcomes>,
    delivered: u64,
    /// The number of bounces, by condition.
    bounces: BTreeMap<String, u64>,
    violations: Vec<String>,
    /// Stanzas that were delivered after a later one, with that one.
    overtaken: Vec<(u64, Option<u64>)>,
    /// Stanzas that bounced again, once for each further bounce.
    bounced_again: Vec<u64>,
}

#[derive(Debug, Default)]
struct Outcomes {
    delivered: bool,
    bounced: bool,
    /// Delivered after it bounced.
    late: bool,
}

impl History {
    /// A history without order checks, for a receiver whose registration moves (contract D2).
    #[must_use]
    pub fn unordered() -> Self {
        Self {
            unordered: true,
            ..Self::default()
        }
    }

    /// Takes the number of the next stanza to be sent: 0, 1, 2, ...
    pub fn send(&mut self) -> u64 {
        self.sent += 1;
        self.sent - 1
    }

    /// The receiver got stanza `number`.
    pub fn delivered(&mut self, number: u64) {
        self.check_sent(number, "delivered");
        let late = self.last_delivered.is_some_and(|last| number < last);
        if late && !self.unordered {
            self.overtaken.push((number, self.last_delivered));
        }
        self.last_delivered = self.last_delivered.max(Some(number));
        let outcomes = self.outcomes.entry(number).or_default();
        if outcomes.delivered {
            self.violations.push(format!("{number} delivered twice"));
        }
        outcomes.delivered = true;
        outcomes.late |= outcomes.bounced;
        self.delivered += 1;
    }

    /// The sender got a bounce of stanza `number`.
    pub fn bounced(&mut self, number: u64, condition: &str) {
        self.check_sent(number, "bounced");
        let outcomes = self.outcomes.entry(number).or_default();
        if outcomes.bounced {
            self.bounced_again.push(number);
        }
        outcomes.bounced = true;
        *self.bounces.entry(condition.to_owned()).or_default() += 1;
    }

    /// Allows a second bounce, because a failed node may not have acknowledged the first (contract C5).
    pub fn allow_for_crash(&mut self) {
        let mut seen = BTreeSet::new();
        self.bounced_again.retain(|number| !seen.insert(*number));
    }

    /// Allows a bounced stanza to arrive out of order, from a node that was frozen or partitioned (contract C5).
    pub fn allow_late_delivery(&mut self) {
        let has_bounced = |number| self.outcomes.get(&number).is_some_and(|it| it.bounced);
        self.overtaken.retain(|(number, _)| !has_bounced(*number));
    }

    fn check_sent(&mut self, number: u64, what: &str) {
        if number >= self.sent {
            self.violations
                .push(format!("{number} {what} and never sent"));
        }
    }

    /// How many stanzas have no outcome yet.
    #[must_use]
    pub fn outstanding(&self) -> u64 {
        self.sent.saturating_sub(self.outcomes.len() as u64)
    }

    /// How many stanzas were sent.
    #[must_use]
    pub fn sent(&self) -> u64 {
        self.sent
    }

    /// How many stanzas were delivered.
    #[must_use]
    pub fn delivered_count(&self) -> u64 {
        self.delivered
    }

    /// The number of bounces, by condition.
    #[must_use]
    pub fn bounces(&self) -> &BTreeMap<String, u64> {
        &self.bounces
    }

    /// Contract D1 and D2: every stanza has exactly one outcome, and those that were delivered were
    /// delivered in order.
    ///
    /// # Errors
    ///
    /// On a violation. The error names the stanzas concerned.
    pub fn verify(&self, receiver: ReceiverStatus) -> Result<()> {
        if let Some(first) = self.violations.first() {
            bail!(
                "{first} (and {} more violations)",
                self.violations.len() - 1
            );
        }
        if let Some(number) = self.bounced_again.first() {
            let more = self.bounced_again.len() - 1;
            bail!("{number} answered with two errors (and {more} more violations)");
        }
        if let Some((number, later)) = self.overtaken.first() {
            let more = self.overtaken.len() - 1;
            bail!("{number} delivered after {later:?} (and {more} more violations)");
        }
        let lost: Vec<u64> = (0..self.sent)
            .filter(|n| !self.outcomes.contains_key(n))
            .collect();
        ensure!(
            lost.is_empty(),
            "{} of {} stanzas without an outcome, such as {:?}",
            lost.len(),
            self.sent,
            &lost[..lost.len().min(10)]
        );
        let mut outcomes = self.outcomes.iter();
        let wrong = outcomes.find(|(_, outcomes)| match receiver {
            ReceiverStatus::Connected => outcomes.delivered && outcomes.bounced,
            ReceiverStatus::Hung => outcomes.late,
            ReceiverStatus::Killed => false,
        });
        if let Some((number, outcomes)) = wrong {
            bail!("{number} delivered and answered with an error: {outcomes:?}");
        }
        Ok(())
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (sent, delivered) = (self.sent, self.delivered_count());
        write!(
            f,
            "{sent} sent, {delivered} delivered, answered with {:?}",
            self.bounces()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(sent: u64) -> History {
        let mut history = History::default();
        for _ in 0..sent {
            history.send();
        }
        history
    }

    #[test]
    fn one_outcome_each_and_in_order_is_right() {
        let mut history = history(3);
        history.delivered(0);
        history.bounced(1, "remote-server-timeout");
        assert_eq!(history.outstanding(), 1);
        history.delivered(2);
        history.verify(ReceiverStatus::Connected).unwrap();
        assert_eq!(history.delivered_count(), 2);
        assert_eq!(
            history.bounces(),
            &[("remote-server-timeout".to_owned(), 1)].into()
        );
    }

    #[test]
    fn everything_else_is_wrong() {
        let wrong = |sent, happen: &dyn Fn(&mut History)| {
            let mut history = history(sent);
            happen(&mut history);
            history
                .verify(ReceiverStatus::Connected)
                .unwrap_err()
                .to_string()
        };
        assert!(wrong(1, &|_| ()).contains("without an outcome"));
        assert!(wrong(0, &|h| h.delivered(0)).contains("never sent"));
        assert!(wrong(1, &|h| h.bounced(1, "x")).contains("never sent"));
        assert!(wrong(1, &|h| [0, 0].into_iter().for_each(|n| h.delivered(n))).contains("twice"));
        assert!(wrong(2, &|h| [1, 0].into_iter().for_each(|n| h.delivered(n))).contains("after"));
        let two_errors = |h: &mut History| ["x", "y"].into_iter().for_each(|c| h.bounced(0, c));
        assert!(wrong(1, &two_errors).contains("two errors"));
        let both = |h: &mut History| {
            h.delivered(0);
            h.bounced(0, "x");
        };
        assert!(wrong(1, &both).contains("delivered and answered"));
    }

    #[test]
    fn contract_d1_both_outcomes_are_undecidable_when_the_receiver_was_killed() {
        let mut history = history(1);
        history.delivered(0);
        history.bounced(0, "remote-server-timeout");
        history.verify(ReceiverStatus::Killed).unwrap();
        history.verify(ReceiverStatus::Hung).unwrap();
    }

    #[test]
    fn contract_c5_a_crash_does_not_excuse_a_late_stanza() {
        let mut history = history(2);
        history.bounced(0, "remote-server-timeout");
        history.delivered(1);
        history.delivered(0);
        history.allow_for_crash();
        history.verify(ReceiverStatus::Killed).unwrap_err();
        history.allow_late_delivery();
        history.verify(ReceiverStatus::Killed).unwrap();
    }

    #[test]
    fn contract_d1_a_hung_node_must_not_deliver_a_bounced_stanza() {
        let mut history = history(1);
        history.bounced(0, "remote-server-timeout");
        history.delivered(0);
        history.verify(ReceiverStatus::Hung).unwrap_err();
    }
}
