//! The delivery checker: every stanza arrives once and in order, or bounces once (contract D1, D2).
//!
//! A [`Ledger`] finds each [`Anomaly`] of a flow. Its caller knows the faults, and therefore supplies
//! the [`Exemption`]s, which a [`Verdict`] counts. No I/O.

#[cfg(test)]
mod tests;
mod verdict;

use std::collections::BTreeMap;

use anyhow::{Context, Result};

pub use self::verdict::{Exemption, Verdict};

/// The stanzas of one flow, numbered from 0 in the order of sending.
///
/// `S`, `A` and `B` are what the caller records about a sending, an arrival and a bounce.
#[derive(Debug)]
pub struct Ledger<S = (), A = (), B = ()> {
    journeys: Vec<Journey<S, A, B>>,
    /// The highest number that has arrived, by connection.
    newest: BTreeMap<usize, usize>,
    outstanding: usize,
}

/// What happened to one stanza.
#[derive(Debug)]
pub struct Journey<S, A, B> {
    /// Its sending.
    pub sent: S,
    /// Its first arrival.
    pub arrival: Option<A>,
    /// Its bounces, in order.
    pub bounces: Vec<B>,
    bounces_before_arrival: usize,
    further_arrivals: Vec<A>,
    overtaken_by: Option<usize>,
}

/// A violation, unless the contract has an exemption for it.
#[derive(Debug, PartialEq, Eq)]
pub enum Anomaly<'a, A, B> {
    /// It has neither arrived nor bounced.
    Lost,
    /// It arrived more than once.
    Duplicated,
    /// A later stanza arrived first on the same connection.
    OutOfOrder,
    /// It arrived after this bounce.
    ArrivedAfterBounce(&'a A, &'a B),
    /// It bounced after this arrival.
    BouncedAfterArrival(&'a A, &'a B),
    /// It bounced once more. These are its bounces up to then.
    BouncedAgain(&'a [B]),
}

impl<S, A, B> Default for Ledger<S, A, B> {
    fn default() -> Self {
        Self {
            journeys: Vec::new(),
            newest: BTreeMap::new(),
            outstanding: 0,
        }
    }
}

impl<S, A, B> Ledger<S, A, B> {
    /// Records the next stanza, and returns its number.
    pub fn send(&mut self, sent: S) -> usize {
        self.outstanding += 1;
        self.journeys.push(Journey {
            sent,
            arrival: None,
            bounces: Vec::new(),
            bounces_before_arrival: 0,
            further_arrivals: Vec::new(),
            overtaken_by: None,
        });
        self.journeys.len() - 1
    }

    /// Records an arrival. Order must hold among the arrivals that name the same `connection`.
    ///
    /// # Errors
    ///
    /// When the stanza was never sent.
    pub fn arrive(&mut self, number: usize, connection: Option<usize>, arrival: A) -> Result<()> {
        let journey = self.settle(number)?;
        if journey.arrival.is_some() {
            journey.further_arrivals.push(arrival);
        } else {
            journey.arrival = Some(arrival);
            journey.bounces_before_arrival = journey.bounces.len();
        }
        if let Some(connection) = connection {
            let newest = self.newest.entry(connection).or_default();
            if number < *newest {
                self.journeys[number].overtaken_by = Some(*newest);
            } else {
                *newest = number;
            }
        }
        Ok(())
    }

    /// Records a bounce.
    ///
    /// # Errors
    ///
    /// When the stanza was never sent.
    pub fn bounce(&mut self, number: usize, bounce: B) -> Result<()> {
        self.settle(number)?.bounces.push(bounce);
        Ok(())
    }

    /// The journey that is about to get an outcome.
    fn settle(&mut self, number: usize) -> Result<&mut Journey<S, A, B>> {
        let journey = self.journeys.get_mut(number);
        let journey = journey.with_context(|| format!("stanza {number} was never sent"))?;
        self.outstanding -= usize::from(journey.is_outstanding());
        Ok(journey)
    }

    /// All stanzas, by number.
    #[must_use]
    pub fn journeys(&self) -> &[Journey<S, A, B>] {
        &self.journeys
    }

    /// How many stanzas have no outcome yet.
    #[must_use]
    pub fn outstanding(&self) -> usize {
        self.outstanding
    }

    /// How many stanzas need no exemption.
    #[must_use]
    pub fn verified(&self) -> usize {
        let journeys = self.journeys.iter();
        journeys
            .filter(|journey| journey.anomalies().is_empty())
            .count()
    }

    /// All anomalies, each with the number of its stanza.
    pub fn anomalies(&self) -> impl Iterator<Item = (usize, Anomaly<'_, A, B>)> {
        let journeys = self.journeys.iter().enumerate();
        journeys.flat_map(|(number, journey)| {
            let anomalies = journey.anomalies().into_iter();
            anomalies.map(move |anomaly| (number, anomaly))
        })
    }
}

impl<S, A, B> Journey<S, A, B> {
    /// Whether it has no outcome yet.
    pub fn is_outstanding(&self) -> bool {
        self.arrival.is_none() && self.bounces.is_empty()
    }

    /// Its arrival and the last bounce before that, if it has both.
    pub fn late_arrival(&self) -> Option<(&A, &B)> {
        let earlier = &self.bounces[..self.bounces_before_arrival];
        self.arrival.as_ref().zip(earlier.last())
    }

    /// What is wrong with it.
    pub fn anomalies(&self) -> Vec<Anomaly<'_, A, B>> {
        let mut found = Vec::new();
        if self.is_outstanding() {
            found.push(Anomaly::Lost);
        }
        if !self.further_arrivals.is_empty() {
            found.push(Anomaly::Duplicated);
        }
        for last in 1..self.bounces.len() {
            found.push(Anomaly::BouncedAgain(&self.bounces[..=last]));
        }
        if let Some((arrival, bounce)) = self.late_arrival() {
            found.push(Anomaly::ArrivedAfterBounce(arrival, bounce));
        }
        if let Some(arrival) = &self.arrival {
            for bounce in &self.bounces[self.bounces_before_arrival..] {
                found.push(Anomaly::BouncedAfterArrival(arrival, bounce));
            }
        }
        if self.overtaken_by.is_some() {
            found.push(Anomaly::OutOfOrder);
        }
        found
    }
}

impl<A, B> Anomaly<'_, A, B> {
    /// Its name in reports.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Lost => "lost",
            Self::Duplicated => "duplicated",
            Self::OutOfOrder => "out of order",
            Self::ArrivedAfterBounce(..) | Self::BouncedAfterArrival(..) => "arrived and bounced",
            Self::BouncedAgain(_) => "bounced twice",
        }
    }
}
