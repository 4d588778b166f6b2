//! Gaps of the uplink, and nodes that are lost or impaired.

use std::sync::Arc;

use switchyard_listener::Domain;
use switchyard_registry::{NodeId, Policy};

use super::fixture::{HOLD, MUC, ROOM, Takeover, error, join, present, uplink};
use crate::rooms::guards::gate_order::GateOrder;
use crate::rooms::{DomainView, JoinChange, RoomInstance, Rooms, UserRequest};
use crate::stanzas::stanzas_in;

/// A running instance with so many users in its room.
fn room_of(users: usize) -> Takeover {
    let mut room = Takeover::of(&[], "").started();
    for user in (0..users).map(|number| format!("user{number}")) {
        room.user_sends(&join(&user, ""));
        room.room_sends(&present(&user, ""));
    }
    room.wait(5);
    assert_eq!(take_checks(&mut room), 0);
    room
}

fn copy(from: &Takeover, to: &mut Takeover) {
    for (_, change) in from.rooms.since(0) {
        to.rooms.merge(change, to.now);
    }
}

fn take_checks(room: &mut Takeover) -> usize {
    room.to_users
        .drain(..)
        .filter(|stanza| stanza.contains("'groupchat'"))
        .count()
}

#[test]
fn contract_j3_the_holder_checks_sessions_after_each_gap_and_only_then() {
    for sees_gap in [false, true] {
        let mut room = room_of(1);
        for (open, checks, case) in [
            (uplink(0, 2, 2), 1, "the server restarts"),
            (uplink(1, 1, 2), 0, "a handover to another node"),
            (uplink(0, 3, 2), 0, "a handover without a gap"),
            (uplink(0, 4, 2), 1, "a reconnect that keeps the epoch"),
            (uplink(1, 2, 3), 0, "another node checks"),
            (uplink(0, 5, 4), 1, "the holder dies"),
        ] {
            room.uplink.take_if(|_| sees_gap);
            room.step();
            room.uplink = Some(open);
            room.wait(10);
            assert_eq!(
                (take_checks(&mut room), room.rooms.len()),
                (checks, 1),
                "{case}"
            );
        }
    }
}

#[test]
fn contract_j3_a_successor_repeats_the_checks_that_were_due_just_before_the_handover() {
    for (seconds, checks) in [(0, 1), (2, 1), (9, 1), (15, 0)] {
        let mut room = room_of(1);
        room.uplink = Some(uplink(1, 2, 2));
        room.step();
        room.wait(seconds);
        room.uplink = None;
        room.step();
        room.uplink = Some(uplink(0, 3, 2));
        room.wait(60);
        assert_eq!(take_checks(&mut room), checks, "after {seconds} s");
    }
}

#[test]
fn contract_j3_a_starting_node_checks_the_joins_that_have_no_instance() {
    for has_instance in [false, true] {
        let mut room = room_of(1);
        room.uplink = Some(uplink(1, 2, 2));
        room.wait(20);
        room.stream.take_if(|_| !has_instance);
        room.rooms.note_start(false);
        room.wait(2);
        room.uplink = Some(uplink(0, 3, 2));
        room.stream = Some(3);
        room.step();
        room.room_sends(&present("user0", ""));
        room.wait(5);
        assert_eq!(take_checks(&mut room), usize::from(!has_instance));
    }
}

#[test]
fn contract_j3_a_join_is_checked_if_its_acceptance_may_have_been_lost_with_a_connection() {
    for resumptions in [0, 1] {
        let mut room = room_of(0);
        room.user_sends(&join("amy", ""));
        room.step();
        room.resumptions = resumptions;
        room.uplink = Some(uplink(0, 2, 2));
        room.wait(10);
        assert_eq!(take_checks(&mut room) as u64, resumptions);
    }
}

