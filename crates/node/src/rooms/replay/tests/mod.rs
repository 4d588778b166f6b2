//! Takeovers on one node, in simulated time.

mod crashes;
mod fixture;
mod outages;
mod protection;
mod scale;

use std::sync::Arc;

use switchyard_listener::Tree;
use switchyard_registry::{NodeId, Policy, RegistrationId};

use self::fixture::{Network, ROOM, Takeover, error, join, message, present, uplink};
use crate::instances::InstanceStreamId;
use crate::rooms::join::{Exposure, NO_STREAM};
use crate::rooms::{JoinChange, JoinLocation, JoinPhase, RoomNotice, Rooms, UserRequest};
use crate::stanzas::stanzas_in;

#[test]
fn contract_j2_a_replay_outlasts_a_temporary_failure_without_flooding_anybody() {
    for network in [Network::HoldsName, Network::Unreachable, Network::Throttles] {
        let mut it = Takeover::of(&["amy"], "").started();
        it.user_sends(&message("too old"));
        it.run(network, 200);
        it.user_sends(&message("waits"));
        it.user_sends(&format!(
            "<iq type='get' id='1' from='amy@a.test/r' to='{ROOM}/amy'><ping xmlns='urn:xmpp:ping'/></iq>"
        ));
        it.user_sends(&join("amy", ""));
        it.run(network, 6);
        assert!(it.bounced.pop().unwrap().contains("<ping"));
        it.run(network, 154);
        assert!(it.presence("amy").is_empty(), "{network:?}");
        assert!(it.connections <= 24, "{network:?}: {}", it.connections);
        assert!(it.to_users.len() <= 2, "{:?}", it.to_users);
        it.run(Network::Open, 25);
        assert_eq!(it.presence("amy")[..1], ["present"], "{network:?}");
        assert_eq!(it.inbox, [message("waits")]);
        assert_eq!(it.bounced, [message("too old")]);
    }
}

#[test]
fn contract_j3_a_name_that_stays_taken_ends_the_join_and_bounces_what_waits() {
    let mut it = Takeover::of(&["amy"], "").started();
    it.run(Network::HoldsName, 415);
    it.user_sends(&message("waits"));
    it.user_sends(&join("amy", ""));
    assert!(it.presence("amy").is_empty());
    it.run(Network::HoldsName, 10);
    assert_eq!(it.presence("amy"), ["removed"]);
    assert_eq!(it.bounced, [message("waits"), join("amy", "")]);
    assert!(it.inbox.is_empty());
}

#[test]
fn contract_j3_a_join_without_a_response_ends_within_20_seconds_of_the_command_connecting() {
    for (start, is_silent) in [(0, false), (100, false), (0, true), (100, true)] {
        let mut it = Takeover::of(&["amy"], "");
        it.runs_command = true;
        it = it.started();
        it.user_sends(&message("waits"));
        it.wait(start);
        assert!(it.presence("amy").is_empty());
        // A silent gateway ignores the join, and responds only to the ping.
        it.connected = is_silent.then_some(it.now);
        it.run(
            if is_silent {
                Network::Slow
            } else {
                Network::InviteOnly
            },
            20,
        );
        assert_eq!(it.presence("amy"), ["removed"], "{start} {is_silent}");
        assert_eq!(it.bounced, [message("waits")]);
    }
}

#[test]
fn contract_j2_a_slow_join_succeeds_also_after_its_user_was_told() {
    let mut it = Takeover::of(&["amy"], "").started();
    it.user_sends(&message("waits"));
    it.run(Network::Slow, 31);
    assert_eq!(it.presence("amy"), ["present"]);
    assert_eq!(it.inbox, [message("waits")]);

    let mut it = Takeover::of(&["amy"], "").started();
    it.wait(30);
    it.room_sends(&present("amy", ""));
    assert_eq!(it.presence("amy"), ["removed", "present"]);
    (it.stream, it.inbox) = (Some(3), Vec::new());
    it.step();
    assert_eq!(it.inbox.len(), 1, "it is recorded again");
}

const CREATED: &str = "<item affiliation='owner'/><status code='201'/>";

