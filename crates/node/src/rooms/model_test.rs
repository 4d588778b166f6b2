//! Three nodes with simulated room services. Changes reach other nodes late and in any order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use memchr::memmem;
use switchyard_listener::{Delivery, Domain, Tree};
use switchyard_registry::{NodeId, Policy, RegistrationId};
use tokio::time::Instant;

use super::{
    CrashCount, DomainView, JoinChange, JoinLocation, Occupant, ReleasedDelivery, RoomInstance,
    RoomNotice, Rooms, UserRequest,
};
use crate::instances::InstanceStreamId;
use crate::stanzas::stanzas_in;

const NODES: usize = 3;
const HOLD: Duration = Duration::from_secs(5);
const MUC: &str = "http://jabber.org/protocol/muc";

/// A user and a room.
type Pair = (String, String);

struct Copy {
    id: u64,
    node: usize,
    occupants: BTreeMap<Pair, String>,
    joins: Vec<Pair>,
    /// Until then, the other network holds the nicknames of a lost copy.
    names_held_until: Instant,
}

struct World {
    rng: Rng,
    policy: Policy,
    now: Instant,
    clock: u64,
    nodes: Vec<Rooms>,
    /// What each node has sent to each other.
    copied: [[u64; NODES]; NODES],
    /// Every change that was sent. A node that was cut off can send it again much later.
    history: Vec<JoinChange>,
    copies: Vec<Copy>,
    /// Like biboumi, a service takes a while to join, and handles messages at once.
    unhandled: VecDeque<(u64, Bytes)>,
    /// The messages behind gates.
    held: usize,
    /// The instances at each revision, and the revision of each node.
    tables: Vec<Vec<(u64, usize)>>,
    revisions: [usize; NODES],
    /// Who should be in which room under which nickname, in order of joining.
    expected: Vec<(Pair, String)>,
    /// The rooms that the clients think they are in, with their nicknames.
    client_view: BTreeMap<Pair, String>,
    is_cut_off: bool,
}

fn serving(policy: Policy, table: &[(u64, usize)], (user, room): (&str, &str)) -> Option<usize> {
    let key = match policy {
        Policy::Standby => return (!table.is_empty()).then_some(0),
        Policy::Recipient => room,
        _ => user,
    };
    let weight = |id: u64| Rng::with_seed(id * 256 + u64::from(key.as_bytes()[1])).u64(..);
    (0..table.len()).max_by_key(|it| weight(table[*it].0))
}

fn notice((user, room): &Pair, nick: &str, kind: &str, details: &str) -> String {
    format!(
        "<presence from='{room}/{nick}' to='{user}' {kind}><x xmlns='{MUC}#user'>\
         {details}<status code='110'/></x></presence>"
    )
}

fn absent(pair: &Pair, nick: &str, details: &str) -> String {
    notice(pair, nick, "type='unavailable'", details)
}

impl World {
    fn new(seed: u64) -> Self {
        let policies = [
            Policy::Standby,
            Policy::Sender,
            Policy::Recipient,
            Policy::Local,
        ];
        Self {
            rng: Rng::with_seed(seed),
            policy: policies[seed as usize % policies.len()],
            now: Instant::now(),
            clock: 0,
            nodes: (0..NODES).map(|it| Rooms::new(NodeId(it as u64))).collect(),
            copied: Default::default(),
            history: Vec::new(),
            copies: Vec::new(),
            unhandled: VecDeque::new(),
            held: 0,
            tables: vec![Vec::new()],
            revisions: [0; NODES],
            expected: Vec::new(),
            client_view: BTreeMap::new(),
            is_cut_off: false,
        }
    }

