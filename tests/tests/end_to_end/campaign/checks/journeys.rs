//! Collects what happened to each stanza.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use switchyard_tests::ledger::{Anomaly, Ledger};

use crate::campaign::plan::Plan;
use crate::campaign::record::{History, Kind, Outcome, Party, Sent};

#[derive(Debug)]
pub(super) struct Journey {
    pub(super) at: Duration,
    pub(super) sent: Sent,
    /// The first one, with its receiver.
    pub(super) arrival: Option<(Duration, Party)>,
    /// Each with its receiver and its error.
    pub(super) bounces: Vec<(Duration, Party, String)>,
    pub(super) is_duplicated: bool,
    pub(super) is_overtaken: bool,
    pub(super) is_discarded: bool,
}

impl Journey {
    /// It has reached no receiver that used it, and its sender has no error.
    pub(super) const fn is_lost(&self) -> bool {
        (self.arrival.is_none() || self.is_discarded) && self.bounces.is_empty()
    }
}

pub(super) fn follow(plan: &Plan, history: &History) -> Result<Vec<Journey>> {
    let mut ledger = Ledger::default();
    for sent in &history.stanzas {
        ledger.send(*sent);
    }
    let (mut conversations, mut discarded) = (BTreeMap::new(), BTreeSet::new());
    for (at, number, outcome) in &history.outcomes {
        match outcome.clone() {
            Outcome::Arrived { by, instance } => {
                // Contract D2 orders what one connection sends to one instance in one conversation.
                // After a single fault, order also holds across the uplink's connections and a takeover.
                let mut sent = history.stanzas[*number].1;
                let instance = plan.row.is_none().then_some(instance);
                if plan.row.is_some() && plan.setup.has_module && sent.from == Party::Server {
                    sent.connection = 0;
                }
                let conversation = (sent.user, sent.kind == Kind::Groupchat);
                let key = (sent.from, sent.connection, conversation, by, instance);
                let next = conversations.len();
                let index = *conversations.entry(key).or_insert(next);
                let ordered = (sent.kind != Kind::Response).then_some(index);
                ledger.arrive(*number, ordered, (*at, by))?;
            }
            Outcome::Bounced { by, error } => ledger.bounce(*number, (*at, by, error))?,
            Outcome::Discarded => _ = discarded.insert(*number),
        }
    }
    let journeys = ledger.journeys().iter().enumerate().map(|(number, it)| {
        let anomalies = it.anomalies();
        Journey {
            at: it.sent.0,
            sent: it.sent.1,
            arrival: it.arrival,
            bounces: it.bounces.clone(),
            is_duplicated: anomalies.contains(&Anomaly::Duplicated),
            is_overtaken: anomalies.contains(&Anomaly::OutOfOrder),
            is_discarded: discarded.contains(&number),
        }
    });
    Ok(journeys.collect())
}