#[test]
fn contract_j6_a_created_room_is_withdrawn_unless_it_admits_another_user() {
    let (locked, admitted) = (error("bob", "/r", "item-not-found"), present("bob", ""));
    let owner = present("bob", "<item affiliation='owner'/>");
    for (password, response, outcome) in [
        ("", Some(&locked), &["removed"][..]),
        ("", None, &["removed"]),
        ("", Some(&owner), &["removed"]),
        ("<password>p</password>", None, &["removed"]),
        ("", Some(&admitted), &["present"]),
    ] {
        let mut it = Takeover::of(&["amy", "bob"], password).started();
        it.room_sends(&present("amy", CREATED));
        response.into_iter().for_each(|xml| it.room_sends(xml));
        it.wait(6);
        assert_eq!(it.presence("amy"), outcome, "{response:?}");
        assert_eq!(it.presence("bob").last(), outcome.last());
        let sent = |part| it.inbox.iter().filter(|it| it.contains(part)).count();
        let is_withdrawn = usize::from(outcome == ["removed"]);
        assert_eq!(
            [sent("'cancel'"), sent("'unavailable'")],
            [is_withdrawn, 2 * is_withdrawn]
        );
    }
}

#[test]
fn contract_j3_joins_outlast_an_outage_of_the_uplink_and_then_get_their_hold() {
    for (delay, is_back) in [(14, true), (16, false)] {
        let mut it = Takeover::of(&["amy"], "");
        it.uplink = None;
        it.wait(900);
        it.uplink = Some(uplink(0, 2, 2));
        it.wait(delay);
        assert_eq!(it.presence("amy").is_empty(), is_back);
        it = it.started();
        assert_eq!(it.inbox.drain(..).count(), usize::from(is_back));
        if is_back {
            // Amy has gone offline meanwhile.
            it.room_sends(&present("amy", ""));
            it.step();
            let check = Tree::read(it.to_users[1].as_bytes()).unwrap();
            it.user_sends(&format!(
                "<message type='error' id='{}' from='amy@a.test/r' to='{ROOM}'><error><service-unavailable/></error></message>",
                check.attribute("id").unwrap()
            ));
            it.step();
            assert!(it.inbox[1].contains("type='unavailable'") && it.rooms.len() == 0);
        }
    }
}

#[test]
fn contract_j3_a_removal_that_bounces_is_sent_again_by_any_node_until_its_user_is_back() {
    let mut expired = Takeover::of(&["amy"], "");
    expired.wait(16);
    let mut other = Takeover::of(&[], "").started();
    let mut removal = expired.to_users.remove(0);
    for round in 0..100 {
        let notice = RoomNotice::parse(removal.as_bytes(), &stanzas_in(removal.as_bytes())[0]);
        let now = other.now;
        assert!(
            other
                .rooms
                .replace_lost_notice(notice.unwrap(), false, now)
                .is_none()
        );
        if round < 99 {
            other.wait(5);
            assert_eq!(other.presence("amy"), ["removed"]);
            removal = other.to_users.remove(0);
        }
    }
    other.user_sends(&join("amy", ""));
    other.wait(60);
    assert!(other.to_users.is_empty());
}

#[test]
fn contract_j5_occupants_learn_of_departures_that_no_room_announces() {
    let leave =
        |user| format!("<presence type='unavailable' from='{user}@a.test/r' to='{ROOM}/{user}'/>");
    let mut it = Takeover::of(&["amy", "before", "during", "refused", "after"], "");
    let early = leave("before");
    let occupant =
        UserRequest::leaving_occupant(early.as_bytes(), &stanzas_in(early.as_bytes())[0]);
    it.rooms.leave(&occupant.unwrap(), it.now);
    it = it.started();
    it.user_sends(&early);
    it.user_sends(&leave("during"));
    it.room_sends(&error("refused", "/r", "forbidden"));
    it.room_sends(&present("amy", ""));
    it.room_sends(&present("after", ""));
    it.user_sends(&leave("after"));
    it.wait(2);
    assert_eq!(
        it.presence("amy"),
        ["present", "departure", "departure", "departure"]
    );
    for nick in ["before", "during", "refused"] {
        let addresses = format!("from='{ROOM}/{nick}' to='amy@");
        assert!(
            it.to_users.iter().any(|it| it.contains(&addresses)),
            "{nick}"
        );
    }
}

