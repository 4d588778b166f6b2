//! What is hard to arrange in a cluster. `tests/tests/end_to_end/rooms` plays the rest of contract J.

use std::time::Duration;

use switchyard_listener::Tree;
use switchyard_registry::{NodeId, Policy, RegistrationId};

use super::Rooms;
use super::context::TICK;
use crate::instances::InstanceStreamId;
use crate::rooms::join::Place;
use crate::rooms::proto::join::Affiliation;
use crate::rooms::view::{DomainView, RoomInstance};
use crate::rooms::xml::Element;
use crate::stanzas::stanzas_in;

const OWN: NodeId = NodeId(1);
const MUC: &str = "http://jabber.org/protocol/muc";

/// A node with one room service, whose connections are counted.
struct Node {
    rooms: Rooms,
    connection: u64,
    is_stopping: bool,
}

impl Node {
    fn with_users(names: &[&str]) -> Self {
        let mut node = Self {
            rooms: Rooms::new(OWN),
            connection: 1,
            is_stopping: false,
        };
        for name in names {
            let join = format!(
                "<presence from='{name}@users.test/r' to='room@muc.test/{name}'><x xmlns='{MUC}'/></presence>"
            );
            let (bytes, place) = (join.as_bytes(), node.place());
            node.rooms
                .delivered(&place, Element(bytes, &stanzas_in(bytes)[0]));
            node.confirm(name);
        }
        assert_eq!(node.rooms.cx.record.len(), names.len());
        node
    }

    fn place(&self) -> Place {
        Place {
            moves: 0,
            revision: self.connection,
            stream: InstanceStreamId(OWN.0, self.connection),
            connection: (OWN, RegistrationId(self.connection)),
            hold: Duration::from_secs(5),
            is_confirmed: true,
        }
    }

    /// Returns what the service gets.
    fn settle(&mut self) -> Vec<Tree> {
        let (place, is_stopping) = (self.place(), self.is_stopping);
        self.rooms.settle(|_| DomainView {
            members: vec![RoomInstance {
                stream: place.stream,
                connection: place.connection,
                is_connected: true,
                is_active: true,
                is_local: true,
                is_starting: false,
                rejoin: Some(place.hold),
            }],
            policy: Policy::Standby,
            serving: Some(Box::new(|_, _| 0)),
            revision: place.revision,
            is_healthy: true,
            is_settled: true,
            is_stopping,
            ..DomainView::default()
        });
        let sent = self.rooms.cx.out.to_instances.drain(..);
        sent.map(|(_, xml)| Tree::read(&xml).unwrap()).collect()
    }

    fn tick(&mut self) -> Vec<Tree> {
        self.rooms.cx.now += TICK;
        self.rooms.tick(|_, _| true);
        self.settle()
    }

    fn replace_service(&mut self) -> Vec<Tree> {
        self.connection += 1;
        self.rooms.outdate_views();
        self.settle()
    }

    fn service_sends(&mut self, xml: &str) -> Vec<Tree> {
        let (bytes, place) = (xml.as_bytes(), self.place());
        self.rooms
            .sent(Some(&place), false, Element(bytes, &stanzas_in(bytes)[0]));
        self.settle()
    }

    fn confirm(&mut self, name: &str) -> Vec<Tree> {
        self.service_sends(&format!(
            "<presence from='room@muc.test/{name}' to='{name}@users.test/r'>\
             <x xmlns='{MUC}#user'><status code='110'/></x></presence>"
        ))
    }

    fn refuse(&mut self, request: &Tree, id: &str, condition: &str) -> Vec<Tree> {
        let [from, to] = ["from", "to"].map(|name| request.attribute(name).unwrap());
        self.service_sends(&format!(
            "<iq type='error' id='{id}' from='{to}' to='{from}'><error type='cancel'><{condition}/></error></iq>"
        ))
    }

    /// Plays a service that has forgotten its occupants, for up to 20 seconds. True if the join of `cause`
    /// has crashed it, before or after its confirmation.
    fn crashes(&mut self, cause: &str, confirms: bool) -> bool {
        let mut input = std::collections::VecDeque::from(self.replace_service());
        for _ in 0..400 {
            while let Some(stanza) = input.pop_front() {
                let nick = stanza.attribute("to").unwrap().rsplit('/').next().unwrap();
                if stanza.name() == "iq" {
                    let id = stanza.attribute("id").unwrap();
                    input.extend(self.refuse(&stanza, id, "not-acceptable"));
                    continue;
                }
                if nick != cause || confirms {
                    input.extend(self.confirm(nick));
                }
                if nick == cause {
                    return true;
                }
            }
            input.extend(self.tick());
        }
        false
    }
}