#[test]
fn contract_j3_session_checks_are_paced_and_bounded_while_the_uplink_flaps() {
    let mut room = room_of(500);
    let mut total = 0;
    for epoch in 2..102 {
        room.uplink = Some(uplink(0, epoch.into(), epoch));
        for _ in 0..12 {
            room.step();
            let checks = take_checks(&mut room);
            assert!(checks <= 200);
            total += checks;
        }
    }
    assert!((500..=14 * 500).contains(&total), "{total} in five minutes");
    // The last gap gets its checks too, once the route has no backlog.
    (room.uplink, room.is_clear) = (Some(uplink(0, 200, 200)), false);
    room.wait(31);
    assert_eq!(take_checks(&mut room), 0);
    room.is_clear = true;
    room.wait(60);
    assert_eq!(take_checks(&mut room), 500);
}

#[test]
fn contract_j3_the_timers_of_an_impaired_node_end_no_join() {
    let mut requested = room_of(0);
    requested.user_sends(&join("amy", ""));
    let orphaned = || Takeover::of(&["amy"], "");
    for mut room in [requested, orphaned(), orphaned().started()] {
        let head = room.rooms.head();
        room.is_impaired = true;
        room.wait(900);
        room.is_impaired = false;
        // The other nodes' changes get time to arrive.
        room.wait(5);
        assert!(room.rooms.head() == head && room.to_users.is_empty());
        room.wait(900);
        assert_eq!(room.rooms.len(), 0);
    }
}

#[test]
fn contract_j7_an_instance_that_ends_with_its_node_quorum_or_uplink_does_not_count() {
    for lost in ["node", "quorum", "uplink"] {
        let mut room = Takeover::of(&["amy"], "").started();
        room.loses_nodes = lost == "node";
        for round in 0..12 {
            let (stream, open) = (room.stream.take(), room.uplink);
            room.is_impaired = lost == "quorum";
            room.uplink.take_if(|_| lost == "uplink");
            room.step();
            (room.stream, room.uplink, room.is_impaired) = (stream, open, false);
            room.replace();
            assert!(room.inbox.concat().contains("<presence"), "{lost}, {round}");
        }
        room.room_sends(&present("amy", ""));
        assert_eq!(room.presence("amy"), ["present"], "{lost}");
    }
}

#[test]
fn contract_j7_the_first_crash_counts_also_without_an_uplink() {
    let mut room = room_of(0);
    let open = room.uplink.take();
    room.user_sends(&join("bad", ""));
    for crash in 1..=3 {
        room.stream = None;
        room.step();
        assert_eq!(room.rooms.len(), usize::from(crash < 3));
        (room.stream, room.uplink) = (Some(2 + crash), open);
        room.wait(1);
    }
}

#[test]
fn contract_j3_a_join_that_waited_through_a_gap_gets_a_check_and_a_later_one_does_not() {
    let mut room = room_of(1);
    (room.stream, room.uplink) = (None, Some(uplink(0, 2, 2)));
    room.wait(5);
    room.stream = Some(3);
    room.step();
    for (user, checks) in [("queued", 2), ("later", 0)] {
        room.user_sends(&join(user, ""));
        room.room_sends(&present("user0", ""));
        room.room_sends(&present(user, ""));
        room.wait(5);
        assert_eq!(take_checks(&mut room), checks, "{user}");
    }
}

#[test]
fn contract_j2_the_old_instance_gets_a_leave_if_its_user_joins_on_another_node() {
    let (mut old, mut new) = (room_of(1), Takeover::of(&[], ""));
    (new.rooms, new.stream) = (Rooms::new(NodeId(1)), Some(3));
    copy(&old, &mut new);
    new.user_sends(&join("user0", ""));
    copy(&new, &mut old);
    let sent = old.rooms.take_for_instances();
    assert_eq!(sent.len(), 1);
    assert!(sent[0].bytes.starts_with(b"<presence type='unavailable'"));
}

#[test]
fn contract_j1_a_bounce_ends_a_replayed_join_unless_a_room_has_accepted_it() {
    for is_accepted in [false, true] {
        let mut room = Takeover::of(&[], "").started();
        room.user_sends(&join("amy", ""));
        if is_accepted {
            room.room_sends(&present("amy", ""));
        }
        room.replace();
        let occupant = room.rooms.record.in_room(ROOM).next();
        let occupant = Arc::clone(&occupant.unwrap().occupant);
        room.rooms.join_bounced(&occupant, false, room.now);
        assert_eq!(room.rooms.len(), usize::from(is_accepted));
    }
}

