//! The [`Ledger`] of a scripted test, whose exemptions follow from what it did to the receiver.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Error, Result, bail};

use crate::ledger::{Anomaly, Exemption, Ledger, Verdict};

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
    /// It resumed after its node had crashed, so a stanza may also bounce twice (contract C5).
    ResumedAfterCrash,
    /// It resumed after its node was frozen or partitioned, so a bounced stanza may also arrive out of order.
    ResumedAfterFreeze,
}

impl ReceiverStatus {
    fn exemption(self, anomaly: &Anomaly<'_, (), ()>, has_bounced: bool) -> Option<Exemption> {
        let has_resumed = matches!(self, Self::ResumedAfterCrash | Self::ResumedAfterFreeze);
        let unacknowledged = "D1, C5: the node failed before the acknowledgement";
        Some(match anomaly {
            Anomaly::Lost | Anomaly::Duplicated => return None,
            Anomaly::BouncedAfterArrival(..) => (self != Self::Connected, unacknowledged),
            Anomaly::ArrivedAfterBounce(..) => {
                (self == Self::Killed || has_resumed, unacknowledged)
            }
            Anomaly::BouncedAgain(bounces) => (
                has_resumed && bounces.len() == 2,
                "C5: a failed node had bounced it",
            ),
            Anomaly::OutOfOrder => (
                self == Self::ResumedAfterFreeze && has_bounced,
                "C5: a frozen or partitioned node delivered it late",
            ),
        })
    }
}

/// The outcomes of the numbered stanzas that one component sent to another. Order is checked unless
/// it was created with [`Self::unordered`].
///
/// Violations are kept until [`Self::verify`], so that a receiving thread need not fail.
#[derive(Debug, Default)]
pub struct History {
    ledger: Ledger,
    unordered: bool,
    delivered: u64,
    /// The number of bounces, by condition.
    bounces: BTreeMap<String, u64>,
    never_sent: Vec<Error>,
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
        self.ledger.send(()) as u64
    }

    /// The receiver got stanza `number`.
    pub fn delivered(&mut self, number: u64) {
        let connection = (!self.unordered).then_some(0);
        let recorded = self.ledger.arrive(number as usize, connection, ());
        self.never_sent.extend(recorded.err());
        self.delivered += 1;
    }

    /// The sender got a bounce of stanza `number`.
    pub fn bounced(&mut self, number: u64, condition: &str) {
        let recorded = self.ledger.bounce(number as usize, ());
        self.never_sent.extend(recorded.err());
        *self.bounces.entry(condition.to_owned()).or_default() += 1;
    }

    /// How many stanzas have no outcome yet.
    #[must_use]
    pub fn outstanding(&self) -> u64 {
        self.ledger.outstanding() as u64
    }

    /// How many stanzas were sent.
    #[must_use]
    pub fn sent(&self) -> u64 {
        self.ledger.journeys().len() as u64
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
        if let Some(error) = self.never_sent.first() {
            bail!("{error}");
        }
        let mut verdict = Verdict::default();
        for (number, anomaly) in self.ledger.anomalies() {
            let has_bounced = !self.ledger.journeys()[number].bounces.is_empty();
            let exemption = receiver.exemption(&anomaly, has_bounced);
            verdict.judge(anomaly.kind(), number, exemption.as_slice());
        }
        eprintln!("verified {} stanzas{verdict}", self.ledger.verified());
        if let Some((kind, numbers)) = verdict.violations().first_key_value() {
            let (count, sent) = (numbers.len(), self.sent());
            let examples = &numbers[..count.min(10)];
            bail!("{count} of {sent} stanzas {kind}, such as {examples:?}");
        }
        Ok(())
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (sent, delivered) = (self.sent(), self.delivered_count());
        write!(
            f,
            "{sent} sent, {delivered} delivered, bounced with {:?}",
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
        assert!(wrong(1, &|_| ()).contains("lost"));
        assert!(wrong(0, &|h| h.delivered(0)).contains("never sent"));
        assert!(wrong(1, &|h| h.bounced(1, "x")).contains("never sent"));
        assert!(
            wrong(1, &|h| [0, 0].into_iter().for_each(|n| h.delivered(n))).contains("duplicated")
        );
        assert!(
            wrong(2, &|h| [1, 0].into_iter().for_each(|n| h.delivered(n))).contains("out of order")
        );
        let two_errors = |h: &mut History| ["x", "y"].into_iter().for_each(|c| h.bounced(0, c));
        assert!(wrong(1, &two_errors).contains("bounced twice"));
        let both = |h: &mut History| {
            h.delivered(0);
            h.bounced(0, "x");
        };
        assert!(wrong(1, &both).contains("arrived and bounced"));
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
        history
            .verify(ReceiverStatus::ResumedAfterCrash)
            .unwrap_err();
        history.verify(ReceiverStatus::ResumedAfterFreeze).unwrap();
    }

    #[test]
    fn contract_d1_a_hung_node_must_not_deliver_a_bounced_stanza() {
        let mut history = history(1);
        history.bounced(0, "remote-server-timeout");
        history.delivered(0);
        history.verify(ReceiverStatus::Hung).unwrap_err();
    }
}
