//! Records the stanzas of a round in a [`Ledger`] per flow, and the events that can excuse an anomaly.

mod exemptions;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use switchyard_tests::FaultLog;
pub(crate) use switchyard_tests::Moment;
use switchyard_tests::ledger::{Ledger, Verdict};

use self::exemptions::Exemptions;
use super::bounces::{Circumstances, Class};
use super::wire::{HUNG, StanzaReader};

/// A node reports its writes to its peers within this many milliseconds.
pub(crate) const REPORT_DELAY: Moment = 1000;

/// For this many milliseconds after a failure, stanzas between components behind connectors may
/// still bounce.
pub(crate) const RECOVERY: Moment = 8000;
/// The node of a connection that a connector moves.
pub(crate) const ANY_NODE: usize = usize::MAX;

/// The outcome of every stanza.
#[derive(Debug)]
pub(crate) struct Accounts {
    /// Stanzas left over from other rounds are ignored.
    pub(crate) round: u64,
    /// Its moments count from the start of the round.
    pub(crate) log: FaultLog,
    records: Mutex<Records>,
}

#[derive(Debug, Default)]
struct Records {
    flows: Vec<Flow>,
    /// The connections that ended without the end of their stream, and when.
    broken: HashMap<usize, Moment>,
    /// By domain, those of them that the component had begun to close.
    closings: HashMap<String, Vec<Closing>>,
    /// Connections that ended their stream, or began to drop packets, with `ping_timeout` set, and when.
    pinged_in_vain: HashMap<usize, Moment>,
    /// By domain, when it first connected, and the periods since in which one of its connections
    /// was down.
    presence: HashMap<String, (Moment, Vec<RangeInclusive<Moment>>)>,
    faults: Vec<String>,
    results: usize,
    /// Components that have connected through a connector.
    resumable: usize,
    /// By domain and connection, when the last request was sent that got its result.
    last_results: HashMap<String, HashMap<usize, Moment>>,
}

/// A connection whose node was responsible for its unacknowledged stanzas (contract D1).
#[derive(Debug)]
struct Closing {
    receiver: Receiver,
    period: RangeInclusive<Moment>,
}

/// What one connection has sent to one domain.
#[derive(Debug)]
struct Flow {
    from: String,
    to: String,
    ledger: Ledger<Sent, Arrival, Bounce>,
    /// The stanzas in the socket of a component that died, which TCP may have acknowledged.
    unread: HashSet<usize>,
    /// The sender has disconnected, so bounces go unobserved.
    is_over: bool,
    /// Both ends are behind a connector, so only a failure may bounce a stanza.
    is_resumable: bool,
}

#[derive(Debug, Clone, Copy)]
struct Sent {
    at: Moment,
    /// The access rule must deny it.
    is_spam: bool,
}

#[derive(Debug, Clone, Copy)]
struct Arrival {
    at: Moment,
    receiver: Receiver,
}

#[derive(Debug, Clone, Copy)]
struct Bounce {
    at: Moment,
    class: Class,
}

/// Identifies a connection across all rounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Receiver {
    pub(crate) node: usize,
    pub(crate) connection: usize,
}

/// One connection of a receiving component.
#[derive(Debug)]
pub(crate) struct Inbox {
    /// The domain, node and connect time, for messages.
    pub(crate) name: String,
    pub(crate) receiver: Receiver,
    /// When it began to leave or to drop packets.
    pub(crate) left: Option<Moment>,
}

impl Inbox {
    pub(crate) fn new(name: String, node: usize) -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let connection = NEXT.fetch_add(1, Ordering::Relaxed);
        Self {
            name,
            receiver: Receiver { node, connection },
            left: None,
        }
    }
}

impl Accounts {
    pub(crate) fn new(round: u64) -> Self {
        Self {
            round,
            log: FaultLog::default(),
            records: Mutex::default(),
        }
    }

    pub(crate) fn now(&self) -> Moment {
        self.log.now()
    }

    /// Starts a flow from a connection to a domain. Returns its number.
    pub(crate) fn begin(&self, from: &str, to: &str) -> usize {
        let mut records = self.records.lock();
        records.flows.push(Flow {
            from: from.to_owned(),
            to: to.to_owned(),
            ledger: Ledger::default(),
            unread: HashSet::new(),
            is_over: false,
            is_resumable: false,
        });
        records.flows.len() - 1
    }