#[test]
fn contract_j1_a_join_that_is_replayed_again_after_its_leave_gets_another() {
    let mut old = Takeover::of(&["amy"], "").started();
    let mut new = Takeover::of(&[], "");
    (new.rooms, new.stream) = (Rooms::new(NodeId(1)), old.stream);
    copy(&old, &mut new);
    old.user_sends(&format!(
        "<presence type='unavailable' from='amy@a.test/r' to='{ROOM}/amy'/>"
    ));
    new.step();
    new.room_sends(&present("amy", ""));
    assert!(std::mem::take(&mut new.inbox)[0].contains(MUC));
    copy(&old, &mut new);
    new.step();
    assert!(new.inbox.iter().any(|it| it.contains("'unavailable'")));
}

#[test]
fn contract_j1_a_node_that_has_missed_a_move_and_a_leave_undoes_its_replay() {
    for joins_again in [false, true] {
        let (old, mut new) = (Takeover::of(&["amy"], ""), Takeover::of(&[], ""));
        (new.rooms, new.resumptions) = (Rooms::new(NodeId(1)), 1);
        copy(&old, &mut new);
        let mut old = old.started();
        old.room_sends(&present("amy", ""));
        old.user_sends(&format!(
            "<presence type='unavailable' from='amy@a.test/r' to='{ROOM}/amy'/>"
        ));
        if joins_again {
            old.user_sends(&join("amy", ""));
            old.room_sends(&present("amy", ""));
        }
        let mut new = new.started();
        new.room_sends(&present("amy", ""));
        assert!(std::mem::take(&mut new.inbox)[0].contains(MUC));
        let changes = old.rooms.since(0).map(|(_, change)| change);
        (new.rooms).merge_remote(changes, |_, change| Some(change), new.now);
        new.step();
        let gets_leave = new.inbox.iter().any(|it| it.contains("'unavailable'"));
        assert_eq!(gets_leave, !joins_again, "{:?}", new.inbox);
    }
}

#[test]
fn contract_j4_an_uncopied_join_of_a_resumable_instance_ends_unless_that_has_moved() {
    let (mut room, domain) = (room_of(1), Domain::prepare("muc.test").unwrap());
    assert_eq!(room.rooms.end_uncopied(&domain, 0, room.now).len(), 1);
    room.step();
    assert!(room.inbox.iter().any(|it| it.contains("'unavailable'")));
    let mut room = room_of(1);
    room.is_local = false;
    room.step();
    assert!(room.rooms.end_uncopied(&domain, 0, room.now).is_empty());
    let stream = room.location().stream;
    room.rooms.count_end(&domain, stream, None, room.now);
    assert_eq!(room.rooms.end_uncopied(&domain, 0, room.now).len(), 1);
}

#[test]
fn contract_j1_a_replay_stands_in_only_for_the_join_that_it_repeats() {
    let is_replayed = |takeover: &Takeover, password, since| {
        let xml = join("amy", password).into_bytes();
        let Some((amy, UserRequest::Join(join))) = UserRequest::parse(&xml, &stanzas_in(&xml)[0])
        else {
            panic!("no join");
        };
        takeover.rooms.is_replayed(&amy, &join, since)
    };
    let [first, corrected] = ["<password>a</password>", "<password>b</password>"];
    let leave = format!("<presence type='unavailable' from='amy@a.test/r' to='{ROOM}/amy'/>");
    let mut takeover = Takeover::of(&["amy"], first).started();
    for _before_and_after_the_leave in 0..2 {
        assert!(is_replayed(&takeover, first, 0));
        assert!(!is_replayed(&takeover, corrected, 0));
        assert!(!is_replayed(&takeover, first, 1_000_000));
        takeover.user_sends(&leave);
    }

    // This stream is a plain one.
    takeover.stream = Some(0);
    takeover.user_sends(&join("amy", corrected));
    assert!(is_replayed(&takeover, corrected, 0));
    takeover.room_sends(&error("amy", "/r", "not-authorized"));
    assert!(!is_replayed(&takeover, corrected, 0));
}

