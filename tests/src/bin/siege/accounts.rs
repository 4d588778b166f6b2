//! Records the outcome of every stanza in a round, and checks it against the contract.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
pub(crate) use switchyard_tests::Moment;
use switchyard_tests::{FaultLog, NodeFault};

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
    /// The connections that ended without the end of their stream.
    broken: HashSet<usize>,
    /// By domain, those of them that the component had begun to close.
    closings: HashMap<String, Vec<Closing>>,
    /// Connections that ended their stream, or began to drop packets, with `ping_timeout` set.
    pinged_in_vain: HashSet<usize>,
    /// By domain, when it first connected, and the periods since in which one of its connections
    /// was down.
    presence: HashMap<String, (Moment, Vec<RangeInclusive<Moment>>)>,
    /// The flow, stanza number, time and class of each bounce.
    bounces: Vec<(usize, usize, Moment, Class)>,
    faults: Vec<String>,
    delivered: usize,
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

impl Closing {
    /// Whether the connection may have held this stanza. It did not if a later stanza had already
    /// arrived there, or anywhere well before (contract D2).
    fn may_have_held(&self, flow: &Flow, number: usize) -> bool {
        let mut later = flow.stanzas[number..]
            .iter()
            .filter_map(|stanza| stanza.delivered);
        flow.stanzas[number].sent <= *self.period.end()
            && !later.any(|(at, receiver)| {
                receiver == self.receiver || at + REPORT_DELAY < *self.period.start()
            })
    }
}

/// What one connection has sent to one domain.
#[derive(Debug)]
struct Flow {
    from: String,
    to: String,
    stanzas: Vec<Stanza>,
    /// The sender has disconnected, so bounces go unobserved.
    is_over: bool,
    /// Both ends are behind a connector, so only a failure may bounce a stanza.
    is_resumable: bool,
}

#[derive(Debug, Clone, Copy)]
struct Stanza {
    sent: Moment,
    /// The access rule must deny it.
    is_spam: bool,
    /// When, and to which connection.
    delivered: Option<(Moment, Receiver)>,
    answered: Option<Moment>,
    /// It was in the socket of a component that died, so TCP may have acknowledged it.
    is_unread: bool,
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
    /// The highest stanza number received, by flow.
    last: HashMap<usize, usize>,
}

impl Inbox {
    pub(crate) fn new(name: String, node: usize) -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let connection = NEXT.fetch_add(1, Ordering::Relaxed);
        Self {
            name,
            receiver: Receiver { node, connection },
            left: None,
            last: HashMap::new(),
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
            stanzas: Vec::new(),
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
        let sent = self.now();
        let mut records = self.records.lock();
        let stanzas = &mut records.flows[flow].stanzas;
        stanzas.push(Stanza {
            sent,
            is_spam,
            delivered: None,
            answered: None,
            is_unread: false,
        });
        stanzas.len() - 1
    }

    /// The connection that sent these flows has ended.
    pub(crate) fn end(&self, flows: impl IntoIterator<Item = usize>) {
        let mut records = self.records.lock();
        for flow in flows {
            records.flows[flow].is_over = true;
        }
    }

    /// Records a delivery.
    pub(crate) fn deliver(&self, inbox: &mut Inbox, flow: usize, number: usize) {
        let now = self.now();
        let mut records = self.records.lock();
        records.delivered += 1;
        let Some(stanza) = records.stanza(flow, number) else {
            return;
        };
        let before = stanza.delivered.replace((now, inbox.receiver));
        let Stanza {
            answered, is_spam, ..
        } = *stanza;
        if is_spam {
            let what = format!("is denied, and came at {now} to {}", inbox.name);
            records.note(flow, number, &what);
        }
        if let Some((before, _)) = before {
            let what = format!("came twice, at {before} and at {now} to {}", inbox.name);
            records.note(flow, number, &what);
        }
        // A connector may still hold a stanza that its previous node has bounced as uncertain.
        let is_uncertain = |at| inbox.receiver.node == ANY_NODE && self.has_failed(at..=at);
        let is_uncertain = answered.is_some_and(is_uncertain);
        if let Some(answered) = answered.filter(|_| !is_uncertain) {
            let inbox = &inbox.name;
            let what = format!("came at {now} to {inbox} and was answered at {answered}");
            records.note(flow, number, &what);
        }
        let last = inbox.last.entry(flow).or_insert(number);
        // Contract C5: a node that was frozen or partitioned can deliver such a stanza late.
        let may_be_late = |at: Moment| {
            let faults = self.log.during(at.saturating_sub(RECOVERY)..=at);
            is_uncertain && faults.iter().any(|it| it.is_freeze_or_partition())
        };
        if number < *last && !answered.is_some_and(may_be_late) {
            let newer = records.flows[flow].stanzas[*last];
            let what = format!("came at {now} behind {last} {newer:?} to {}", inbox.name);
            records.note(flow, number, &what);
        }
        *last = number.max(*last);
    }