#[test]
fn contract_j5_only_the_cause_ends_after_two_replays_wherever_it_is_in_the_order() {
    let names = ["a", "b", "c", "d"];
    for (cause, confirms) in names.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut node = Node::with_users(&names);
        let crashes = [(); 3].map(|()| node.crashes(cause, confirms));
        assert_eq!(crashes, [true, true, false], "{cause} {confirms}");
        let dropped = node.rooms.cx.out.dropped.iter();
        assert_eq!(
            Vec::from_iter(dropped.map(|it| &*it.presence.nick)),
            [cause]
        );
        let rest = node.rooms.cx.record.within("room@muc.test");
        assert_eq!(
            rest.filter(|it| it.place.is_confirmed && !it.is_counted)
                .count(),
            3
        );
    }
}

#[test]
fn contract_j5_many_suspects_share_turns_and_only_the_cause_ends() {
    let names = Vec::from_iter((0..40).map(|number| format!("u{number}")));
    let names = Vec::from_iter(names.iter().map(String::as_str));
    for cause in ["u0", "u7", "u20", "u39"] {
        let mut node = Node::with_users(&names);
        let crashes = (0..9).take_while(|_| node.crashes(cause, false)).count();
        assert!(crashes <= 4, "{cause}: {crashes}");
        let dropped = node.rooms.cx.out.dropped.iter();
        assert_eq!(
            Vec::from_iter(dropped.map(|it| &*it.presence.nick)),
            [cause]
        );
        let rest = node.rooms.cx.record.within("room@muc.test");
        assert_eq!(
            rest.filter(|it| it.place.is_confirmed).count(),
            39,
            "{cause}"
        );
    }
}

#[test]
fn contract_j5_the_stop_of_a_node_counts_against_no_join() {
    for is_stopping in [false, true] {
        let mut node = Node::with_users(&["a"]);
        assert!(node.crashes("a", false));
        node.is_stopping = is_stopping;
        node.replace_service();
        let mut joins = node.rooms.cx.record.within("room@muc.test");
        assert_eq!(joins.any(|it| it.is_counted), !is_stopping);
    }
}

#[test]
fn contract_j2_a_user_who_sees_a_self_ping_cannot_end_the_joins_of_a_room() {
    let mut node = Node::with_users(&["a", "b"]);
    let disco = node.replace_service().remove(0);
    let id = disco.attribute("id").unwrap();
    let ping = node.refuse(&disco, id, "forbidden").remove(0);
    for guess in [ping.attribute("id").unwrap(), &id[..id.len() - 1]] {
        node.refuse(&disco, guess, "bad-request");
        assert_eq!(node.rooms.cx.record.len(), 2);
    }
    node.refuse(&disco, id, "bad-request");
    assert_eq!(node.rooms.cx.record.len(), 0);
}

#[test]
fn contract_j2_item_not_found_means_a_changed_nickname_unless_a_stranger_gets_it_too() {
    for (for_stranger, replays) in [("not-acceptable", 0), ("item-not-found", 1)] {
        let mut node = Node::with_users(&["a"]);
        let mut input = node.replace_service();
        for condition in ["forbidden", "item-not-found", for_stranger] {
            input = node.refuse(&input[0], input[0].attribute("id").unwrap(), condition);
        }
        assert_eq!(input.len(), replays);
        assert_eq!(node.rooms.cx.record.domains()[0].1, replays);
    }
}

#[test]
fn contract_j1_the_affiliation_rises_and_falls_without_status_110() {
    let mut node = Node::with_users(&["a"]);
    for (name, expected) in [
        ("admin", Affiliation::Admin),
        ("none", Affiliation::Ordinary),
    ] {
        node.service_sends(&format!(
            "<presence from='room@muc.test/a' to='a@users.test/r'>\
             <x xmlns='{MUC}#user'><item affiliation='{name}'/></x></presence>"
        ));
        let join = node.rooms.cx.record.within("room@muc.test").next().unwrap();
        assert_eq!(join.affiliation, expected);
    }
    assert!(node.rooms.cx.record.admin_nicks.is_empty());
}
