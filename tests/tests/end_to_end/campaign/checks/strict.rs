//! One fault has the outcome of its row in the failure table, and no other.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};

use super::health;
use super::journeys::Journey;
use super::report::Report;
use super::table::{Back, Effect, Flows, Role, Row};
use crate::campaign::plan::{Action, Peers, Plan, SECOND, TRAFFIC_START};
use crate::campaign::record::{Belief, Bot, Event, History, Host, Kind, Party};

/// The type and condition of every bounce (contract D3).
const ERROR: &str = "wait remote-server-timeout";
/// The time that a stanza may take when nothing is wrong.
const TRANSIT: Duration = Duration::from_millis(200);
/// A stanza is in flight for this long, until a probe or a ping has confirmed it.
const IN_FLIGHT: Duration = Duration::from_millis(1500);
/// The time of [`Flows::OnReturn`].
const RETURN: Duration = Duration::from_secs(5);
/// A bounce can wait until the failed node's lease has expired (contract C5).
const LEASE_END: Duration = Duration::from_secs(12);
/// `status` must show an outage after this time (contract A9).
const STATUS_OUTAGE: Duration = Duration::from_secs(20);
/// It can show a recovery this much before or after the first reply to a user.
const STATUS_RECOVERY: Duration = Duration::from_secs(5);

/// The fault of a run, as it happened.
struct Incident<'a> {
    row: &'a Row,
    plan: &'a Plan,
    history: &'a History,
    start: Duration,
    repair: Duration,
    hosts: Vec<Host>,
    was_leader: bool,
    /// Each party's node at the start.
    nodes: BTreeMap<Party, usize>,
    /// When each party next logged in to a node.
    moved: BTreeMap<Party, Duration>,
    /// The instance of the pool that has each sender's share at the start.
    shares: BTreeMap<Party, Party>,
    /// When each connection of a party sent its last stanza.
    last_sent: BTreeMap<(Party, u64), Duration>,
    /// What the gateway needs to log in and to admit its users, if it had to.
    startup: Duration,
}

/// How the fault affects the sender or the receiver of a stanza.
#[derive(Debug, Clone, Copy)]
struct Outage {
    role: Role,
    is_sender: bool,
    /// The stanza must arrive by then.
    due: Duration,
    /// The row's allowances cover stanzas that were sent until then.
    end: Duration,
}

pub(super) fn check(
    row: &Row,
    plan: &Plan,
    history: &History,
    stanzas: &[Journey],
    report: &mut Report,
) -> Result<()> {
    let incident = Incident::new(row, plan, history, stanzas)?;
    for stanza in stanzas {
        incident.check_stanza(stanza, report);
    }
    incident.check_components(report);
    incident.check_status(stanzas, report);
    if incident.has_quorum() {
        // A node that is cut off chooses among the instances that it reaches (contract B1).
        let is_on_failed_node = |it: &Journey| {
            incident.role(it.sent.from, it.sent.from) == Some(Role::Direct)
                && it.at + IN_FLIGHT > incident.start
                && it.at < incident.due()
        };
        health::check_shares(stanzas.iter().filter(|it| !is_on_failed_node(it)), report);
    }
    Ok(())
}

impl<'a> Incident<'a> {
    fn new(
        row: &'a Row,
        plan: &'a Plan,
        history: &'a History,
        stanzas: &[Journey],
    ) -> Result<Self> {
        let step = history.events.iter().find_map(|(at, event)| match event {
            Event::Step { hosts, leader } => Some((*at, hosts.clone(), *leader)),
            _ => None,
        });
        let (start, hosts, leader) = step.context("the fault was not injected")?;
        let mut incident = Self {
            row,
            plan,
            history,
            start,
            repair: start,
            was_leader: leader.is_some_and(|node| hosts.contains(&Host::Node(node))),
            hosts,
            nodes: BTreeMap::new(),
            moved: BTreeMap::new(),
            shares: BTreeMap::new(),
            last_sent: BTreeMap::new(),
            startup: Duration::ZERO,
        };
        let active = history.events.iter().find_map(|(_, event)| match event {
            Event::Started(_, host) => Some(*host),
            _ => None,
        });
        for (at, event) in &history.events {
            match *event {
                Event::Attached(party, node) => incident.attach(party, node, *at),
                Event::CopyAttached(copy, node) if Some(Host::Copy(copy)) == active => {
                    incident.attach(Party::Gateway, node, *at);
                }
                Event::Healed(..) => incident.repair = *at,
                Event::Connected(_) if *at > start => {
                    let gateway = plan.gateway;
                    incident.startup = gateway.start_time + gateway.load_time + gateway.join_time;
                }
                _ => {}
            }
        }
        for stanza in stanzas.iter().filter(|it| it.sent.to == Party::Pool) {
            if let Some((_, by)) = stanza.arrival {
                incident.shares.entry(stanza.sent.from).or_insert(by);
            }
        }
        for stanza in stanzas {
            let last = incident
                .last_sent
                .entry((stanza.sent.from, stanza.sent.connection))
                .or_default();
            *last = stanza.at.max(*last);
        }
        Ok(incident)
    }

