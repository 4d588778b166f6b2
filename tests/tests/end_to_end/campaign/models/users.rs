//! The server's process, with its users and their clients. Each user has one room, and one contact at the gateway.

use std::iter;
use std::net::SocketAddr;
use std::time::Duration;

use fastrand::Rng;
use switchyard_listener::system::TcpListener;
use switchyard_tests::{Element, simulation};
use tokio::time::sleep;

use super::stream::{MUC, POISON};
use crate::campaign::config::{DOMAIN, Port, SECRET};
use crate::campaign::plan::{Behaviour, Plan, TRAFFIC_START, Traffic, millis};
use crate::campaign::record::{Belief, Event, Host, Kind, Outcome, Party, Record, Sent, Session};
use crate::uplink_acks::server::{self, Settings, Stanza};

const BURST: usize = 50;
/// The users can act at this interval. The module asks for an acknowledgement at every fifth.
const INTERVAL: Duration = Duration::from_millis(50);
/// A client repeats a join that has had no response for this long.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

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

struct Users {
    users: Vec<User>,
    traffic: Traffic,
    /// Users join and leave until then, so that their rooms are settled when the run ends.
    last_visit: Duration,
    nodes: usize,
    /// Changes whenever the server's connections do.
    connection: u64,
    rng: Rng,
    record: Record,
}

/// `login` counts the server's earlier starts.
pub(crate) async fn run(plan: Plan, login: usize, record: Record) -> u8 {
    let listener = TcpListener::bind(Port::Server.of(0)).await;
    let settings = Settings {
        domain: DOMAIN,
        secret: SECRET,
        conflict: plan.setup.conflict,
        has_module: plan.setup.has_module,
    };
    let users = Users::new(&plan, login, record);
    let server = server::start(listener.expect("the port is free"), settings, users);
    let mut ticks = 0;
    loop {
        sleep(INTERVAL).await;
        let mut server = server.lock();
        ticks += 1;
        if ticks % 5 == 0 {
            server.request_ack();
        }
        if simulation::elapsed() < plan.traffic_end() {
            for stanza in server.users.act() {
                server.send(stanza);
            }
        }
    }
}

impl Users {
    fn new(plan: &Plan, login: usize, record: Record) -> Self {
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
                Role::Talker | Role::Crowd => start + millis(&mut rng, 0..2000),
                Role::Visitor => start + millis(&mut rng, 0..20_000),
                Role::PoisonMessage | Role::PoisonJoin => traffic.poison.unwrap_or_default(),
            };
            User {
                session: Session { user, login },
                role,
                record: record.clone(),
                belief: Belief::Offline,
                joined_at: Duration::ZERO,
                leaves_at: acts_at + millis(&mut rng, 3000..30_000),
                acts_at,
                sent: 0,
            }
        });
        Self {
            users: users.collect(),
            traffic,
            last_visit: plan.healthy,
            nodes: plan.setup.nodes,
            connection: 0,
            rng,
            record,
        }
    }

    /// Returns what the users send now.
    fn act(&mut self) -> Vec<Stanza> {
        let (now, mut output) = (simulation::elapsed(), Vec::new());
        if self.traffic.burst.take_if(|time| *time <= now).is_some() {
            output.extend((0..BURST).map(|_| self.users[0].write(Kind::Chat, self.connection)));
        }
        for user in self.users.iter_mut().filter(|user| user.acts_at <= now) {
            user.acts_at = now + millis(&mut self.rng, 300..1200);
            if user.role == Role::Talker || now < self.last_visit {
                output.extend(user.act(now, self.connection));
            }
        }
        output
    }

    fn user(&mut self, jid: &str) -> Option<&mut User> {
        let session = Session::parse(jid)?;
        self.users.iter_mut().find(|user| user.session == session)
    }
}