#[test]
fn contract_j5_a_leave_that_a_lost_instance_never_answered_is_announced() {
    let mut it = Takeover::of(&["amy", "answered", "lost"], "");
    it.stream = Some(1);
    for user in ["answered", "lost"] {
        it.user_sends(&format!(
            "<presence type='unavailable' from='{user}@a.test/r' to='{ROOM}/{user}'/>"
        ));
    }
    it.room_sends(&present("answered", "").replace("<presence", "<presence type='unavailable'"));
    it = it.started();
    it.room_sends(&present("amy", ""));
    it.wait(2);
    assert_eq!(it.presence("amy"), ["present", "departure"]);
    assert!(it.to_users.last().unwrap().contains("/lost'"));
}

#[test]
fn contract_j3_a_channel_that_refuses_after_a_conflict_ends_the_join() {
    let mut it = Takeover::of(&["amy"], "").started();
    it.run(Network::HoldsName, 30);
    it.run(Network::InviteOnly, 45);
    assert_eq!(it.presence("amy"), ["removed"]);
}

#[test]
fn contract_j2_joins_wait_while_the_instance_works_through_earlier_ones() {
    let users = Vec::from_iter((0..20).map(|it| format!("user{it}")));
    let mut it = Takeover::of(&Vec::from_iter(users.iter().map(String::as_str)), "").started();
    for user in &users {
        it.wait(5);
        it.room_sends(&present(user, ""));
        assert_eq!(it.presence(user), ["present"]);
    }
}

#[test]
fn contract_j2_j3_a_users_later_joins_wait_quietly_behind_a_long_backlog() {
    const USERS: usize = 30;
    let in_room = |xml: String, room: usize| xml.replace("#a%", &format!("#{room}%"));
    let pairs = (0..4).flat_map(|room| (0..USERS).map(move |it| (format!("user{it}"), room)));
    let mut it = Takeover::of(&[], "");
    it.stream = Some(1);
    for (user, room) in pairs.clone() {
        it.user_sends(&in_room(join(&user, ""), room));
        it.room_sends(&in_room(present(&user, ""), room));
    }
    (it.inbox, it.to_users) = Default::default();
    let mut it = it.started();
    for (user, room) in pairs {
        it.room_sends(&in_room(present(&user, ""), room));
        it.room_sends(&format!(
            "<message from='irc@muc.test' to='{user}@a.test/r'><body>{room}</body></message>"
        ));
        it.wait(1);
    }
    assert!(it.to_users.iter().all(|it| !it.contains("unavailable")));
    assert_eq!(it.inbox.len(), 4 * USERS, "each join once, and no ping");
}

#[test]
fn contract_j3_the_old_copys_last_stanzas_do_not_count_as_the_new_commands() {
    let mut it = Takeover::of(&["amy"], "");
    it.runs_command = true;
    it = it.started();
    it.stream = Some(1);
    it.report("Goodbye");
    it.stream = Some(2);
    it.wait(60);
    assert!(it.presence("amy").is_empty());
}

fn private(user: &str, to: &str) -> String {
    format!("<message type='chat' from='{user}@a.test/phone' to='{to}@muc.test'/>")
}

#[test]
fn contract_j2_private_messages_wait_for_a_join_on_their_network_or_bounce() {
    for (seconds, arrives) in [(30, true), (430, false)] {
        let mut it = Takeover::of(&["amy"], "").started();
        let others = [private("bob", "joe%irc"), private("amy", "joe%other")];
        let own = [private("amy", "joe%irc"), private("amy", "irc")];
        own.iter().chain(&others).for_each(|xml| it.user_sends(xml));
        it.run(Network::HoldsName, seconds);
        assert_eq!(
            Vec::from_iter(it.inbox.extract_if(.., |xml| xml.starts_with("<message"))),
            others
        );
        it.run(Network::Open, 25);
        assert_eq!(if arrives { it.inbox } else { it.bounced }, own);
    }
}