    fn attach(&mut self, party: Party, node: usize, at: Duration) {
        if at <= self.start {
            self.nodes.insert(party, node);
        } else {
            self.moved.entry(party).or_insert(at);
        }
    }

    fn has_quorum(&self) -> bool {
        self.hosts.len() == 1
    }

    fn has_effect(&self, effect: Effect) -> bool {
        self.row.effects.contains(&effect)
    }

    /// When service is due back for everybody.
    fn due(&self) -> Duration {
        self.row.back_by(self.start, self.repair) + self.startup
    }

    /// How `party` depends on what has failed, when it exchanges a stanza with `other`.
    fn role(&self, party: Party, other: Party) -> Option<Role> {
        let [node, other] = [party, other].map(|it| self.nodes.get(&it).copied());
        match (self.hosts[0], party) {
            (Host::Server, Party::Server) => Some(Role::Uplink),
            (Host::Copy(_), Party::Gateway) => Some(Role::Gateway),
            (Host::Node(first), _) => {
                if let Action::Partition(Peers::OneNode, _) = self.plan.steps[0].action {
                    let pair = [first, (first + 1) % self.plan.setup.nodes].map(Some);
                    let is_between = node != other && pair.contains(&node) && pair.contains(&other);
                    return is_between.then_some(Role::Between);
                }
                (node == Some(first) || !self.has_quorum()).then_some(match party {
                    Party::Server => Role::Uplink,
                    Party::Bot(Bot::Direct(_)) => Role::Direct,
                    _ => Role::Connector,
                })
            }
            _ => None,
        }
    }

    /// The outages of a stanza's sender and receiver. There are none if the fault does not affect it.
    fn outages(&self, stanza: &Journey, to: Party) -> Vec<Outage> {
        let from = stanza.sent.from;
        let startup = self.startup * u32::from(stanza.sent.user.is_some());
        let outage = |(party, other, is_sender)| {
            let role = self.role(party, other)?;
            let mut entries = self.row.back.iter();
            let (_, back) = entries.find(|(it, _)| [role, Role::Everybody].contains(it))?;
            let back_by = back.by(self.start, self.repair, self.was_leader) + startup;
            let due = match *back {
                Back::Pause(millis) => back_by.min(stanza.at + Duration::from_millis(millis)),
                _ => back_by,
            };
            // Once a party has moved, nothing new may fail on its account. Only the old connection of
            // a direct component can still get stanzas.
            let moves = (role != Role::Direct || is_sender) && self.has_quorum();
            let moved = self
                .moved
                .get(&party)
                .filter(|_| moves && role != Role::Gateway);
            Some(Outage {
                role,
                is_sender,
                due,
                end: moved.map_or(back_by, |at| back_by.min(*at + startup)) + TRANSIT,
            })
        };
        let parties = [(from, to, true), (to, from, false)].into_iter();
        let is_settled = stanza.at + IN_FLIGHT < self.start;
        parties.filter(|_| !is_settled).filter_map(outage).collect()
    }

    /// Whether `stanza` is among `flows`.
    fn covers(&self, flows: &[Flows], stanza: &Journey, outages: &[Outage]) -> bool {
        let from = stanza.sent.from;
        let includes = |flows: &Flows, outage: &Outage| match flows {
            Flows::OnReturn => {
                let is_return = (self.repair..self.repair + RETURN).contains(&stanza.at);
                is_return && outage.role == Role::Direct && !outage.is_sender
            }
            _ if stanza.at > outage.end => false,
            Flows::All => true,
            Flows::InFlight => stanza.at <= self.start + TRANSIT,
            Flows::FromUsers => from == Party::Server && outage.is_sender,
            Flows::FromGateway => from == Party::Gateway && outage.is_sender,
            Flows::FromDirect => outage.role == Role::Direct && outage.is_sender,
            Flows::AtClose => {
                let is_last =
                    self.last_sent[&(from, stanza.sent.connection)] <= stanza.at + TRANSIT;
                is_last && outage.role == Role::Direct && outage.is_sender
            }
        };
        (outages.iter()).any(|outage| flows.iter().any(|flows| includes(flows, outage)))
    }

