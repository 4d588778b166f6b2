//! One node's rooms in simulated time, and a gateway that behaves like biboumi 9.0.

use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::{Delivery, Domain, Tree};
use switchyard_registry::{NodeId, Policy, RegistrationId};
use tokio::time::Instant;

use crate::instances::{Failure, InstanceStreamId};
use crate::rooms::presence::{RoomReport, is_own_response};
use crate::rooms::replication::{decode, encode};
use crate::rooms::{
    CrashCount, DomainView, JoinLocation, OpenUplink, RoomInstance, RoomNotice, Rooms, UserRequest,
};
use crate::stanzas::stanzas_in;

pub(super) const MUC: &str = "http://jabber.org/protocol/muc";
pub(super) const ROOM: &str = "#a%irc@muc.test";
pub(super) const HOLD: Duration = Duration::from_secs(15);
pub(super) const STEP: Duration = Duration::from_millis(250);

/// What the IRC server does with the gateway's connections.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Network {
    Open,
    HoldsName,
    Unreachable,
    Throttles,
    InviteOnly,
    /// It takes 30 seconds to welcome.
    Slow,
}

pub(super) struct Takeover {
    pub(super) rooms: Rooms,
    pub(super) now: Instant,
    pub(super) stream: Option<u64>,
    pub(super) resumptions: u64,
    /// The instance is on this node.
    pub(super) is_local: bool,
    pub(super) is_active: bool,
    pub(super) runs_command: bool,
    /// The instance has no connector.
    pub(super) is_plain: bool,
    pub(super) policy: Policy,
    /// What the instance's node knows about each crash.
    pub(super) failure: Failure,
    pub(super) uplink: Option<OpenUplink>,
    pub(super) is_server_silent: bool,
    pub(super) is_impaired: bool,
    /// Each instance ends with its node.
    pub(super) loses_nodes: bool,
    /// The route to the users has no backlog.
    pub(super) is_clear: bool,
    /// What the instance has yet to handle, what users have got, and what has bounced.
    pub(super) inbox: Vec<String>,
    pub(super) to_users: Vec<String>,
    pub(super) bounced: Vec<String>,
    /// When the gateway's IRC connection opened.
    pub(super) connected: Option<Instant>,
    pub(super) connections: u32,
}

pub(super) const fn uplink(node: u64, row: u64, epoch: u32) -> OpenUplink {
    OpenUplink {
        connection: (NodeId(node), RegistrationId(row)),
        epoch,
    }
}

pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub(super) fn join(user: &str, password: &str) -> String {
    format!(
        "<presence from='{user}@a.test/r' to='{ROOM}/{user}'><x xmlns='{MUC}'>{password}</x></presence>"
    )
}

pub(super) fn present(user: &str, details: &str) -> String {
    format!(
        "<presence from='{ROOM}/{user}' to='{user}@a.test/r'><x xmlns='{MUC}#user'>{details}\
         <status code='110'/></x></presence>"
    )
}

pub(super) fn error(user: &str, resource: &str, condition: &str) -> String {
    format!(
        "<presence type='error' from='{ROOM}/{user}' to='{user}@a.test{resource}'>\
         <error type='cancel'><{condition}/></error></presence>"
    )
}

pub(super) fn message(body: &str) -> String {
    format!("<message type='groupchat' from='amy@a.test/r' to='{ROOM}'>{body}</message>")
}

impl Takeover {
    /// `users` are in the room when its instance is lost.
    pub(super) fn of(users: &[&str], password: &str) -> Self {
        let mut this = Self {
            rooms: Rooms::new(NodeId(0)),
            now: Instant::now(),
            stream: Some(1),
            resumptions: 0,
            is_local: true,
            is_active: true,
            runs_command: false,
            is_plain: false,
            policy: Policy::Standby,
            failure: Failure::Presumed,
            uplink: Some(uplink(0, 1, 1)),
            is_server_silent: false,
            is_impaired: false,
            loses_nodes: false,
            is_clear: true,
            inbox: Vec::new(),
            to_users: Vec::new(),
            bounced: Vec::new(),
            connected: None,
            connections: 0,
        };
        for user in users {
            this.user_sends(&join(user, password));
            this.room_sends(&present(user, ""));
        }
        this.stream = None;
        this.wait(1);
        (this.inbox, this.to_users) = Default::default();
        this
    }

    pub(super) fn started(mut self) -> Self {
        self.stream = Some(2);
        self.step();
        self
    }

    /// The instance ends, and another starts on a node that has only the replicated record.
    pub(super) fn move_to_another_node(&mut self) {
        self.copy_to_another_node();
        self.replace();
    }

    pub(super) fn copy_to_another_node(&mut self) {
        let mut other = Rooms::new(NodeId(self.rooms.own.0 + 1));
        for (_, change) in self.rooms.since(0) {
            other.merge(decode(encode(change)).unwrap(), self.now);
        }
        self.rooms = other;
    }

    pub(super) fn replace(&mut self) {
        self.stream = self.stream.map(|id| id + 1);
        self.inbox.clear();
        self.step();
    }

    pub(super) fn location(&self) -> JoinLocation {
        let id = self.stream.unwrap();
        JoinLocation {
            moves: 0,
            stream: match self.is_plain {
                true => InstanceStreamId(self.resumptions, id),
                false => InstanceStreamId(id, 0),
            },
            connection: (NodeId(self.resumptions), RegistrationId(id)),
            revision: id,
            hold: HOLD,
            crashes: CrashCount::default(),
        }
    }