    /// Like [`Self::begin`], between two components behind connectors.
    pub(crate) fn begin_resumable(&self, from: &str, to: &str) -> usize {
        let flow = self.begin(from, to);
        self.records.lock().flows[flow].is_resumable = true;
        flow
    }

    /// Records the next stanza of a flow, which is about to be sent. Returns its number.
    pub(crate) fn send(&self, flow: usize, is_spam: bool) -> usize {
        let at = self.now();
        self.records.lock().flows[flow]
            .ledger
            .send(Sent { at, is_spam })
    }

    /// The connection that sent these flows has ended.
    pub(crate) fn end(&self, flows: impl IntoIterator<Item = usize>) {
        let mut records = self.records.lock();
        for flow in flows {
            records.flows[flow].is_over = true;
        }
    }

    /// Records a delivery.
    pub(crate) fn deliver(&self, inbox: &Inbox, flow: usize, number: usize) {
        let (at, receiver) = (self.now(), inbox.receiver);
        self.update(flow, number, |Flow { ledger, .. }| {
            ledger.arrive(number, Some(receiver.connection), Arrival { at, receiver })?;
            let is_spam = ledger.journeys()[number].sent.is_spam;
            ensure!(!is_spam, "is denied, and came to {}", inbox.name);
            Ok(())
        });
    }

    /// Records a bounce.
    pub(crate) fn bounce(&self, flow: usize, number: usize, class: Class) {
        let at = self.now();
        self.update(flow, number, |flow| {
            flow.ledger.bounce(number, Bounce { at, class })?;
            let sent = flow.ledger.journeys()[number].sent.at;
            ensure!(
                !flow.is_resumable || self.has_failed(sent..=at),
                "bounced although nothing failed"
            );
            Ok(())
        });
    }

    /// Records something about stanza `number` of a flow. An error is a fault.
    fn update(&self, flow: usize, number: usize, change: impl FnOnce(&mut Flow) -> Result<()>) {
        let mut records = self.records.lock();
        let found = records.flows.get_mut(flow).context("was never sent");
        if let Err(error) = found.and_then(change) {
            let fault = records.describe(flow, number, &error.to_string());
            records.faults.push(fault);
        }
    }

    /// The connection that received the first stanza of a flow.
    pub(crate) fn receiver(&self, flow: usize) -> Option<Receiver> {
        let records = self.records.lock();
        let first = records.flows[flow].ledger.journeys().first()?;
        Some(first.arrival?.receiver)
    }

    /// An instance got the result of the request that it sent at `sent`.
    pub(crate) fn note_result(&self, domain: &str, inbox: &Inbox, sent: Moment) {
        let mut records = self.records.lock();
        records.results += 1;
        records
            .last_results
            .entry(domain.to_owned())
            .or_default()
            .insert(inbox.receiver.connection, sent);
    }

    /// How many instances got the result of a request that they sent after `since`.
    pub(crate) fn instances_with_result(&self, domain: &str, since: Moment) -> usize {
        let records = self.records.lock();
        records
            .last_results
            .get(domain)
            .map_or(0, |it| it.values().filter(|sent| **sent > since).count())
    }

    pub(crate) fn note_fault(&self, fault: String) {
        self.records.lock().faults.push(fault);
    }

    /// A connection that has replied to pings will reply to no more.
    pub(crate) fn note_last_reply(&self, inbox: &Inbox) {
        self.records
            .lock()
            .pinged_in_vain
            .entry(inbox.receiver.connection)
            .or_insert_with(|| self.now());
    }

    /// The stream of a component that replies to every ping has ended.
    pub(crate) fn note_end(&self, name: &str, reader: &StanzaReader) {
        if reader.error.contains(HUNG) {
            self.note_fault(format!(
                "{name} is healthy, but was disconnected as hung at {}",
                self.now()
            ));
        }
    }

    /// Whether a node or link has failed in this round.
    pub(crate) fn is_disturbed(&self) -> bool {
        !self.log.all().is_empty()
    }

    /// Whether a failure, or its aftermath, overlaps `period`. A graceful restart is no failure.
    fn has_failed(&self, period: RangeInclusive<Moment>) -> bool {
        self.failures(period) > 0
    }

