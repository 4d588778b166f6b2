//! The history of a run, as the users, the gateway and the operator saw it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use switchyard_tests::simulation::{self, Machine};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Host {
    Node(usize),
    /// The machine of one copy of the gateway.
    Copy(usize),
    Server,
}

impl Host {
    pub(super) fn name(self) -> String {
        match self {
            Self::Node(node) => format!("node{node}"),
            Self::Copy(copy) => format!("copy{copy}"),
            Self::Server => "server".to_owned(),
        }
    }

    pub(super) fn machine(self) -> Machine {
        Machine::named(&self.name())
    }

    pub(super) fn is_node(self) -> bool {
        matches!(self, Self::Node(_))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Killed,
    Stopped,
    PoweredOff,
    Frozen,
    /// Its packets to that host are lost.
    CutFrom(Host),
    StalledDisk,
    FullDisk,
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

/// A user's message, or the gateway's reply to it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Message {
    pub(super) session: Session,
    pub(super) is_in_room: bool,
    pub(super) is_reply: bool,
    pub(super) number: usize,
}

impl Message {
    pub(super) fn id(self) -> String {
        let place = if self.is_in_room { "room" } else { "chat" };
        let kind = if self.is_reply { "reply" } else { "message" };
        format!("{place}-{kind}-{}", self.number)
    }

    pub(super) fn parse(session: Session, id: &str) -> Option<Self> {
        let message = Self {
            session,
            is_in_room: id.starts_with("room"),
            is_reply: id.contains("reply"),
            number: id.rsplit('-').next()?.parse().ok()?,
        };
        (message.id() == id).then_some(message)
    }
}

impl fmt::Debug for Message {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} of {:?}", self.id(), self.session)
    }
}

/// One process of the gateway. It has at most one stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RunId(pub(super) u32);

/// A component connection at the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Uplink {
    pub(super) node: usize,
    pub(super) port: u16,
}

/// Where a message was written or read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    Server(Option<Uplink>),
    Gateway(RunId),
}

/// What a client shows for its room.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Belief {
    Joining,
    Inside,
    /// The user has left, by a presence on this connection.
    Left(Option<Uplink>),
    /// The user was refused or removed.
    Removed,
    Offline,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Exit {
    /// By SIGKILL or a power loss.
    Killed,
    Terminated,
    /// It crashed on its input.
    Poisoned,
    /// Its stream ended or never opened, for this reason.
    Disconnected(String),
}

/// The activity of the running nodes while users send nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Idle {
    /// Between the busiest pair of nodes.
    pub(super) bytes_per_second: u64,
    pub(super) registry_writes: u64,
    /// The node and gauge of each queue that is not empty.
    pub(super) queues: Vec<(usize, &'static str)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Event {
    Fault(Host, Fault),
    Healed(Host, Fault),
    Reloaded,
    /// A node or connector exited although nobody had told it to, or a node exited with an error.
    Exited(Host),
    /// The process of a host that was told to stop has ended.
    HasStopped(Host),
    UplinkOpened(Uplink),
    UplinkClosed(Uplink),
    Sent(Message, Place),
    Arrived(Message, Place),
    Bounced(Message, String),
    Believes(Session, Belief),
    Started {
        run: RunId,
        copy: usize,
    },
    /// `node` is `None` behind a connector.
    Connected {
        run: RunId,
        node: Option<usize>,
    },
    /// The copy's connector has logged in to this node since the last tick.
    Attached {
        copy: usize,
        node: usize,
    },
    Ended(RunId, Exit),
    /// The gateway has accepted the join on which it is about to crash.
    Crashing(RunId),
    /// The gateway begins a batch that takes this long.
    Busy(RunId, Duration),
    Admitted(Session, RunId),
    Dismissed(Session, RunId),
    /// The gateway ignored a room message, because its sender was not in the room.
    Discarded(Message, RunId),
    /// Another team's component received a stanza for the gateway.
    Intercepted(String),
    /// `state` is empty if the command printed no row for the gateway.
    Status {
        node: usize,
        state: String,
        problem: String,
    },
    Idle(Idle),
}

impl Event {
    /// The user whom it concerns, if it concerns only one.
    pub(super) fn session(&self) -> Option<Session> {
        match self {
            Self::Sent(message, _)
            | Self::Arrived(message, _)
            | Self::Bounced(message, _)
            | Self::Discarded(message, _) => Some(message.session),
            Self::Believes(session, _)
            | Self::Admitted(session, _)
            | Self::Dismissed(session, _) => Some(*session),
            _ => None,
        }
    }
}

pub(super) type Entry = (Duration, Event);

#[derive(Clone, Default)]
pub(super) struct Record(Arc<Mutex<Vec<Entry>>>);

impl Record {
    pub(super) fn add(&self, event: Event) {
        simulation::note(format_args!("{event:?}"));
        self.0.lock().push((simulation::elapsed(), event));
    }

    pub(super) fn latest<T>(&self, select: impl Fn(&Event) -> Option<T>) -> Option<T> {
        self.0
            .lock()
            .iter()
            .rev()
            .find_map(|(_, event)| select(event))
    }

    /// When the gateways will have handled all that they have read.
    pub(super) fn busy_until(&self) -> Duration {
        let end = |(at, event): &Entry| match event {
            Event::Busy(_, time) => Some(*at + *time),
            _ => None,
        };
        self.0
            .lock()
            .iter()
            .filter_map(end)
            .max()
            .unwrap_or_default()
    }

    /// When a gateway last ended, or admitted or dismissed a user.
    pub(super) fn last_move(&self) -> Duration {
        let is_move = |(_, event): &&Entry| {
            matches!(
                event,
                Event::Ended(..) | Event::Admitted(..) | Event::Dismissed(..)
            )
        };
        let entries = self.0.lock();
        entries
            .iter()
            .rfind(is_move)
            .map_or(Duration::ZERO, |(at, _)| *at)
    }

    pub(super) fn entries(&self) -> Vec<Entry> {
        self.0.lock().clone()
    }
}