#[test]
fn contract_j2_a_private_message_waits_at_a_resumed_stream_before_the_replay_continues() {
    let mut room = Takeover::of(&["amy"], "").started();
    room.copy_to_another_node();
    room.resumptions = 1;
    room.inbox.clear();
    let private =
        "<message type='chat' from='amy@a.test/r' to='bob%irc@muc.test'><body>hi</body></message>";
    room.user_sends(private);
    room.wait(1);
    assert!(room.inbox.iter().all(|xml| xml != private));
    room.room_sends(&present("amy", ""));
    room.step();
    assert!(room.inbox.iter().any(|xml| xml == private));
    assert!(room.rooms.replays.logins.is_empty());
}

/// A node hears of a move before its table lists the new instance, and has a stanza for the old one.
#[test]
fn contract_j2_a_join_returns_to_its_old_instance_only_if_the_table_shows_the_new_ones_end() {
    use Policy::{Local, Recipient, Sender, Standby};
    for policy in [Local, Sender, Recipient, Standby] {
        for (revision, returns) in [(2, false), (4, true)] {
            let (mut old, mut new) = (room_of(1), Takeover::of(&[], ""));
            new.rooms = Rooms::new(NodeId(1));
            copy(&old, &mut new);
            new.stream = Some(3);
            new.step();
            copy(&new, &mut old);
            let Some((_, JoinChange::Put(join, _))) = old.rooms.since(0).next() else {
                panic!("no join");
            };
            assert_eq!(join.location.revision, 3);
            let member = RoomInstance {
                stream: old.location().stream,
                connection: old.location().connection,
                is_connected: true,
                is_active: true,
                is_local: true,
                runs_command: false,
                rejoin: Some(HOLD),
            };
            let view = DomainView {
                members: vec![member],
                policy,
                serving: &|_| Some(0),
                revision,
                is_settled: true,
                is_impaired: false,
                uplinks: Vec::new(),
                is_server_silent: false,
                has_node_survived: &|_| true,
                node_rank: 0,
            };
            old.rooms.catch_up(&join.occupant, &member, &view, old.now);
            let bounces = old.rooms.has_moved_from(&join.occupant, member.stream);
            let stream = old.rooms.record.get(join.id).unwrap().location.stream;
            assert_eq!(
                (stream == member.stream, bounces),
                (returns, !returns),
                "{policy:?} at revision {revision}"
            );
        }
    }
}

#[test]
fn contract_j3_the_holder_of_the_uplink_is_the_first_to_end_a_lost_join() {
    // Node 1 looks at a join whose instance was on node 0.
    let time_until_told = |holder| {
        let mut room = Takeover::of(&["amy"], "");
        room.copy_to_another_node();
        room.uplink = Some(uplink(holder, 2, 1));
        let start = room.now;
        while !room.to_users.iter().any(|it| it.contains("'unavailable'")) {
            assert!(room.now < start + 2 * HOLD);
            room.step();
        }
        room.now - start
    };
    assert!(HOLD <= time_until_told(1) && time_until_told(1) < time_until_told(0));
    assert_eq!(time_until_told(2), time_until_told(0));
}

fn take_removals(room: &mut Takeover) -> usize {
    let stanzas = room.to_users.drain(..);
    stanzas.filter(|it| it.contains("code='333'")).count()
}

#[test]
fn contract_j3_hold_ends_no_join_while_the_server_is_silent() {
    for has_successor in [false, true] {
        let mut room = Takeover::of(&["amy"], "");
        room.is_server_silent = true;
        room.wait(2 * HOLD.as_secs() as u32);
        assert_eq!((take_removals(&mut room), room.rooms.len()), (0, 1));
        (room.is_server_silent, room.stream) = (false, has_successor.then_some(2));
        room.wait(2);
        assert_eq!(take_removals(&mut room), usize::from(!has_successor));
        assert_eq!(room.inbox.len(), usize::from(has_successor));
    }
}