    fn with_view(&mut self, node: usize, act: impl FnOnce(&mut Rooms, &DomainView<'_>, Instant)) {
        let (table, policy) = (&self.tables[self.revisions[node]], self.policy);
        let members = table
            .iter()
            .enumerate()
            .map(|(index, (id, at))| RoomInstance {
                stream: InstanceStreamId(*id, 0),
                connection: (NodeId(*at as u64), RegistrationId(*id)),
                is_connected: *at != node || self.copies.iter().any(|it| it.id == *id),
                is_active: policy != Policy::Standby || index == 0,
                is_local: *at == node,
                runs_command: false,
                rejoin: (*at == node).then_some(HOLD),
            });
        let view = DomainView {
            members: members.collect(),
            policy,
            serving: &|it: &Occupant| serving(policy, table, (&it.user, &it.room)),
            revision: self.revisions[node] as u64,
            is_settled: true,
            is_impaired: false,
            uplinks: Vec::from_iter(self.is_cut_off.then_some(None)),
            is_server_silent: false,
            has_node_survived: &|_| true,
            node_rank: node as u32,
        };
        act(&mut self.nodes[node], &view, self.now);
        self.flush(node);
    }

    /// The services handle the replayed joins and the leaves.
    fn work(&mut self) {
        while let Some((id, stanza)) = self.unhandled.pop_front() {
            self.handle(id, &stanza);
        }
        (0..NODES).for_each(|it| self.flush(it));
    }

    fn flush(&mut self, node: usize) {
        self.nodes[node].tell_departures(&mut |_| true, self.now);
        self.nodes[node].trim(self.now);
        assert!(self.nodes[node].gates.take_rejected().is_empty());
        for stanza in self.nodes[node].take_for_instances() {
            self.unhandled.push_back((stanza.stream.0, stanza.bytes));
            if let Some(id) = stanza.leave {
                self.nodes[node].leave_acknowledged(id, self.now);
            }
        }
        for ReleasedDelivery {
            stream, delivery, ..
        } in self.nodes[node].gates.take_released()
        {
            self.held -= 1;
            if let Some(stream) = stream {
                self.handle(stream.0, &delivery.bytes);
            }
        }
        for stanza in self.nodes[node].take_output().to_users {
            self.deliver_to_client(&stanza);
        }
    }

    /// A room service handles a stanza.
    fn handle(&mut self, id: u64, xml: &[u8]) {
        let Some(copy) = self.copies.iter_mut().find(|it| it.id == id) else {
            return;
        };
        let stanza = Tree::read(xml).unwrap();
        let to = stanza.attribute("to").unwrap();
        let (room, nick) = to.split_once('/').unwrap_or((to, ""));
        let pair = (
            stanza.attribute("from").unwrap().to_owned(),
            room.to_owned(),
        );
        if stanza.name() == "message" {
            return assert!(
                copy.occupants.contains_key(&pair),
                "{pair:?} wrote from outside"
            );
        }
        let replies = if stanza.attribute("type").is_some() {
            Vec::from_iter(
                copy.occupants
                    .remove(&pair)
                    .map(|it| absent(&pair, &it, "")),
            )
        } else if nick == "taken" || self.now < copy.names_held_until {
            vec![format!(
                "<presence from='{to}' to='{}' type='error'><error><conflict/></error></presence>",
                pair.0
            )]
        } else {
            let old = copy.occupants.insert(pair.clone(), nick.to_owned());
            if old.is_none() {
                let password = stanza.child("x", MUC).unwrap().child("password", MUC);
                assert_eq!(password.unwrap().text, "secret");
                copy.joins.push(pair.clone());
            }
            let renamed = format!("<item nick='{nick}'/><status code='303'/>");
            let renamed = old
                .filter(|it| it != nick)
                .map(|it| absent(&pair, &it, &renamed));
            Vec::from_iter(renamed.into_iter().chain([notice(&pair, nick, "", "")]))
        };
        replies.iter().for_each(|it| self.emit(id, it));
    }

    fn emit(&mut self, id: u64, xml: &str) {
        let (node, xml) = (self.copy(id).node, xml.as_bytes());
        let notice = RoomNotice::parse(xml, &stanzas_in(xml)[0]).unwrap();
        if self.nodes[node].notice(InstanceStreamId(id, 0), notice, self.now) {
            self.deliver_to_client(xml);
        }
    }

    fn deliver_to_client(&mut self, xml: &[u8]) {
        let stanza = Tree::read(xml).unwrap();
        if stanza.name() == "message" {
            return;
        }
        let (room, nick) = stanza.attribute("from").unwrap().split_once('/').unwrap();
        let pair = (stanza.attribute("to").unwrap().to_owned(), room.to_owned());
        if memmem::find(xml, b"'110'").is_none() && stanza.attribute("type") == Some("unavailable")
        {
            return assert_ne!(self.client_view.get(&pair).map(|it| &**it), Some(nick));
        }
        match stanza.attribute("type") {
            None => self.client_view.insert(pair, nick.to_owned()),
            Some("unavailable") => self.client_view.remove(&pair),
            Some(_) => None,
        };
    }

    fn copy(&mut self, id: u64) -> &mut Copy {
        self.copies.iter_mut().find(|it| it.id == id).unwrap()
    }

    fn target_instance(&self, (user, room): &Pair) -> Option<(u64, usize)> {
        let table = self.tables.last().unwrap();
        Some(table[serving(self.policy, table, (user, room))?])
    }

    /// A user's stanza enters at any node, and reaches the instance that the latest table selects.
    fn send(&mut self, pair: &Pair, xml: &str) {
        let (xml, entry) = (xml.as_bytes(), self.rng.usize(..NODES));
        let stanza = stanzas_in(xml)[0];
        if let Some(occupant) = UserRequest::leaving_occupant(xml, &stanza) {
            self.nodes[entry].leave(&occupant, self.now);
        }
        let Some((id, node)) = self.target_instance(pair) else {
            return;
        };
        let (occupant, request) = UserRequest::parse(xml, &stanza).unwrap();
        self.clock += 1;
        let clock = self.clock;
        if !matches!(request, UserRequest::Join(_) | UserRequest::Leave) {
            self.with_view(node, |rooms, view, now| {
                let member = view.members.iter().find(|it| it.stream.0 == id).unwrap();
                rooms.catch_up(&occupant, member, view, now);
            });
        }
        if matches!(request, UserRequest::Other)
            && let Some(join) = self.nodes[node]
                .gate_for(&occupant, &request, InstanceStreamId(id, 0))
                .cloned()
        {
            self.held += 1;
            let delivery = Delivery::reply(Bytes::copy_from_slice(xml), 1);
            return self.nodes[node].hold(&join, &occupant, delivery, self.now);
        }
        if !matches!(request, UserRequest::Other) {
            self.work();
        }
        self.with_view(node, |rooms, view, now| {
            let location = JoinLocation {
                moves: 0,
                stream: InstanceStreamId(id, 0),
                connection: (NodeId(node as u64), RegistrationId(id)),
                revision: view.revision,
                hold: HOLD,
                crashes: CrashCount::default(),
            };
            rooms.delivered(location, (occupant, request), (now, clock));
        });
        self.handle(id, xml);
    }

    fn replicate(&mut self, from: usize, to: usize, limit: usize) {
        let changes: Vec<_> = self.nodes[from]
            .since(self.copied[from][to])
            .take(limit)
            .collect();
        for (position, change) in changes {
            self.copied[from][to] = position;
            self.history.push(change.clone());
            self.nodes[to].merge(change, self.now);
        }
        self.flush(to);
    }

    fn replicate_all(&mut self) {
        for pair in 0..2 * NODES * NODES {
            self.replicate(pair / NODES % NODES, pair % NODES, usize::MAX);
            self.work();
        }
    }

    /// Runs one random action on a random node.
    fn step(&mut self) {
        let (node, other) = (self.rng.usize(..NODES), self.rng.usize(..NODES));
        match self.rng.u8(..4) {
            0 => self.revisions[node] = self.tables.len() - 1,
            1 => {
                let limit = self.rng.usize(1..4);
                self.replicate(node, other, limit);
            }
            2 => {
                if let Some(change) = self.rng.choice(&self.history) {
                    self.nodes[node].merge(change.clone(), self.now);
                }
            }
            _ => self.reconcile(node),
        }
        self.check_steadiness(&self.nodes[node]);
    }

    /// Messages skip a steady record, so it must have nothing to do for them.
    fn check_steadiness(&self, rooms: &Rooms) {
        let joins = rooms.since(0).filter_map(|(_, change)| match change {
            JoinChange::Put(join, _) => Some(join),
            JoinChange::End(..) => None,
        });
        let (joins, domain) = (Vec::from_iter(joins), Domain::prepare("muc.test").unwrap());
        for stream in joins.iter().map(|it| it.location.stream) {
            let has_work = joins.iter().any(|it| {
                rooms.is_on_other_stream(&it.occupant, stream)
                    || rooms
                        .gate_for(&it.occupant, &UserRequest::Other, stream)
                        .is_some()
                    || it.phase == super::JoinPhase::Replayed
            });
            assert_eq!(rooms.is_steady(&domain, stream), !has_work);
        }
    }

    fn reconcile(&mut self, node: usize) {
        let domain = Domain::prepare("muc.test").unwrap();
        self.with_view(node, |rooms, view, now| rooms.reconcile(&domain, view, now));
    }

    fn wait(&mut self, time: Duration) {
        self.revisions = [self.tables.len() - 1; NODES];
        let end = self.now + time;
        while self.now <= end {
            self.replicate_all();
            (0..NODES).for_each(|it| self.reconcile(it));
            self.work();
            self.now += Duration::from_millis(500);
        }
        self.replicate_all();
    }

    fn publish(&mut self, node: usize) {
        self.tables
            .push(self.copies.iter().map(|it| (it.id, it.node)).collect());
        self.revisions[node] = self.tables.len() - 1;
    }

    fn add_copy(&mut self) {
        let node = self.rng.usize(..NODES);
        self.copies.push(Copy {
            id: self.tables.len() as u64,
            node,
            occupants: BTreeMap::new(),
            joins: Vec::new(),
            names_held_until: self.now,
        });
        self.publish(node);
    }

    fn end_copy(&mut self) {
        let index = self.rng.usize(..self.copies.len());
        let id = self.copies[index].id;
        if self.rng.bool() {
            for (pair, nick) in self.copy(id).occupants.clone() {
                self.emit(id, &absent(&pair, &nick, "<status code='332'/>"));
            }
        }
        let node = self.copies.remove(index).node;
        self.publish(node);
    }

    fn leave(&mut self, index: usize) {
        let (pair, nick) = self.expected.remove(index);
        let (user, room) = &pair;
        self.send(
            &pair,
            &format!("<presence type='unavailable' from='{user}' to='{room}/{nick}'/>"),
        );
        self.client_view.remove(&pair);
    }

    fn user_acts(&mut self) {
        let user = format!("u{}@host.test/r", self.rng.u8(..4));
        let room = format!("r{}@muc.test", self.rng.u8(..3));
        let nick = ["taken", "a", "b", "c"][self.rng.usize(..4)];
        let (tag, pair) = (
            format!("<presence from='{user}' to='{room}/{nick}'"),
            (user, room),
        );
        let Some(index) = self.expected.iter().position(|it| it.0 == pair) else {
            self.send(
                &pair,
                &format!("{tag}><x xmlns='{MUC}'><password>secret</password></x></presence>"),
            );
            self.replicate_all();
            return self
                .expected
                .extend((nick != "taken").then(|| (pair, nick.to_owned())));
        };
        let current_instance = self
            .copies
            .iter()
            .find(|it| it.occupants.contains_key(&pair));
        let current_instance = current_instance.unwrap().id;
        match self.rng.u8(..6) {
            0 => {
                // Under `local`, a message takes the join to the instance that will get the leave.
                self.write(&pair);
                self.replicate_all();
                self.leave(index);
            }
            kind @ 1..=3 => {
                let codes = ["", "<status code='307'/>", "<status code='332'/>"];
                let nick = self.copy(current_instance).occupants.remove(&pair).unwrap();
                self.expected.remove(index);
                self.emit(
                    current_instance,
                    &absent(&pair, &nick, codes[usize::from(kind) - 1]),
                );
                if kind == 3 {
                    self.wait(Duration::from_secs(3));
                }
            }
            _ => {
                self.send(&pair, &format!("{tag}/>"));
                self.replicate_all();
                if nick != "taken" {
                    nick.clone_into(&mut self.expected[index].1);
                }
            }
        }
    }

    fn write(&mut self, pair: &Pair) {
        let (user, room) = pair;
        self.send(
            pair,
            &format!("<message type='groupchat' from='{user}' to='{room}'/>"),
        );
    }

    fn check(&self) {
        assert_eq!(self.held, 0, "messages still wait");
        let expected: BTreeMap<_, _> = self.expected.iter().cloned().collect();
        assert_eq!(self.client_view, expected, "what the clients believe");
        let mut actual: Vec<_> = self.copies.iter().flat_map(|it| &it.occupants).collect();
        actual.sort();
        assert_eq!(actual, Vec::from_iter(&expected), "who is in the rooms");
        for copy in self.copies.iter().filter(|_| self.policy != Policy::Local) {
            assert!(
                copy.occupants
                    .keys()
                    .all(|it| self.target_instance(it).unwrap().0 == copy.id)
            );
        }
        let lens: BTreeSet<_> = self.nodes.iter().map(Rooms::len).collect();
        assert_eq!(lens.len(), 1, "the records differ");
    }

    fn suspects(&self) -> Vec<Pair> {
        let suspects = self.nodes[0]
            .since(0)
            .filter_map(|(_, change)| match change {
                JoinChange::Put(join, _) if join.location.crashes.is_suspect() => {
                    Some(join.occupant)
                }
                _ => None,
            });
        Vec::from_iter(
            suspects.map(|occupant| (occupant.user.to_string(), occupant.room.to_string())),
        )
    }

    fn round(&mut self) {
        for _ in 0..6 {
            self.user_acts();
            self.step();
        }
        self.wait(Duration::ZERO);
        self.check();
        self.copies.iter_mut().for_each(|it| it.joins.clear());
        match self.rng.u8(..4) {
            0 if self.copies.len() < 3 => self.add_copy(),
            1 => {
                // A restart, with resumable instances.
                let node = self.rng.usize(..NODES);
                self.nodes[node] = Rooms::new(NodeId(node as u64));
                self.copied[node] = [0; NODES];
                self.copied.iter_mut().for_each(|it| it[node] = 0);
                self.replicate_all();
            }
            _ => self.end_copy(),
        }
        let mut delay = Duration::ZERO;
        if self.copies.is_empty() {
            if self.rng.u8(..4) == 0 {
                self.is_cut_off = true;
                self.wait(4 * HOLD);
                self.is_cut_off = false;
            }
            if self.rng.bool() {
                self.wait(HOLD - Duration::from_secs(1));
                assert_eq!(
                    self.client_view.len(),
                    self.expected.len(),
                    "told too early"
                );
            } else {
                self.wait(HOLD + Duration::from_secs(2));
                self.expected.clear();
            }
            if !self.expected.is_empty() {
                self.leave(0);
                self.replicate_all();
            }
            self.add_copy();
            delay = Duration::from_secs(self.rng.u64(..2) * self.rng.u64(..40));
            self.copies[0].names_held_until += delay;
        }
        let has_traffic = self.rng.bool();
        for _ in 0..20 {
            self.step();
            if let Some((pair, _)) = self.rng.choice(self.expected.clone())
                && has_traffic
                && self.policy != Policy::Local
            {
                self.write(&pair);
            }
        }
        self.wait(delay + Duration::from_secs(4));
        // These are replayed late, and one at a time (contract J7). They must still keep their rooms.
        let suspects = self.suspects();
        if !suspects.is_empty() {
            self.wait(Duration::from_secs(2) * suspects.len() as u32);
        }
        self.check();
        let is_in_order = delay.is_zero() && (!has_traffic || self.policy == Policy::Standby);
        for copy in self.copies.iter().filter(|_| is_in_order) {
            let position = |pair| self.expected.iter().position(|it| it.0 == pair);
            let joins = copy.joins.iter().filter(|pair| !suspects.contains(pair));
            assert!(joins.cloned().map(position).is_sorted(), "out of order");
        }
    }
}

#[test]
fn contract_j1_j2_j3_users_are_in_the_rooms_that_they_believe_they_are_in() {
    for seed in 0..60 {
        println!("seed {seed}");
        let mut world = World::new(seed);
        world.add_copy();
        world.wait(Duration::ZERO);
        (0..8).for_each(|_| world.round());
    }
}

/// Delivers a join with `padding` bytes of status, and the room's `response` unless that is empty.
fn request_join(rooms: &mut Rooms, pair: &Pair, padding: usize, response: &str) -> Occupant {
    let (stream, now, (user, room)) = (InstanceStreamId(1, 0), Instant::now(), pair);
    let location = JoinLocation {
        moves: 0,
        stream,
        connection: (NodeId(0), RegistrationId(1)),
        revision: 0,
        hold: HOLD,
        crashes: CrashCount::default(),
    };
    let xml = format!(
        "<presence from='{user}' to='{room}/n'><status>{}</status><x xmlns='{MUC}'/></presence>",
        "x".repeat(padding)
    );
    let request = UserRequest::parse(xml.as_bytes(), &stanzas_in(xml.as_bytes())[0]).unwrap();
    let occupant = Occupant::clone(&request.0);
    rooms.delivered(location, request, (now, 0));
    rooms.trim(now);
    if !response.is_empty() {
        let xml = notice(pair, "n", response, "").into_bytes();
        rooms.notice(
            stream,
            RoomNotice::parse(&xml, &stanzas_in(&xml)[0]).unwrap(),
            now,
        );
        rooms.trim(now);
    }
    occupant
}

#[test]
fn contract_j4_g3_a_full_record_keeps_and_takes_the_joins_of_others() {
    const CONFIRMED: &str = " ";
    /// The user and the domain of each join.
    type Sender = fn(usize) -> (String, &'static str);
    let floods: [(&str, Sender); 4] = [
        ("", |_| ("evil@a.test".to_owned(), "muc.test")),
        ("type='error'", |it| {
            (format!("{it}@{it}.evil.test"), "muc.test")
        }),
        (CONFIRMED, |it| (format!("{it}@a.test"), "muc.test")),
        (CONFIRMED, |it| {
            (format!("{it}@{it}.evil.test"), "other.test")
        }),
    ];
    for (response, sender) in floods {
        let (mut rooms, mut copy) = (Rooms::new(NodeId(0)), Rooms::new(NodeId(1)));
        (rooms.limit, copy.limit) = (32 << 20, 32 << 20);
        let honest = |rooms: &mut Rooms, name: &str| {
            let pair = (format!("{name}@a.test/r"), "room@muc.test".to_owned());
            request_join(rooms, &pair, 0, CONFIRMED)
        };
        let before = honest(&mut rooms, "ann");
        assert!(!rooms.is_full());
        for it in 0..4500 {
            let (user, domain) = sender(it);
            request_join(
                &mut rooms,
                &(user, format!("{it}@{domain}")),
                7800,
                response,
            );
        }
        let after = honest(&mut rooms, "bob");
        assert!(rooms.len() * 7800 < 32 << 20);
        assert_eq!(rooms.len() as u64 + rooms.take_output().unrecorded, 4502);
        assert!(
            rooms.take_for_instances().is_empty(),
            "nobody leaves a room"
        );
        for (_, change) in rooms.since(0) {
            copy.merge(change, Instant::now());
            copy.trim(Instant::now());
        }
        assert_eq!(copy.len(), rooms.len());
        assert!(rooms.is_full() && copy.is_full());
        assert!(
            [before, after]
                .iter()
                .all(|it| copy.is_on_other_stream(it, InstanceStreamId(2, 0)))
        );
    }
}

#[test]
fn contract_j2_g3_a_flood_behind_one_gate_bounces_only_its_own_stanzas() {
    let (mut rooms, now) = (Rooms::new(NodeId(0)), Instant::now());
    let [flooder, other] = ["evil", "ann"].map(|name| {
        let pair = (format!("{name}@a.test/r"), "room@muc.test".to_owned());
        let occupant = request_join(&mut rooms, &pair, 0, "");
        let id = rooms.record.find(&occupant).unwrap().id;
        rooms.gates.close(id);
        occupant
    });
    for (occupant, size) in [(&flooder, (4 << 20) - 200), (&other, 1000)] {
        let join = rooms.record.find(occupant).unwrap().clone();
        rooms.hold(
            &join,
            occupant,
            Delivery::reply(vec![b' '; size].into(), 1),
            now,
        );
        rooms.trim(now);
    }
    let waits = [&flooder, &other].map(|it| {
        rooms
            .gate_for(it, &UserRequest::Other, InstanceStreamId(1, 0))
            .is_some()
    });
    assert_eq!(waits, [true, true]);
    let rejected = rooms.gates.take_rejected();
    assert!(
        rejected
            .iter()
            .map(|it| it.0.bytes.len())
            .eq([(4 << 20) - 200])
    );
    assert!(rooms.gates.take_released().is_empty());
}

#[test]
fn contract_j2_a_join_is_retried_although_a_gateway_that_is_logging_in_kicks_its_user() {
    let mut world = World::new(0);
    world.add_copy();
    while world.expected.is_empty() {
        world.user_acts();
    }
    world.end_copy();
    world.add_copy();
    let (id, node) = (world.copies[0].id, world.copies[0].node);
    world.reconcile(node);
    assert!(world.unhandled.pop_front().is_some());
    let (pair, nick) = world.expected[0].clone();
    let error = "<error><internal-server-error/></error>";
    let (user, room) = &pair;
    world.emit(
        id,
        &format!("<presence from='{room}/{nick}' to='{user}' type='error'>{error}</presence>"),
    );
    world.emit(id, &absent(&pair, &nick, "<status code='333'/>"));
    assert_eq!(world.client_view.len(), 1);
    world.wait(Duration::from_secs(2));
    world.check();
}

#[test]
fn contract_j1_c4_a_recalled_leave_does_not_end_a_later_join() {
    let pair = ("u@a.test/r".to_owned(), "r@muc.test".to_owned());
    let (mut rooms, stream, now) = (
        Rooms::new(NodeId(0)),
        InstanceStreamId(1, 0),
        Instant::now(),
    );
    let parse =
        |xml: &str| RoomNotice::parse(xml.as_bytes(), &stanzas_in(xml.as_bytes())[0]).unwrap();
    let occupant = request_join(&mut rooms, &pair, 0, " ");
    let (left, joined) = (absent(&pair, "n", ""), notice(&pair, "n", "", ""));
    rooms.recalled_notice(stream, parse(&left), now);
    assert!(rooms.notice(stream, parse(&left), now) && rooms.notice(stream, parse(&joined), now));
    let phase = rooms.record.find(&occupant).map(|it| it.phase);
    assert_eq!(phase, Some(super::JoinPhase::Joined));
}