#[test]
fn contract_j2_a_gateway_that_logs_in_silently_gets_no_message_before_it_accepts() {
    let mut it = Takeover::of(&["amy"], "").started();
    it.inbox.clear();
    let to_occupant = format!("<message type='chat' from='amy@a.test/r' to='{ROOM}/joe'/>");
    let sent = [to_occupant, message("waits")];
    sent.iter().for_each(|xml| it.user_sends(xml));
    it.wait(7);
    assert!(it.inbox.is_empty(), "{:?}", it.inbox);
    it.room_sends(&present("amy", ""));
    it.step();
    assert_eq!(it.inbox, sent);
}

#[test]
fn contract_j2_any_accepted_join_releases_private_messages() {
    let second = |xml: String| xml.replace("#a%", "#b%");
    let mut it = Takeover::of(&["amy"], "");
    it.stream = Some(1);
    it.user_sends(&second(join("amy", "")));
    it.room_sends(&second(present("amy", "")));
    it.replace();
    it.inbox.clear();
    it.user_sends(&message("waits"));
    it.user_sends(&private("amy", "one%irc"));
    it.wait(4);
    assert!(it.inbox.is_empty(), "{:?}", it.inbox);
    it.room_sends(&second(present("amy", "")));
    it.step();
    it.user_sends(&private("amy", "two%irc"));
    assert_eq!(
        it.inbox,
        [private("amy", "one%irc"), private("amy", "two%irc")]
    );
}

#[test]
fn contract_j1_an_instance_that_takes_no_traffic_is_told_of_a_leave() {
    for (is_active, leaves) in [(true, 0), (false, 1)] {
        let mut takeover = Takeover::of(&["amy"], "").started();
        takeover.room_sends(&present("amy", ""));
        takeover.is_active = is_active;
        takeover.step();
        takeover.inbox.clear();
        let xml = join("amy", "");
        let (amy, _) = UserRequest::parse(xml.as_bytes(), &stanzas_in(xml.as_bytes())[0]).unwrap();
        takeover.rooms.leave(&amy, takeover.now);
        takeover.step();
        let sent = takeover
            .inbox
            .iter()
            .filter(|xml| xml.contains("unavailable"));
        assert_eq!(sent.count(), leaves);
    }
}

#[test]
fn contract_j1_a_join_that_bounces_after_its_delivery_is_followed_by_a_leave() {
    let mut takeover = Takeover::of(&[], "").started();
    let xml = join("amy", "");
    takeover.user_sends(&xml);
    takeover.step();
    let (amy, _) = UserRequest::parse(xml.as_bytes(), &stanzas_in(xml.as_bytes())[0]).unwrap();
    takeover.rooms.join_bounced(&amy, false, takeover.now);
    takeover.step();
    assert_eq!(takeover.rooms.len(), 0);
    assert!(takeover.inbox.last().unwrap().contains("unavailable"));
}

#[test]
fn contract_j1_a_join_from_a_node_with_an_old_table_does_not_undo_a_later_leave() {
    for (revision, is_replayed) in [(1, false), (2, true)] {
        let mut takeover = Takeover::of(&["bob"], "").started();
        takeover.user_sends(&join("amy", ""));
        let Some((_, JoinChange::Put(mut late, protection))) = takeover.rooms.since(0).last()
        else {
            panic!("no join");
        };
        takeover.rooms.leave(&late.occupant, takeover.now);
        late.id.time += 1;
        late.location = JoinLocation {
            stream: InstanceStreamId(1, 0),
            connection: (NodeId(1), RegistrationId(1)),
            revision,
            ..late.location
        };
        takeover.inbox.clear();
        takeover
            .rooms
            .merge(JoinChange::Put(late, protection), takeover.now);
        takeover.wait(3);
        assert_eq!(
            takeover.inbox.iter().any(|xml| xml.contains("amy")),
            is_replayed
        );
    }
}