    /// Records a bounce.
    pub(crate) fn bounce(&self, flow: usize, number: usize, class: Class) {
        let now = self.now();
        let mut records = self.records.lock();
        let Some(stanza) = records.stanza(flow, number) else {
            return;
        };
        let before = stanza.answered.replace(now);
        let (sent, delivered) = (stanza.sent, stanza.delivered);
        records.bounces.push((flow, number, now, class));
        if records.flows[flow].is_resumable && !self.has_failed(sent..=now) {
            records.note(
                flow,
                number,
                &format!("bounced at {now} although nothing failed"),
            );
        }
        // Contract C5: each failure can add one uncertain bounce, in any order.
        let bounces = records.bounces.iter();
        let own = bounces.filter(|it| (it.0, it.1) == (flow, number));
        if let Some(before) = before
            && let (uncertain, others) =
                own.partition::<Vec<&(_, _, _, Class)>, _>(|it| it.3 == Class::Uncertain)
            && (others.len() > 1 || uncertain.len() > self.failures(sent..=now))
        {
            let what = format!("was answered twice, at {before} and at {now}");
            records.note(flow, number, &what);
        }
        if let Some((at, Receiver { node, connection })) = delivered
            // Contract B6: a component that ends behind with its replies may have read what bounces.
            && !(matches!(class, Class::ComponentLost | Class::Unacknowledged) && records.pinged_in_vain.contains(&connection))
            && !records.broken.contains(&connection)
            && !match node {
                ANY_NODE => self.has_failed(at..=now),
                node => self.may_have_lost_report(node, at),
            }
        {
            let via = match node {
                ANY_NODE => "a connector".to_owned(),
                node => format!("node{}", node + 1),
            };
            let what = format!("was answered at {now} and came at {at} by {via}");
            records.note(flow, number, &what);
        }
    }

    /// The connection that received the first stanza of a flow.
    pub(crate) fn receiver(&self, flow: usize) -> Option<Receiver> {
        Some(self.records.lock().stanza(flow, 0)?.delivered?.1)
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
            .insert(inbox.receiver.connection);
    }