    /// How many such failures there are.
    fn failures(&self, period: RangeInclusive<Moment>) -> usize {
        let faults = self
            .log
            .during(period.start().saturating_sub(RECOVERY)..=*period.end());
        faults.iter().filter(|it| it.is_failure()).count()
    }

    /// Whether an earlier failure would excuse the bounce of a stanza that is sent now.
    pub(crate) fn is_recovering(&self) -> bool {
        let now = self.now();
        self.has_failed(now..=now)
    }

    /// Whether a stanza between components behind connectors, sent up to `moment`, has no outcome yet.
    pub(crate) fn has_open_resumable(&self, moment: Moment) -> bool {
        let records = self.records.lock();
        records
            .open(self)
            .any(|(flow, sent)| flow.is_resumable && sent.at <= moment)
    }

    /// A component has connected through a connector.
    pub(crate) fn note_resumable(&self) {
        self.records.lock().resumable += 1;
    }

    pub(crate) fn resumable(&self) -> usize {
        self.records.lock().resumable
    }

    /// Records that a connection of `domain` ended without closing its stream.
    pub(crate) fn note_broken(&self, domain: &str, inbox: &Inbox) {
        let (now, mut records) = (self.now(), self.records.lock());
        records.broken.insert(inbox.receiver.connection, now);
        let closing = inbox.left.map(|left| Closing {
            receiver: inbox.receiver,
            period: left..=now + REPORT_DELAY,
        });
        records
            .closings
            .entry(domain.to_owned())
            .or_default()
            .extend(closing);
    }

    /// Records a stanza that a broken connection received but did not read. It need not bounce.
    pub(crate) fn note_unread(&self, flow: usize, number: usize) {
        self.update(flow, number, |flow| {
            ensure!(number < flow.ledger.journeys().len(), "was never sent");
            flow.unread.insert(number);
            Ok(())
        });
    }

    /// Records that `domain` has connected, replacing a connection that was down since `left`.
    pub(crate) fn note_connected(&self, domain: &str, left: Option<Moment>) {
        let (now, mut records) = (self.now(), self.records.lock());
        let presence = records.presence.entry(domain.to_owned());
        let (_, absences) = presence.or_insert((now, Vec::new()));
        absences.extend(left.map(|left| left..=now));
    }

    /// Counts the bounces by class and cause. One without a cause is a fault. Call this once, after the round.
    pub(crate) fn explain_bounces(&self) -> BTreeMap<(Class, Option<&'static str>), usize> {
        let mut records = self.records.lock();
        let stanzas = records.flows.iter().flat_map(|flow| flow.ledger.journeys());
        let (mut starts, mut ends): (Vec<_>, Vec<_>) = stanzas
            .filter_map(|journey| {
                let arrived = journey.arrival.map(|arrival| arrival.at);
                let bounced = journey.bounces.last().map(|bounce| bounce.at);
                Some((journey.sent.at, arrived.or(bounced)?))
            })
            .unzip();
        starts.sort_unstable();
        ends.sort_unstable();
        let backlog =
            |at| starts.partition_point(|it| *it <= at) - ends.partition_point(|it| *it <= at);
        let mut counts = BTreeMap::new();
        for (flow, number, Bounce { at, class }) in records.bounces() {
            let Sent { at: sent, is_spam } = records.flows[flow].ledger.journeys()[number].sent;
            let overlaps = |it: &RangeInclusive<Moment>| {
                *it.start() <= at + REPORT_DELAY && sent <= it.end().saturating_add(REPORT_DELAY)
            };
            let presence = records.presence.get(&records.flows[flow].to);
            let absences = presence.into_iter().flat_map(|it| &it.1);
            let faults = self
                .log
                .during(sent.saturating_sub(REPORT_DELAY)..=at + REPORT_DELAY);
            let cause = class.cause(&Circumstances {
                is_spam,
                is_early: presence.is_none_or(|(first, _)| sent <= *first),
                absences: absences.filter(|it| overlaps(it)).cloned().collect(),
                has_node_failed: self.has_failed(sent..=at),
                has_node_restarted: faults.iter().any(|it| !it.is_failure()),
                backlog: backlog(sent).max(backlog(at)),
            });
            if cause.is_none() {
                let what = format!("bounced at {at} as {class:?}, which nothing explains");
                let fault = records.describe(flow, number, &what);
                records.faults.push(fault);
            }
            *counts.entry((class, cause)).or_default() += 1;
        }
        counts
    }