/// The thawed node has read the join for a connection that the instance has left since.
#[test]
fn contract_j1_a_join_for_an_earlier_connection_of_a_resumed_instance_is_followed_by_a_leave() {
    let mut thawed = Takeover::of(&["bob"], "").started();
    let mut room = Takeover::of(&["bob"], "").started();
    room.copy_to_another_node();
    room.resumptions = 1;
    room.step();
    let xml = join("amy", "");
    room.user_sends(&xml);
    let request = UserRequest::parse(xml.as_bytes(), &stanzas_in(xml.as_bytes())[0]).unwrap();
    room.rooms.leave(&request.0, room.now);
    let old = JoinLocation {
        revision: 1,
        ..thawed.location()
    };
    thawed.rooms.delivered(old, request, (thawed.now, 1000));
    let (_, late) = thawed.rooms.since(0).last().unwrap();
    room.rooms.merge(late, room.now);
    for (_, change) in room.rooms.since(0) {
        thawed.rooms.merge(change, thawed.now);
    }
    thawed.step();
    assert_eq!(room.rooms.len(), 1, "only Bob");
    let is_leave = |xml: &String| xml.contains("unavailable") && xml.contains("amy");
    assert!(thawed.inbox.iter().any(is_leave), "{:?}", thawed.inbox);
}

#[test]
fn contract_j1_a_join_that_was_refused_to_the_bare_jid_is_not_replayed() {
    let mut it = Takeover::of(&[], "").started();
    it.user_sends(&join("eve", ""));
    it.room_sends(&error("eve", "", "not-authorized"));
    it.replace();
    assert_eq!((it.presence("eve"), it.inbox.len()), (vec!["error"], 0));
}

#[test]
fn contract_j1_a_join_outlasts_a_slow_rooms_responses_to_an_earlier_join_and_leave() {
    let leave = format!("<presence type='unavailable' from='amy@a.test/r' to='{ROOM}/amy'/>");
    let absent = present("amy", "").replace("<presence", "<presence type='unavailable'");
    for (rounds, is_accepted) in [(1, true), (3, true), (1, false)] {
        let mut room = Takeover::of(&[], "").started();
        for _ in 0..rounds {
            room.user_sends(&join("amy", ""));
            room.user_sends(&leave);
        }
        room.user_sends(&join("amy", ""));
        for _ in 0..rounds {
            room.room_sends(&present("amy", ""));
            room.room_sends(&absent);
        }
        if is_accepted {
            room.room_sends(&present("amy", ""));
        }
        room.replace();
        assert_eq!(room.inbox.concat().contains("<presence"), is_accepted);
    }
}

/// The node of the first instance bounces a join that the second has taken, and keeps a leave.
#[test]
fn contract_j1_a_join_outlasts_the_responses_to_a_replay_that_has_bounced_elsewhere() {
    let mut room = Takeover::of(&[], "").started();
    room.user_sends(&join("amy", ""));
    let Some((_, JoinChange::Put(mut leave, protection))) = room.rooms.since(0).last() else {
        panic!("no join");
    };
    room.replace();
    (room.rooms).merge(JoinChange::End(leave.id, NO_STREAM), room.now);
    leave.id = leave.id.of_unsent_leave(0);
    (leave.phase, leave.exposure) = (JoinPhase::Refused, Exposure::Unsent);
    (room.rooms).merge(JoinChange::Put(leave, protection), room.now);
    room.wait(1);
    room.user_sends(&join("amy", ""));
    room.room_sends(&present("amy", ""));
    assert!(outlasts_a_late_response_to_a_leave(room));
}

#[test]
fn contract_j1_a_join_outlasts_the_response_to_a_leave_that_its_node_has_not_seen() {
    for (seconds, is_kept) in [(10, true), (130, false)] {
        let mut room = Takeover::of(&[], "").started();
        room.user_sends(&join("amy", ""));
        room.room_sends(&present("amy", ""));
        room.wait(seconds);
        assert_eq!(outlasts_a_late_response_to_a_leave(room), is_kept);
    }
}

fn outlasts_a_late_response_to_a_leave(mut room: Takeover) -> bool {
    room.room_sends(&present("amy", "").replace("<presence", "<presence type='unavailable'"));
    room.room_sends(&present("amy", ""));
    room.replace();
    room.inbox.concat().contains("<presence")
}