    /// The stream of a component that replies to every ping has ended.
    pub(crate) fn note_end(&self, name: &str, reader: &StanzaReader) {
        if reader.rest().contains(HUNG) {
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

    /// Whether a fault may have kept `node` from reporting what it wrote at that moment.
    fn may_have_lost_report(&self, node: usize, at: Moment) -> bool {
        let faults = self
            .log
            .during(at.saturating_sub(REPORT_DELAY)..=at + REPORT_DELAY);
        // What the others write for an isolated node's senders goes unreported too.
        faults
            .iter()
            .any(|it| it.affects(node) || matches!(it, NodeFault::Isolate(..)))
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
        records.open(self).any(|(flow, number)| {
            let flow = &records.flows[flow];
            flow.is_resumable && flow.stanzas[number].sent <= moment
        })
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
        records.broken.insert(inbox.receiver.connection);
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
        if let Some(stanza) = self.records.lock().stanza(flow, number) {
            stanza.is_unread = true;
        }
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
        let stanzas = records.flows.iter().flat_map(|flow| &flow.stanzas);
        let (mut starts, mut ends): (Vec<_>, Vec<_>) = stanzas
            .filter_map(|it| Some((it.sent, it.delivered.map(|it| it.0).or(it.answered)?)))
            .unzip();
        starts.sort_unstable();
        ends.sort_unstable();
        let backlog =
            |at| starts.partition_point(|it| *it <= at) - ends.partition_point(|it| *it <= at);
        let mut counts = BTreeMap::new();
        for (flow, number, at, class) in records.bounces.clone() {
            let Stanza { sent, is_spam, .. } = records.flows[flow].stanzas[number];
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
                records.note(flow, number, &what);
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
        let open = records
            .open(self)
            .map(|(flow, number)| records.describe(flow, number, "has no outcome"));
        records.faults.iter().cloned().chain(open).collect()
    }

    pub(crate) fn summary(&self) -> String {
        let records = self.records.lock();
        let sent: usize = records.flows.iter().map(|flow| flow.stanzas.len()).sum();
        let flows = records.flows.iter().filter(|flow| flow.is_resumable);
        let resumable = flows.flat_map(|flow| &flow.stanzas);
        let bounced = resumable.clone().filter(|it| it.answered.is_some()).count();
        let resumable = resumable.count();
        format!(
            "{sent} sent, {} delivered, {} answered, {} iq results; between connectors {resumable} sent, {bounced} bounced",
            records.delivered,
            records.bounces.len(),
            records.results
        )
    }
}

impl Records {
    fn stanza(&mut self, flow: usize, number: usize) -> Option<&mut Stanza> {
        let flows = self.flows.get_mut(flow);
        let stanza = flows.and_then(|flow| flow.stanzas.get_mut(number));
        if stanza.is_none() {
            self.faults.push(format!("{flow}.{number} was never sent"));
        }
        stanza
    }

    /// The stanzas without an outcome, except those that a failure took from a closing connection.
    fn open(&self, accounts: &Accounts) -> impl Iterator<Item = (usize, usize)> {
        let flows = self
            .flows
            .iter()
            .enumerate()
            .filter(|(_, flow)| !flow.is_over);
        flows.flat_map(move |(number, flow)| {
            let is_excused = move |at| {
                let mut closings = self.closings.get(&flow.to).into_iter().flatten();
                closings.any(|closing| {
                    closing.may_have_held(flow, at) && accounts.has_failed(closing.period.clone())
                })
            };
            let is_open = |stanza: &Stanza| {
                stanza.delivered.is_none() && stanza.answered.is_none() && !stanza.is_unread
            };
            let stanzas = flow.stanzas.iter().enumerate();
            stanzas
                .filter(move |(at, stanza)| is_open(stanza) && !is_excused(*at))
                .map(move |(at, _)| (number, at))
        })
    }

    fn note(&mut self, flow: usize, number: usize, what: &str) {
        let fault = self.describe(flow, number, what);
        self.faults.push(fault);
    }

    fn describe(&self, flow: usize, number: usize, what: &str) -> String {
        let Flow {
            from, to, stanzas, ..
        } = &self.flows[flow];
        format!(
            "{flow}.{number} from {from} to {to}, sent at {}, {what}",
            stanzas[number].sent
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two stanzas of one flow, and a component that gets them.
    fn begun() -> (Accounts, Inbox, usize) {
        let accounts = Accounts::new(1);
        let flow = accounts.begin("writer", "reader");
        assert_eq!([0, 1].map(|_| accounts.send(flow, false)), [0, 1]);
        (accounts, Inbox::new("reader".to_owned(), 0), flow)
    }

    fn faults(happen: impl Fn(&Accounts, &mut Inbox, usize)) -> Vec<String> {
        let (accounts, mut inbox, flow) = begun();
        happen(&accounts, &mut inbox, flow);
        accounts.faults()
    }

    #[test]
    fn one_outcome_each_and_in_order_is_right() {
        let right = faults(|accounts, inbox, flow| {
            accounts.deliver(inbox, flow, 0);
            accounts.bounce(flow, 1, Class::Away);
        });
        assert!(right.is_empty(), "{right:?}");
    }

    #[test]
    fn everything_else_is_a_fault() {
        let wrong = |fault: &str, happen: fn(&Accounts, &mut Inbox, usize)| {
            let faults = faults(happen);
            assert!(faults[0].contains(fault), "{faults:?}");
        };
        wrong("no outcome", |accounts, inbox, flow| {
            accounts.deliver(inbox, flow, 0)
        });
        wrong("came twice", |accounts, inbox, flow| {
            [0, 0]
                .into_iter()
                .for_each(|number| accounts.deliver(inbox, flow, number));
        });
        wrong("behind 1", |accounts, inbox, flow| {
            [1, 0]
                .into_iter()
                .for_each(|number| accounts.deliver(inbox, flow, number));
        });
        wrong("answered twice", |accounts, _, flow| {
            [0, 0]
                .into_iter()
                .for_each(|number| accounts.bounce(flow, number, Class::Away));
        });
        wrong("was answered", |accounts, inbox, flow| {
            accounts.deliver(inbox, flow, 0);
            accounts.bounce(flow, 0, Class::Away);
        });
        wrong("is denied", |accounts, inbox, flow| {
            let spam = accounts.send(flow, true);
            accounts.deliver(inbox, flow, spam);
        });
        wrong("never sent", |accounts, inbox, flow| {
            accounts.deliver(inbox, flow, 2)
        });
    }

    #[test]
    fn only_a_failure_excuses_a_bounce_between_connectors() {
        let bounce_after = |fault| {
            let accounts = Accounts::new(1);
            let flow = accounts.begin_resumable("writer", "reader");
            accounts.log.record(fault);
            accounts.bounce(flow, accounts.send(flow, false), Class::Away);
            accounts.faults()
        };
        assert!(bounce_after(NodeFault::Terminate(0))[0].contains("nothing failed"));
        assert!(bounce_after(NodeFault::Kill(0)).is_empty());
    }

    #[test]
    fn contract_c5_only_an_uncertain_stanza_may_bounce_again_or_arrive_late() {
        let after = |fault, bounces: &[Class]| {
            faults(|accounts, inbox, flow| {
                inbox.receiver.node = ANY_NODE;
                accounts.log.record(fault);
                bounces.iter().for_each(|it| accounts.bounce(flow, 0, *it));
                accounts.deliver(inbox, flow, 1);
                accounts.deliver(inbox, flow, 0);
            })
        };
        assert!(after(NodeFault::Kill(0), &[Class::Uncertain])[0].contains("behind 1"));
        let late = |bounces: &[Class]| after(NodeFault::Pause(0), bounces);
        assert!(late(&[Class::NoQuorum, Class::Uncertain]).is_empty());
        assert!(late(&[Class::Uncertain, Class::NoQuorum]).is_empty());
        assert!(late(&[Class::Uncertain, Class::Uncertain])[0].contains("twice"));
        let cut = NodeFault::Cut(0, 1, switchyard_tests::Cut::Silent);
        assert!(after(cut, &[Class::Uncertain; 2])[0].contains("twice"));
        assert!(late(&[Class::NoQuorum, Class::Away])[0].contains("twice"));
        assert!(late(&[])[0].contains("behind 1"));
    }

    #[test]
    fn a_bounce_that_nothing_explains_is_a_fault() {
        let bounce = |class| {
            faults(|accounts, inbox, flow| {
                accounts.note_connected("reader", Some(0));
                accounts.deliver(inbox, flow, 0);
                accounts.bounce(flow, 1, class);
                accounts.explain_bounces();
            })
        };
        assert!(bounce(Class::ComponentLost).is_empty());
        assert!(bounce(Class::PeerGone)[0].contains("nothing explains"));
    }

    #[test]
    fn contract_d1_a_broken_connection_excuses_only_what_it_held() {
        let (accounts, mut inbox, flow) = begun();
        inbox.left = Some(accounts.now());
        accounts.note_broken("reader", &inbox);
        assert_eq!(accounts.open(), 2);
        accounts.note_unread(flow, 1);
        assert_eq!(accounts.open(), 1);

        let open_after_crash = |left, delivered| {
            let (accounts, mut inbox, flow) = begun();
            accounts.deliver(&mut inbox, flow, delivered);
            accounts.log.record(NodeFault::Kill(0));
            inbox.left = left;
            accounts.note_broken("reader", &inbox);
            accounts.open()
        };
        assert_eq!(open_after_crash(Some(0), 0), 0);
        assert_eq!(open_after_crash(Some(0), 1), 1);
        assert_eq!(open_after_crash(None, 0), 1);
    }

    #[test]
    fn a_node_failure_excuses_the_bounce_of_a_delivered_stanza() {
        let troubled = faults(|accounts, inbox, flow| {
            accounts.log.record(NodeFault::Kill(0));
            for number in 0..2 {
                accounts.deliver(inbox, flow, number);
                accounts.bounce(flow, number, Class::Away);
            }
        });
        assert!(troubled.is_empty(), "{troubled:?}");
    }
}
