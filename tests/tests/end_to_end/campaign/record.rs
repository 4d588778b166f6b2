//! The history of a run, as the users, the components and the operator saw it.

use std::fmt;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use switchyard_tests::Element;
use switchyard_tests::client::reason;
use switchyard_tests::simulation::{self, Machine};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Host {
    Node(usize),
    /// The machine of one copy of the gateway.
    Copy(usize),
    Server,
    /// The bots and their connectors.
    Bots,
}

impl Host {
    pub(super) fn name(self) -> String {
        match self {
            Self::Node(node) => format!("node{node}"),
            Self::Copy(copy) => format!("copy{copy}"),
            Self::Server => "server".to_owned(),
            Self::Bots => "bots".to_owned(),
        }
    }

    pub(super) fn machine(self) -> Machine {
        Machine::named(&self.name())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Killed,
    Stopped,
    Drained,
    PoweredOff,
    /// Its program has got SIGSTOP.
    Frozen,
    /// The whole machine stands still.
    Suspended,
    /// Its packets to that host are lost.
    CutFrom(Host),
    StalledDisk,
    FullDisk,
}

/// A component that exchanges stanzas with the other bots. Its number is that of its first node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Bot {
    Direct(usize),
    /// Behind a connector.
    Relayed(usize),
    /// One of the two instances of a domain under `sender`, also behind a connector.
    Pooled(usize),
}

/// A sender or receiver of stanzas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Party {
    Server,
    /// Whichever copy is active.
    Gateway,
    Bot(Bot),
    /// Whichever [`Bot::Pooled`] has the sender's share.
    Pool,
}

/// A user's login, which lasts as long as the server's process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Session {
    pub(super) user: usize,
    pub(super) login: usize,
}

impl Session {
    pub(super) fn parse(jid: &str) -> Option<Self> {
        let (user, login) = jid.strip_prefix("user")?.split_once("@chat.example/")?;
        Some(Self {
            user: user.parse().ok()?,
            login: login.parse().ok()?,
        })
    }

    pub(super) fn jid(self) -> String {
        format!("user{}@chat.example/{}", self.user, self.login)
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "user{}/{}", self.user, self.login)
    }
}

/// One process of the gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RunId(pub(super) u32);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Chat,
    Groupchat,
    Request,
    /// The result for an iq request.
    Response,
}

/// A numbered stanza, as its sender wrote it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sent {
    pub(super) from: Party,
    pub(super) to: Party,
    pub(super) kind: Kind,
    /// The user who sends or receives it.
    pub(super) user: Option<Session>,
    /// Tells the sender's connections apart.
    pub(super) connection: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    /// `instance` tells the processes of the gateway apart.
    Arrived { by: Party, instance: u32 },
    /// The error's type, condition and text.
    Bounced { by: Party, error: String },
    /// The gateway ignored it after its arrival, because its sender was not in the room.
    Discarded,
}

/// What a client shows for its room.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Belief {
    Joining,
    Inside,
    Left,
    /// Its join has failed.
    Refused,
    /// It was told that it has left.
    Removed,
    Offline,
}

/// The activity of the nodes while nobody sends anything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Idle {
    /// Between the busiest pair of nodes.
    pub(super) bytes_per_second: u64,
    pub(super) registry_writes: u64,
    /// The node and gauge of each queue that is not empty.
    pub(super) queues: Vec<(usize, &'static str)>,
}

/// A row that `switchyard status` has printed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Status {
    pub(super) node: usize,
    pub(super) domain: String,
    /// Empty if the row is missing.
    pub(super) state: String,
    pub(super) problems: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Event {
    /// A step of the plan begins, against these hosts.
    Step {
        hosts: Vec<Host>,
        leader: Option<usize>,
    },
    Fault(Host, Fault),
    Healed(Host, Fault),
    /// A node or connector exited although nobody had told it to, or a node exited with an error.
    Exited(Host),
    /// The uplink, a bot or a bot's connector has logged in to this node.
    Attached(Party, usize),
    /// The connector of this copy has logged in to this node.
    CopyAttached(usize, usize),
    /// A bot's stream has ended.
    Disconnected(Bot, String),
    Believes(Session, Belief),
    Started(RunId, Host),
    Connected(RunId),
    Ended(RunId, String),
    Admitted(Session, RunId),
    Dismissed(Session, RunId),
    /// A gateway has read the leave that the user has sent.
    LeaveArrived(Session),
    /// The server had no connection for it, so no node has seen it.
    LeaveBounced(Session),
    /// Another team's component received a stanza for the gateway.
    Intercepted(String),
    /// The gateway's row, while the traffic runs.
    Status(Status),
    /// Any row, when everything must have healed.
    FinalStatus(Status),
    Idle(Idle),
}

/// Each list is in order of time.
#[derive(Default)]
pub(super) struct History {
    pub(super) events: Vec<(Duration, Event)>,
    /// A stanza's index is its number.
    pub(super) stanzas: Vec<(Duration, Sent)>,
    pub(super) outcomes: Vec<(Duration, usize, Outcome)>,
}

#[derive(Clone, Default)]
pub(super) struct Record(Arc<Mutex<History>>);

/// The number in an id that [`Record::send`] has returned. A request's id may have got a prefix.
pub(super) fn number_in(id: &str) -> Option<usize> {
    id.rsplit_once("stanza")?.1.parse().ok()
}

impl Record {
    pub(super) fn add(&self, event: Event) {
        simulation::note(format_args!("{event:?}"));
        self.0.lock().events.push((simulation::elapsed(), event));
    }

    /// Returns the stanza's id.
    pub(super) fn send(&self, sent: Sent) -> String {
        let stanzas = &mut self.0.lock().stanzas;
        stanzas.push((simulation::elapsed(), sent));
        format!("stanza{}", stanzas.len() - 1)
    }

    /// Records the outcome of the stanza with this id, if it is a numbered one.
    pub(super) fn settle(&self, id: &str, outcome: Outcome) {
        let entry = number_in(id).map(|number| (simulation::elapsed(), number, outcome));
        self.0.lock().outcomes.extend(entry);
    }

    /// Records the arrival of a stanza, or the bounce that it is.
    pub(super) fn receive(&self, stanza: &Element, by: Party, instance: u32) {
        let outcome = match stanza.stanza_error() {
            Some((_, kind)) => Outcome::Bounced {
                by,
                error: format!("{kind} {}", reason(stanza)),
            },
            None => Outcome::Arrived { by, instance },
        };
        // A result has the id of its request, so its child has its own.
        let numbered = match stanza.attribute("type") {
            "result" => stanza.children.first(),
            _ => Some(stanza),
        };
        self.settle(numbered.map_or("", |it| it.attribute("id")), outcome);
    }

    pub(super) fn latest<T>(&self, select: impl Fn(&Event) -> Option<T>) -> Option<T> {
        let history = self.0.lock();
        history.events.iter().rev().find_map(|(_, it)| select(it))
    }

    pub(super) fn take(&self) -> History {
        mem::take(&mut self.0.lock())
    }
}