/// A node that was cut off has moved the join, and keeps a leave for the new instance.
#[test]
fn contract_j1_an_unsent_leave_is_sent_although_the_one_for_an_earlier_instance_has_ended() {
    let mut room = Takeover::of(&["amy"], "");
    let mut isolated = Takeover::of(&["amy"], "").started();
    let join = room.rooms.record.in_room(ROOM).next().unwrap().clone();
    for node in [&mut room, &mut isolated] {
        let leave = join.presence.leave();
        node.rooms.leave(&join.occupant, node.now);
        (node.rooms).keep_leave(Arc::clone(&join.occupant), &leave, node.now);
    }
    let mut room = room.started();
    assert_eq!((room.rooms.len(), room.inbox.len()), (0, 0));
    for (_, change) in isolated.rooms.since(0) {
        room.rooms.merge(change, room.now);
    }
    room.step();
    assert!(room.inbox.concat().contains("unavailable"));
}

#[test]
fn contract_j1_an_unsent_leave_reaches_a_successor_to_which_a_lost_node_may_have_replayed() {
    for loses_nodes in [false, true] {
        let mut room = Takeover::of(&["amy"], "");
        let join = room.rooms.record.in_room(ROOM).next().unwrap().clone();
        room.rooms.leave(&join.occupant, room.now);
        (room.rooms).keep_leave(Arc::clone(&join.occupant), &join.presence.leave(), room.now);
        room.loses_nodes = loses_nodes;
        let mut room = room.started();
        room.wait(60);
        let leaves = room.inbox.iter().filter(|it| it.contains("unavailable"));
        assert_eq!(
            (leaves.count(), room.rooms.len()),
            (usize::from(loses_nodes), 0)
        );
    }
}

/// The leave waits on the node that has read it, while its share moves to a node that has missed the join.
#[test]
fn contract_j1_an_instance_gets_a_leave_that_goes_to_a_node_which_has_missed_the_join() {
    for (stream, needs_another) in [(2, false), (3, true)] {
        let mut room = Takeover::of(&[], "").started();
        room.is_plain = true;
        room.policy = Policy::Recipient;
        room.user_sends(&join("amy", ""));
        room.room_sends(&present("amy", ""));
        room.step();
        let join = room.rooms.record.in_room(ROOM).next().unwrap().clone();
        room.rooms.start_transit(&join.occupant, 2, room.now);
        room.step();
        let mut other = Rooms::new(NodeId(7));
        for (_, change) in room.rooms.since(0) {
            other.merge(change, room.now);
        }
        let mut location = join.location;
        location.stream.1 = stream;
        other.delivered(location, (join.occupant, UserRequest::Leave), (room.now, 0));
        for (_, change) in other.since(0) {
            room.rooms.merge(change, room.now);
        }
        room.step();
        assert_eq!(room.inbox.concat().contains("unavailable"), needs_another);
    }
}

/// Only a node that was cut off had the user's first join, at the instance that is now here.
#[test]
fn contract_j1_an_instance_gets_a_leave_for_a_join_that_a_later_one_elsewhere_has_outdated() {
    for (later_stream, needs_leave) in [(2, false), (3, true)] {
        let mut isolated = Takeover::of(&[], "").started();
        isolated.user_sends(&join("amy", ""));
        let mut room = Takeover::of(&[], "").started();
        room.user_sends(&join("bob", ""));
        room.step();
        let (amy, request) = {
            let xml = join("amy", "");
            UserRequest::parse(xml.as_bytes(), &stanzas_in(xml.as_bytes())[0]).unwrap()
        };
        let mut location = room.location();
        location.stream.0 = later_stream;
        for request in [request, UserRequest::Leave] {
            (room.rooms).delivered(location, (Arc::clone(&amy), request), (room.now, 9));
        }
        for (_, mut change) in isolated.rooms.since(0) {
            if let JoinChange::Put(join, _) = &mut change {
                join.id.node = NodeId(7);
            }
            room.rooms.merge(change, room.now);
        }
        room.step();
        assert_eq!(room.inbox.concat().contains("unavailable"), needs_leave);
    }
}
