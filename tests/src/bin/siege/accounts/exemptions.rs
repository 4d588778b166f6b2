//! What the contract excuses in a siege.

use std::collections::HashMap;

use switchyard_tests::ledger::{Anomaly, Exemption};
use switchyard_tests::{Moment, NodeFault};

use super::{
    ANY_NODE, Accounts, Arrival, Bounce, Closing, Flow, RECOVERY, REPORT_DELAY, Receiver, Records,
};
use crate::bounces::Class;

/// The exemptions for the stanzas of one flow.
pub(super) struct Exemptions<'a> {
    accounts: &'a Accounts,
    records: &'a Records,
    flow: &'a Flow,
}

impl<'a> Exemptions<'a> {
    pub(super) fn new(accounts: &'a Accounts, records: &'a Records, flow: &'a Flow) -> Self {
        Self {
            accounts,
            records,
            flow,
        }
    }

    pub(super) fn of(
        &self,
        number: usize,
        anomaly: &Anomaly<'_, Arrival, Bounce>,
    ) -> Vec<Exemption> {
        let journey = &self.flow.ledger.journeys()[number];
        match anomaly {
            Anomaly::Lost => self.of_loss(number),
            Anomaly::Duplicated => Vec::new(),
            Anomaly::OutOfOrder => vec![(
                journey.late_arrival().is_some_and(|(arrival, bounce)| {
                    self.is_uncertain(arrival, bounce) && self.follows_freeze(bounce.at)
                }),
                "C5: a frozen or partitioned node delivered it late",
            )],
            Anomaly::ArrivedAfterBounce(arrival, bounce) => vec![(
                self.is_uncertain(arrival, bounce),
                "C5: it was on its way to a connector when a node failed",
            )],
            Anomaly::BouncedAfterArrival(arrival, bounce) => self.of_late_bounce(arrival, bounce),
            Anomaly::BouncedAgain(bounces) => self.of_further_bounce(journey.sent.at, bounces),
        }
    }

    pub(super) fn may_be_lost(&self, number: usize) -> bool {
        self.of_loss(number).iter().any(|(applies, _)| *applies)
    }

    fn of_loss(&self, number: usize) -> Vec<Exemption> {
        let closings = self.records.closings.get(&self.flow.to);
        let was_closing = closings.into_iter().flatten().any(|closing| {
            self.may_have_held(closing, number) && self.accounts.has_failed(closing.period.clone())
        });
        vec![
            (
                self.flow.unread.contains(&number),
                "D1: the receiver died after its TCP had acknowledged it",
            ),
            (
                was_closing,
                "D1: a node failed while the receiver's connection was closing",
            ),
            (self.flow.is_over, "D1: the sender ended before the bounce"),
        ]
    }

    /// Whether the connection may have held this stanza. It did not if a later stanza had already
    /// arrived there, or anywhere well before (contract D2).
    fn may_have_held(&self, closing: &Closing, number: usize) -> bool {
        let journeys = &self.flow.ledger.journeys()[number..];
        let mut later = journeys.iter().filter_map(|journey| journey.arrival);
        journeys[0].sent.at <= *closing.period.end()
            && !later.any(|Arrival { at, receiver }| {
                receiver == closing.receiver || at + REPORT_DELAY < *closing.period.start()
            })
    }

    /// Only what happened before the bounce excuses it.
    fn of_late_bounce(&self, arrival: &Arrival, bounce: &Bounce) -> Vec<Exemption> {
        let Receiver { node, connection } = arrival.receiver;
        let was_among = |connections: &HashMap<usize, Moment>| {
            connections
                .get(&connection)
                .is_some_and(|since| *since <= bounce.at)
        };
        let has_node_failed = match node {
            ANY_NODE => self.accounts.has_failed(arrival.at..=bounce.at),
            _ => self.may_have_lost_report(arrival, bounce),
        };
        vec![
            (
                bounce.class.is_unconfirmed() && was_among(&self.records.pinged_in_vain),
                "B6: the receiver ended before its reply to a ping",
            ),
            (
                was_among(&self.records.broken),
                "B3: the connection broke before the acknowledgement",
            ),
            (
                has_node_failed,
                "D1, C5: a node failed before the acknowledgement",
            ),
        ]
    }

    /// Whether a fault may have kept the receiver's node from reporting the arrival.
    fn may_have_lost_report(&self, arrival: &Arrival, bounce: &Bounce) -> bool {
        let start = arrival.at.saturating_sub(REPORT_DELAY);
        let end = bounce.at.min(arrival.at + REPORT_DELAY);
        // What the others write for an isolated node's senders goes unreported too.
        self.accounts.log.during(start..=end).iter().any(|fault| {
            fault.affects(arrival.receiver.node) || matches!(fault, NodeFault::Isolate(..))
        })
    }

    /// A connector may still hold a stanza that its previous node has bounced as uncertain.
    fn is_uncertain(&self, arrival: &Arrival, bounce: &Bounce) -> bool {
        arrival.receiver.node == ANY_NODE && self.accounts.has_failed(bounce.at..=bounce.at)
    }

    fn follows_freeze(&self, at: Moment) -> bool {
        let faults = self.accounts.log.during(at.saturating_sub(RECOVERY)..=at);
        faults.into_iter().any(NodeFault::is_freeze_or_partition)
    }

    fn of_further_bounce(&self, sent: Moment, bounces: &[Bounce]) -> Vec<Exemption> {
        let last = bounces.last().map_or(sent, |bounce| bounce.at);
        let (uncertain, certain): (Vec<&Bounce>, Vec<&Bounce>) = bounces
            .iter()
            .partition(|bounce| bounce.class == Class::Uncertain);
        let has_enough_failures = uncertain.len() <= self.accounts.failures(sent..=last);
        let are_from_both_nodes = |sending: &Bounce, receiving: &Bounce| {
            sending.class == Class::PeerGone
                && receiving.class.is_unconfirmed()
                && self.accounts.has_failed(sent..=sending.at)
        };
        let is_pair = matches!(
            certain[..],
            [one, other] if are_from_both_nodes(one, other) || are_from_both_nodes(other, one)
        );
        vec![
            (
                has_enough_failures && certain.len() <= 1,
                "C5: each failure can add one uncertain bounce",
            ),
            (
                has_enough_failures && is_pair,
                "D1: a node failed before the acknowledgement, and both nodes bounced it",
            ),
        ]
    }
}