    /// How many stanzas still need an outcome.
    pub(crate) fn open(&self) -> usize {
        self.records.lock().open(self).count()
    }

    /// All violations, including stanzas without an outcome.
    pub(crate) fn faults(&self) -> Vec<String> {
        let records = self.records.lock();
        let mut faults = records.faults.clone();
        for (kind, stanzas) in records.verdict(self).violations() {
            for (flow, number) in stanzas {
                faults.push(records.describe(*flow, *number, kind));
            }
        }
        faults
    }

    /// Fails if the exemptions leave next to nothing checked.
    pub(crate) fn check_coverage(&self) -> Result<()> {
        let (sent, verified) = self.records.lock().sent_and_verified();
        ensure!(
            verified >= sent / 10,
            "only {verified} of {sent} stanzas need no exemption"
        );
        Ok(())
    }

    pub(crate) fn summary(&self) -> String {
        let records = self.records.lock();
        let (sent, verified) = records.sent_and_verified();
        let flows = records.flows.iter().filter(|flow| flow.is_resumable);
        let resumable = flows.flat_map(|flow| flow.ledger.journeys());
        let bounced = resumable
            .clone()
            .filter(|journey| !journey.bounces.is_empty())
            .count();
        let resumable = resumable.count();
        format!(
            "{sent} sent, {verified} verified, {} bounces, {} iq results; between connectors {resumable} sent, {bounced} bounced{}",
            records.bounces().len(),
            records.results,
            records.verdict(self)
        )
    }
}

impl Records {
    fn sent_and_verified(&self) -> (usize, usize) {
        let ledgers = || self.flows.iter().map(|flow| &flow.ledger);
        let sent = ledgers().map(|ledger| ledger.journeys().len()).sum();
        (sent, ledgers().map(Ledger::verified).sum())
    }

    /// Each bounce, with the flow and number of its stanza.
    fn bounces(&self) -> Vec<(usize, usize, Bounce)> {
        let mut all = Vec::new();
        for (index, flow) in self.flows.iter().enumerate() {
            for (number, journey) in flow.ledger.journeys().iter().enumerate() {
                all.extend(
                    journey
                        .bounces
                        .iter()
                        .map(|bounce| (index, number, *bounce)),
                );
            }
        }
        all
    }

    /// The stanzas that have neither an outcome nor an exemption.
    fn open<'a>(&'a self, accounts: &'a Accounts) -> impl Iterator<Item = (&'a Flow, Sent)> {
        let flows = self
            .flows
            .iter()
            .filter(|flow| !flow.is_over && flow.ledger.outstanding() > 0);
        flows.flat_map(move |flow| {
            let exemptions = Exemptions::new(accounts, self, flow);
            let journeys = flow.ledger.journeys().iter().enumerate();
            journeys
                .filter(move |(number, journey)| {
                    journey.is_outstanding() && !exemptions.may_be_lost(*number)
                })
                .map(move |(_, journey)| (flow, journey.sent))
        })
    }

    /// Judges all anomalies. A violation is the flow and number of its stanza.
    fn verdict(&self, accounts: &Accounts) -> Verdict<(usize, usize)> {
        let mut verdict = Verdict::default();
        for (index, flow) in self.flows.iter().enumerate() {
            let exemptions = Exemptions::new(accounts, self, flow);
            for (number, anomaly) in flow.ledger.anomalies() {
                verdict.judge(
                    anomaly.kind(),
                    (index, number),
                    &exemptions.of(number, &anomaly),
                );
            }
        }
        verdict
    }

    fn describe(&self, flow: usize, number: usize, what: &str) -> String {
        let details = self.flows.get(flow).and_then(|flow| {
            let journey = flow.ledger.journeys().get(number)?;
            Some(format!(": from {} to {}, {journey:?}", flow.from, flow.to))
        });
        format!("{flow}.{number} {what}{}", details.unwrap_or_default())
    }
}