#[test]
fn contract_j3_the_next_holder_repeats_the_notices_that_a_gap_can_have_swallowed() {
    for (seconds, next, is_back, notices, case) in [
        (30, uplink(1, 2, 2), false, 1, "the holder dies"),
        (30, uplink(1, 2, 2), true, 0, "the user has joined again"),
        (30, uplink(1, 2, 1), false, 0, "a handover without a gap"),
        (30, uplink(2, 2, 2), false, 0, "another node repeats them"),
        (
            45,
            uplink(1, 2, 2),
            false,
            0,
            "the uplink has outlived them",
        ),
    ] {
        let [mut holder, mut room] = [(); 2].map(|()| Takeover::of(&["amy"], ""));
        room.copy_to_another_node();
        room.step();
        holder.wait(HOLD.as_secs() as u32);
        assert_eq!(take_removals(&mut holder), 1);
        copy(&holder, &mut room);
        room.wait(seconds);
        if is_back {
            room.stream = Some(2);
            room.user_sends(&join("amy", ""));
            room.room_sends(&present("amy", ""));
        }
        room.uplink = None;
        room.wait(100);
        room.uplink = Some(next);
        room.wait(60);
        assert_eq!(take_removals(&mut room), notices, "{case}");
        assert_eq!(room.rooms.domains().count(), usize::from(is_back), "{case}");
    }
}

#[test]
fn contract_j4_a_gap_brings_no_notice_for_a_join_that_a_full_record_has_forgotten() {
    let mut room = Takeover::of(&["amy", "bob"], "");
    room.rooms.limit = room.rooms.record.bytes();
    room.step();
    assert_eq!(room.rooms.len(), 1);
    room.uplink = Some(uplink(0, 2, 2));
    room.wait(2);
    assert_eq!(take_removals(&mut room), 0);
}

#[test]
fn contract_j3_a_join_that_has_waited_for_a_new_instance_after_a_gap_is_checked() {
    for (after_gap, after_start, checks) in [(10, 1, 1), (10, 5, 0), (70, 1, 0)] {
        let mut room = room_of(1);
        room.uplink = Some(uplink(0, 2, 2));
        room.wait(after_gap);
        assert_eq!(take_checks(&mut room), 1);
        room.replace();
        room.room_sends(&present("user0", ""));
        room.wait(after_start);
        room.user_sends(&join("amy", ""));
        room.room_sends(&present("amy", ""));
        room.wait(10);
        assert_eq!(take_checks(&mut room), checks, "{after_gap} {after_start}");
    }
}

#[test]
fn contract_d2_a_private_message_keeps_its_place_at_the_gate_of_another_join() {
    let private = |id| format!("<message from='amy@a.test/r' to='bob%irc@muc.test' id='{id}'/>");
    let other_room = |xml: String| xml.replace("#a%", "#b%");
    for is_reported_late in [false, true] {
        let mut it = Takeover::of(&["amy"], "");
        it.stream = Some(1);
        it.user_sends(&other_room(join("amy", "")));
        it.room_sends(&other_room(present("amy", "")));
        it.replace();
        it.user_sends(&private("newer"));
        let report = |rooms: &mut Rooms| {
            let mut joins = rooms
                .domains
                .values()
                .flat_map(|domain| domain.joins.keys());
            let other = *joins.find(|id| !rooms.gates.has_stanzas(**id)).unwrap();
            let checksums = vec![crc32fast::hash(private("older").as_bytes())];
            rooms.merge_order(
                other,
                GateOrder {
                    moves: 0,
                    checksums,
                },
            );
        };
        if !is_reported_late {
            report(&mut it.rooms);
        }
        it.user_sends(&private("older"));
        if is_reported_late {
            report(&mut it.rooms);
        }
        it.inbox.clear();
        it.room_sends(&present("amy", ""));
        it.step();
        it.inbox.retain(|stanza| stanza.starts_with("<message"));
        assert_eq!(it.inbox, [private("older"), private("newer")]);
    }
}
