//! Enters the messages of a run into one ledger per conversation.

use std::collections::BTreeMap;
use std::time::Duration;

use switchyard_tests::ledger::{self, Ledger};

use crate::campaign::record::{Entry, Event, Message, Place, RunId};

pub(super) type Journey = ledger::Journey<Sent, Arrival, Duration>;

pub(super) struct Sent {
    /// Its position in the record.
    pub(super) index: usize,
    pub(super) at: Duration,
    pub(super) origin: Place,
}

#[derive(Clone, Copy)]
pub(super) struct Arrival {
    pub(super) at: Duration,
    place: Place,
}

#[derive(Default)]
pub(super) struct Conversations {
    ledgers: BTreeMap<Message, Ledger<Sent, Arrival, Duration>>,
    /// The number of each message in its ledger.
    numbers: BTreeMap<Message, usize>,
}

impl Conversations {
    pub(super) fn new(entries: &[Entry]) -> Self {
        let mut conversations = Self::default();
        for (index, (at, event)) in entries.iter().enumerate() {
            conversations.enter(index, *at, event);
        }
        conversations
    }

    fn enter(&mut self, index: usize, at: Duration, event: &Event) {
        match *event {
            Event::Sent(message, origin) => {
                let number = self.ledger(message).send(Sent { index, at, origin });
                self.numbers.insert(message, number);
            }
            Event::Arrived(message, place) => {
                let (number, ledger) = (self.numbers[&message], self.ledger(message));
                // Order holds for each conversation and instance (contract D2).
                let run = run_at(place).or_else(|| gateway(&ledger.journeys()[number]));
                let connection = run.map(|run| run.0 as usize);
                ledger
                    .arrive(number, connection, Arrival { at, place })
                    .expect("it was sent");
            }
            Event::Bounced(message, _) => {
                let (number, ledger) = (self.numbers[&message], self.ledger(message));
                ledger.bounce(number, at).expect("it was sent");
            }
            _ => {}
        }
    }

    fn ledger(&mut self, message: Message) -> &mut Ledger<Sent, Arrival, Duration> {
        self.ledgers.entry(conversation(message)).or_default()
    }

    pub(super) fn journeys(&self) -> BTreeMap<Message, &Journey> {
        self.numbers
            .iter()
            .map(|(message, number)| {
                let ledger = &self.ledgers[&conversation(*message)];
                (*message, &ledger.journeys()[*number])
            })
            .collect()
    }
}

/// The gateway that sent or received the message.
pub(super) fn gateway(journey: &Journey) -> Option<RunId> {
    run_at(journey.sent.origin).or_else(|| run_at(journey.arrival?.place))
}

/// When the message arrived or bounced.
pub(super) fn outcomes(journey: &Journey) -> impl Iterator<Item = Duration> {
    let arrived = journey.arrival.map(|arrival| arrival.at);
    journey.bounces.iter().copied().chain(arrived)
}

fn conversation(message: Message) -> Message {
    Message {
        number: 0,
        ..message
    }
}

fn run_at(place: Place) -> Option<RunId> {
    match place {
        Place::Gateway(run) => Some(run),
        Place::Server(_) => None,
    }
}
