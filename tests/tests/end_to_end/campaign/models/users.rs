//! The server's users and their clients. Each user has one room, and one contact at the gateway.

use std::iter;
use std::time::Duration;

use fastrand::Rng;
use switchyard_tests::{Element, simulation};

use super::stream::{MUC, POISON, reason};
use crate::campaign::config::DOMAIN;
use crate::campaign::plan::{Behaviour, JOIN_TIMEOUT, Plan, TRAFFIC_START, Traffic, millis};
use crate::campaign::record::{Belief, Event, Message, Place, Record, Session, Uplink};

const BURST: usize = 50;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// Stays in the room, and writes to it and to the contact in turn.
    Talker,
    /// Joins at some time, and leaves for good at another.
    Visitor,
    /// Stays in the room with a long status text.
    Crowd,
    /// Sends one message that crashes the gateway.
    PoisonMessage,
    /// Sends one join that does.
    PoisonJoin,
}

struct User {
    session: Session,
    role: Role,
    record: Record,
    belief: Belief,
    joined_at: Duration,
    leaves_at: Duration,
    acts_at: Duration,
    sent: usize,
}

pub(super) struct Users {
    users: Vec<User>,
    traffic: Traffic,
    rng: Rng,
    record: Record,
}

impl Users {
    pub(super) fn new(plan: &Plan, login: usize, record: Record) -> Self {
        let (mut traffic, now) = (plan.traffic, simulation::elapsed());
        traffic.burst.take_if(|time| *time < now);
        traffic.poison.take_if(|time| *time < now);
        let mut rng = Rng::with_seed(traffic.seed);
        let poisoner = traffic.poison.map(|_| match plan.gateway.behaviour {
            Behaviour::CrashesOnMessage => Role::PoisonMessage,
            _ => Role::PoisonJoin,
        });
        let roles = iter::repeat_n(Role::Talker, 3)
            .chain([Role::Visitor; 6])
            .chain(iter::repeat_n(Role::Crowd, traffic.crowd))
            .chain(poisoner);
        let start = now.max(TRAFFIC_START);
        let users = roles.enumerate().map(|(user, role)| {
            let acts_at = match role {
                Role::Talker | Role::Crowd => start + millis(&mut rng, 0..3000),
                Role::Visitor => start + millis(&mut rng, 0..30_000),
                Role::PoisonMessage | Role::PoisonJoin => traffic.poison.unwrap_or_default(),
            };
            User {
                session: Session { user, login },
                role,
                record: record.clone(),
                belief: Belief::Offline,
                joined_at: Duration::ZERO,
                leaves_at: acts_at + millis(&mut rng, 3000..50_000),
                acts_at,
                sent: 0,
            }
        });
        Self {
            users: users.collect(),
            traffic,
            rng,
            record,
        }
    }

    /// Returns what the users send now. Without an uplink, the server bounces it.
    pub(super) fn act(&mut self, uplink: Option<Uplink>) -> String {
        let (now, mut output) = (simulation::elapsed(), String::new());
        if now >= self.traffic.end {
            return output;
        }
        if self.traffic.burst.take_if(|time| *time <= now).is_some() {
            output.extend((0..BURST).map(|_| self.users[0].write(false, uplink)));
        }
        for user in self.users.iter_mut().filter(|user| user.acts_at <= now) {
            user.acts_at = now + millis(&mut self.rng, 500..2500);
            output += &user.act(now, uplink);
        }
        output
    }

    /// Returns false if the recipient is not online.
    pub(super) fn receive(&mut self, stanza: &Element, uplink: Uplink) -> bool {
        let Some(session) = Session::parse(stanza.attribute("to")) else {
            return false;
        };
        if let Some(message) = Message::parse(session, stanza.attribute("id")) {
            self.record.add(match stanza.attribute("type") {
                "error" => Event::Bounced(message, reason(stanza)),
                _ => Event::Arrived(message, Place::Server(Some(uplink))),
            });
        }
        let Some(user) = self.users.iter_mut().find(|user| user.session == session) else {
            return false;
        };
        if stanza.name == "presence" && stanza.attribute("from") == user.occupant() {
            match (stanza.attribute("type"), user.belief) {
                ("", Belief::Joining) => user.believe(Belief::Inside),
                ("error", Belief::Joining) | ("unavailable", Belief::Joining | Belief::Inside) => {
                    user.believe(Belief::Removed)
                }
                _ => {}
            }
        }
        true
    }
}

impl User {
    fn act(&mut self, now: Duration, uplink: Option<Uplink>) -> String {
        let needs_join = match self.belief {
            Belief::Inside => false,
            Belief::Joining => now >= self.joined_at + JOIN_TIMEOUT,
            _ => true,
        };
        let is_inside = self.belief == Belief::Inside;
        let last_output = match self.role {
            Role::PoisonMessage => self.write(false, uplink),
            Role::PoisonJoin => self.join(now, uplink),
            Role::Visitor if is_inside && now >= self.leaves_at => {
                self.believe(Belief::Left(uplink));
                self.presence(" type='unavailable'", "")
            }
            _ if needs_join => return self.join(now, uplink),
            Role::Talker => return self.write(is_inside && self.sent % 2 == 1, uplink),
            Role::Visitor | Role::Crowd => return String::new(),
        };
        self.acts_at = Duration::MAX;
        last_output
    }

    fn believe(&mut self, belief: Belief) {
        self.belief = belief;
        self.record.add(Event::Believes(self.session, belief));
    }

    fn room(&self) -> String {
        match self.role {
            Role::PoisonJoin => format!("{POISON}@{DOMAIN}"),
            Role::Crowd => format!("#crowd{}@{DOMAIN}", self.session.user / 4),
            _ => format!("#room{}@{DOMAIN}", self.session.user % 2),
        }
    }

    fn occupant(&self) -> String {
        format!(
            "{}/nick{}-{}",
            self.room(),
            self.session.user,
            self.session.login
        )
    }

    fn presence(&self, attributes: &str, content: &str) -> String {
        let (from, to) = (self.session.jid(), self.occupant());
        format!("<presence from='{from}' to='{to}'{attributes}>{content}</presence>")
    }

    fn join(&mut self, now: Duration, uplink: Option<Uplink>) -> String {
        self.joined_at = now;
        self.believe(Belief::Joining);
        if uplink.is_none() {
            self.believe(Belief::Removed);
        }
        let status = "x".repeat(if self.role == Role::Crowd { 7000 } else { 1 });
        self.presence("", &format!("<status>{status}</status><x xmlns='{MUC}'/>"))
    }

    fn write(&mut self, is_in_room: bool, uplink: Option<Uplink>) -> String {
        self.sent += 1;
        let message = Message {
            session: self.session,
            is_in_room,
            is_reply: false,
            number: self.sent,
        };
        self.record.add(Event::Sent(message, Place::Server(uplink)));
        if uplink.is_none() {
            self.record
                .add(Event::Bounced(message, "Component unavailable".to_owned()));
        }
        let (kind, to) = match self.role {
            _ if is_in_room => ("groupchat", self.room()),
            Role::PoisonMessage => ("chat", format!("{POISON}@{DOMAIN}")),
            _ => ("chat", format!("contact@{DOMAIN}")),
        };
        let (from, id) = (self.session.jid(), message.id());
        format!(
            "<message from='{from}' to='{to}' id='{id}' type='{kind}'><body>hi</body></message>"
        )
    }
}

impl Drop for User {
    fn drop(&mut self) {
        self.believe(Belief::Offline);
    }
}