    pub(super) fn user_sends(&mut self, xml: &str) {
        let request = UserRequest::parse(xml.as_bytes(), &stanzas_in(xml.as_bytes())[0]).unwrap();
        let location = self.location();
        if matches!(request.1, UserRequest::Leave) {
            self.rooms.leave(&request.0, self.now);
        }
        self.rooms.resume_wait((&request.0, &request.1), &location);
        if let Some(join) = self
            .rooms
            .gate_for(&request.0, &request.1, location.stream)
            .cloned()
        {
            let delivery = Delivery::reply(Bytes::from(xml.to_owned()), 1);
            self.rooms.hold(&join, &request.0, delivery, self.now);
        } else {
            self.inbox.push(xml.to_owned());
        }
        self.rooms.delivered(location, request, (self.now, 0));
    }

    pub(super) fn room_sends(&mut self, xml: &str) {
        let (bytes, stream, now) = (xml.as_bytes(), self.location().stream, self.now);
        let (stanza, rooms) = (&stanzas_in(bytes)[0], &mut self.rooms);
        if let Some(report) = RoomReport::parse(bytes, stanza) {
            rooms.report(stream, report, now);
        }
        if !is_own_response(bytes, stanza)
            && rooms.observe(stream, (bytes, stanza), now)
            && RoomNotice::parse(bytes, stanza).is_none_or(|it| rooms.notice(stream, it, now))
        {
            self.to_users.push(xml.to_owned());
        }
    }

    pub(super) fn step(&mut self) {
        self.now += STEP;
        let member = self.stream.map(|_| RoomInstance {
            stream: self.location().stream,
            connection: self.location().connection,
            is_connected: true,
            is_active: self.is_active,
            is_local: self.is_local,
            runs_command: self.runs_command,
            rejoin: Some(HOLD),
        });
        let view = DomainView {
            members: Vec::from_iter(member),
            policy: self.policy,
            serving: &|_| Some(0),
            revision: self.stream.unwrap_or(1),
            is_settled: true,
            is_impaired: self.is_impaired,
            uplinks: vec![self.uplink],
            is_server_silent: self.is_server_silent,
            has_node_survived: &|_| !self.loses_nodes,
            node_rank: 0,
        };
        let rooms = &mut self.rooms;
        rooms.reconcile(&Domain::prepare("muc.test").unwrap(), &view, self.now);
        rooms.resend_removals(self.now);
        rooms.tell_departures(&mut |_| self.is_clear, self.now);
        rooms.check_sessions(&mut |_| self.is_clear, self.now);
        rooms.trim(self.now);
        let (inbox, gates) = (&mut self.inbox, &mut rooms.gates);
        self.bounced
            .extend(gates.take_rejected().iter().map(|it| text(&it.0.bytes)));
        inbox.extend(
            gates
                .take_released()
                .iter()
                .map(|it| text(&it.delivery.bytes)),
        );
        for stanza in rooms.take_for_instances() {
            inbox.push(text(&stanza.bytes));
            if let Some(id) = stanza.leave {
                rooms.leave_acknowledged(id, self.now);
            }
        }
        self.to_users
            .extend(rooms.take_output().to_users.iter().map(|it| text(it)));
    }

    pub(super) fn wait(&mut self, seconds: u32) {
        (0..4 * seconds).for_each(|_| self.step());
    }

    pub(super) fn report(&mut self, body: &str) {
        self.room_sends(&format!(
            "<message type='chat' from='irc@muc.test' to='amy@a.test/r'><body>{body}</body></message>"
        ));
    }

    /// Runs the gateway for Amy, and leaves her messages in the inbox.
    pub(super) fn run(&mut self, network: Network, seconds: u32) {
        for _ in 0..4 * seconds {
            let age = self.connected.map(|at| (self.now - at).as_millis());
            match (network, age) {
                (Network::Slow, Some(30_000)) => self.room_sends(&present("amy", "")),
                (Network::HoldsName | Network::Open, Some(21_000)) => {
                    self.connected = None;
                    self.report("Connection closed");
                }
                _ => {}
            }
            let is_request = |it: &mut String| !it.starts_with("<message");
            for stanza in Vec::from_iter(self.inbox.extract_if(.., is_request)) {
                self.handle(network, &stanza);
            }
            self.step();
        }
    }

    fn handle(&mut self, network: Network, stanza: &str) {
        if stanza.starts_with("<iq") {
            let condition = self
                .connected
                .map_or("remote-server-not-found", |_| "not-acceptable");
            let tree = Tree::read(stanza.as_bytes()).unwrap();
            let id = tree.attribute("id").unwrap();
            return self.room_sends(&format!(
                "<iq type='error' id='{id}' from='{ROOM}/amy' to='amy@a.test/r'><error><{condition}/></error></iq>"
            ));
        }
        let is_new = self.connected.is_none();
        if is_new {
            self.connections += 1;
            self.report("Connecting");
            let is_open = !matches!(network, Network::Unreachable | Network::Throttles);
            self.connected = is_open.then_some(self.now);
        }
        match network {
            Network::Open if is_new => self.room_sends(&present("amy", "")),
            Network::HoldsName if is_new => self.room_sends(&error("amy", "/r", "conflict")),
            Network::Unreachable => self.room_sends(&error("amy", "", "item-not-found")),
            Network::InviteOnly => self.report("Cannot join channel"),
            _ => {}
        }
    }

    /// What `user` was told about the room.
    pub(super) fn presence(&self, user: &str) -> Vec<&'static str> {
        let kinds = [
            ("'333'", "removed"),
            ("'error'", "error"),
            ("'unavailable'", "departure"),
            ("", "present"),
        ];
        let to = format!("to='{user}@a.test");
        let is_meant = |it: &&String| it.starts_with("<presence") && it.contains(&to);
        let kind = |xml: &String| kinds.into_iter().find(|it| xml.contains(it.0)).unwrap().1;
        self.to_users.iter().filter(is_meant).map(kind).collect()
    }
}