impl server::Users for Users {
    fn receive(&mut self, stanza: &Element) -> bool {
        self.record.receive(stanza, Party::Server, 0);
        let Some(user) = self.user(stanza.attribute("to")) else {
            return false;
        };
        if stanza.name == "presence" && stanza.attribute("from") == user.occupant() {
            match (stanza.attribute("type"), user.belief) {
                ("", Belief::Joining) => user.believe(Belief::Inside),
                ("error" | "unavailable", Belief::Joining) => user.believe(Belief::Refused),
                ("unavailable", Belief::Inside) => user.believe(Belief::Removed),
                _ => {}
            }
        }
        true
    }

    fn bounce(&mut self, stanza: &Stanza) {
        let outcome = Outcome::Bounced {
            by: Party::Server,
            error: "wait remote-server-timeout: from the server itself".to_owned(),
        };
        self.record.settle(&stanza.id, outcome);
        if let Some(user) = self.user(&stanza.from) {
            match (stanza.name, user.belief) {
                ("presence", Belief::Joining) => user.believe(Belief::Refused),
                ("presence", Belief::Left) => user.record.add(Event::LeaveBounced(user.session)),
                _ => {}
            }
        }
    }

    fn connections_changed(&mut self, peer: Option<SocketAddr>) {
        self.connection += 1;
        // The socket has no machine if the node has given it up already.
        let machine = peer.and_then(|peer| simulation::network().machine_at(peer));
        let is_peer = |node: &usize| Some(Host::Node(*node).machine().id()) == machine;
        if let Some(node) = (0..self.nodes).find(is_peer) {
            self.record.add(Event::Attached(Party::Server, node));
        }
    }
}

impl User {
    fn act(&mut self, now: Duration, connection: u64) -> Option<Stanza> {
        let needs_join = match self.belief {
            Belief::Inside => false,
            Belief::Joining => now >= self.joined_at + JOIN_TIMEOUT,
            _ => true,
        };
        let is_inside = self.belief == Belief::Inside;
        let last_stanza = match self.role {
            Role::PoisonMessage => self.write(Kind::Chat, connection),
            Role::PoisonJoin => self.join(now),
            Role::Visitor if is_inside && now >= self.leaves_at => {
                self.believe(Belief::Left);
                self.presence("unavailable", "<status>bye</status>".to_owned())
            }
            _ if needs_join => return Some(self.join(now)),
            Role::Talker if is_inside && self.sent % 2 == 1 => {
                return Some(self.write(Kind::Groupchat, connection));
            }
            Role::Talker => return Some(self.write(Kind::Chat, connection)),
            Role::Visitor | Role::Crowd => return None,
        };
        self.acts_at = Duration::MAX;
        Some(last_stanza)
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

    fn presence(&self, kind: &'static str, content: String) -> Stanza {
        Stanza {
            name: "presence",
            from: self.session.jid(),
            to: self.occupant(),
            id: String::new(),
            kind,
            content,
        }
    }

    fn join(&mut self, now: Duration) -> Stanza {
        self.joined_at = now;
        self.believe(Belief::Joining);
        let status = "x".repeat(if self.role == Role::Crowd { 7000 } else { 1 });
        self.presence("", format!("<status>{status}</status><x xmlns='{MUC}'/>"))
    }

    fn write(&mut self, kind: Kind, connection: u64) -> Stanza {
        self.sent += 1;
        let id = self.record.send(Sent {
            from: Party::Server,
            to: Party::Gateway,
            kind,
            user: Some(self.session),
            connection,
        });
        let (kind, to) = match self.role {
            _ if kind == Kind::Groupchat => ("groupchat", self.room()),
            Role::PoisonMessage => ("chat", format!("{POISON}@{DOMAIN}")),
            _ => ("chat", format!("contact@{DOMAIN}")),
        };
        Stanza {
            name: "message",
            from: self.session.jid(),
            to,
            id,
            kind,
            content: "<body>hi</body>".to_owned(),
        }
    }
}

impl Drop for User {
    fn drop(&mut self) {
        self.believe(Belief::Offline);
    }
}