    fn check_stanza(&self, stanza: &Journey, report: &mut Report) {
        let sent = stanza.sent;
        let to = match sent.to {
            Party::Pool => self.shares.get(&sent.from).copied().unwrap_or(Party::Pool),
            to => to,
        };
        let outages = self.outages(stanza, to);
        // The instances of a domain share a queue, so one can delay the stanzas for another.
        let delays = match to {
            Party::Bot(Bot::Pooled(it)) => self.outages(stanza, Party::Bot(Bot::Pooled(1 - it))),
            _ => Vec::new(),
        };
        let due = (outages.iter().chain(&delays)).fold(stanza.at, |at, it| at.max(it.due));
        let may_bounce = self.covers(self.row.bounces, stanza, &outages);
        // These are lost where another stanza would bounce.
        let cannot_bounce = match (sent.kind, sent.from) {
            (Kind::Response, _) | (Kind::Groupchat, Party::Gateway) => true,
            (_, Party::Server) => {
                !self.plan.setup.has_module && outages.iter().any(|it| it.role == Role::Uplink)
            }
            _ => false,
        };
        let may_be_lost =
            self.covers(self.row.losses, stanza, &outages) || may_bounce && cannot_bounce;
        let mut fail = |what: &str| {
            let roles = Vec::from_iter(outages.iter().map(|it| (it.role, it.is_sender)));
            let kind = format!("{what}: {:?} with the outages {roles:?}", sent.kind);
            report.fail(kind, (stanza, &outages));
        };
        if stanza.is_lost() && !may_be_lost {
            fail("lost");
        }
        if let Some((at, _)) = stanza.arrival
            && stanza.bounces.is_empty()
            && !may_be_lost
            && at > due + TRANSIT
        {
            fail("late");
        }
        if let Some((first, ..)) = stanza.bounces.first() {
            let is_awaited = stanza.arrival.is_none() && !may_be_lost;
            if !may_bounce && !may_be_lost {
                fail("bounced");
            } else if is_awaited
                && *first > self.due().max(self.start + LEASE_END).max(stanza.at) + SECOND
            {
                fail("bounced late");
            }
            if stanza.bounces.iter().any(|it| !it.2.starts_with(ERROR)) {
                fail("bounced with the wrong error");
            }
            // Each side of a failed connection can bounce it once (contract D1).
            if stanza.bounces.len() > 2 {
                fail("bounced more than twice");
            }
        }
    }

    /// No stream, process or stay in a room ends, unless the row says so.
    fn check_components(&self, report: &mut Report) {
        let length = self.repair - self.start;
        let may_restart = (self.row.effects.iter())
            .any(|it| matches!(*it, Effect::Restart(after) if length >= SECOND * after as u32));
        let (mut restarts, mut logins) = (0, 0);
        for (at, event) in &self.history.events {
            let is_allowed = match *event {
                _ if *at < TRAFFIC_START => continue,
                Event::Ended(..) => {
                    restarts += 1;
                    may_restart && restarts == 1
                }
                Event::Connected(_) => {
                    logins += 1;
                    (restarts > 0 || self.has_effect(Effect::Login)) && logins == 1
                }
                Event::Believes(_, Belief::Removed) => self.has_effect(Effect::Rejoin),
                Event::Believes(_, Belief::Refused) => !self.row.bounces.is_empty(),
                Event::Disconnected(bot, _) => {
                    let role = self.role(Party::Bot(bot), Party::Bot(bot));
                    role == Some(Role::Direct) || !self.has_quorum()
                }
                _ => continue,
            };
            if !is_allowed || !(self.start..self.due() + TRANSIT).contains(at) {
                report.fail("an event that the row does not allow", (at, event));
            }
        }
    }

    /// `status` agrees with what users experience.
    fn check_status(&self, stanzas: &[Journey], report: &mut Report) {
        let replies = stanzas.iter().filter(|it| it.sent.from == Party::Gateway);
        let served = Vec::from_iter(replies.filter_map(|it| Some(it.arrival?.0)));
        let is_affected = [Party::Server, Party::Gateway].iter().any(|party| {
            let role = self.role(*party, *party);
            role.is_some() && !self.row.back.is_empty()
        });
        for (at, event) in &self.history.events {
            let Event::Status(row) = event else { continue };
            let around = at.saturating_sub(STATUS_OUTAGE)..*at + STATUS_RECOVERY;
            let is_out = *at > self.start && !served.iter().any(|it| around.contains(it));
            // A node with a fault cannot tell.
            let is_faulty = self.hosts.contains(&Host::Node(row.node));
            let end = match (is_faulty, is_affected) {
                (true, _) => self.due().max(self.repair) + STATUS_RECOVERY,
                (false, true) => self.due() + STATUS_RECOVERY,
                (false, false) => self.start,
            };
            let says_up = matches!(&*row.state, "ok" | "warning");
            if is_out && says_up {
                report.fail("status misses an outage", (at, row));
            } else if !says_up && !(self.start..end).contains(at) {
                report.fail("status shows an outage that users do not have", (at, row));
            }
        }
    }
}
