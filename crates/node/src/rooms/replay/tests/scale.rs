//! Takeovers and records with many joins.

#![allow(clippy::disallowed_types, reason = "these tests are not simulated")]

use std::collections::HashSet;

use switchyard_registry::NodeId;
use tokio::time::Instant;

use super::fixture::{Takeover, error, present};
use crate::instances::InstanceStreamId;
use crate::rooms::guards::attempts::TICK;
use crate::rooms::{JoinChange, JoinId, Rooms};

fn crowd(count: usize) -> (Takeover, Vec<String>) {
    let users = Vec::from_iter((0..count).map(|number| format!("user{number}")));
    let takeover = Takeover::of(&Vec::from_iter(users.iter().map(String::as_str)), "");
    (takeover.started(), users)
}

#[test]
fn contract_j3_joins_wait_for_an_instance_that_responds_after_the_whole_read() {
    let (mut takeover, users) = crowd(100);
    takeover.wait(90);
    for user in &users {
        takeover.room_sends(&present(user, ""));
        assert_eq!(takeover.presence(user), ["present"]);
    }
    let (mut ignored, _) = crowd(100);
    ignored.wait(110);
    assert!(
        users
            .iter()
            .all(|user| ignored.presence(user) == ["removed"])
    );
}

#[test]
fn joins_far_back_in_the_queue_are_not_checked_at_each_tick() {
    let (mut takeover, users) = crowd(3000);
    takeover.room_sends(&present(&users[0], ""));
    takeover.step();
    let due = takeover
        .rooms
        .domains
        .values()
        .flat_map(|domain| &domain.due);
    assert_eq!(
        due.filter(|(at, _)| *at <= takeover.now + TICK).count(),
        1001
    );
}

#[test]
fn contract_j3_joins_do_not_end_while_the_changes_of_their_takeover_still_arrive() {
    let users = ["amy", "bob", "cy", "dan", "eve", "fay", "gus"];
    let successor = Takeover::of(&users, "").started();
    let mut other = Takeover::of(&users, "");
    (other.stream, other.is_local) = (successor.stream, false);
    for (_, change) in successor.rooms.since(0).take(6) {
        other.wait(8);
        other.rooms.merge(change, other.now);
    }
    assert_eq!(other.rooms.len(), 7);
    other.wait(11);
    assert_eq!(other.rooms.len(), 6);
    assert_eq!(other.presence("gus"), ["removed"]);
}

#[test]
fn contract_j5_removals_come_first_and_departures_wait_for_their_route() {
    let (mut takeover, users) = crowd(400);
    takeover.is_clear = false;
    for (index, user) in users.iter().enumerate() {
        match index % 4 {
            0 => takeover.room_sends(&present(user, "")),
            _ => takeover.room_sends(&error(user, "", "forbidden")),
        }
        if index % 50 == 0 {
            takeover.step();
        }
    }
    takeover.wait(5);
    let unavailable = takeover
        .to_users
        .drain(..)
        .filter(|xml| xml.contains("'unavailable'"));
    assert_eq!(
        Vec::from_iter(unavailable.map(|xml| xml.contains("'333'"))),
        [true; 300]
    );
    takeover.is_clear = true;
    let mut departures = HashSet::new();
    for _ in 0..60 {
        takeover.step();
        assert!(takeover.to_users.len() <= 1024);
        assert!(
            takeover
                .to_users
                .drain(..)
                .all(|xml| departures.insert(xml))
        );
    }
    assert_eq!(departures.len(), 300 * 100);
    assert_eq!(takeover.rooms.notices.departures.next_due(), None);
}

#[test]
fn contract_j4_replication_settles_after_more_ends_than_a_node_remembers() {
    let (mut nodes, now) = ([0, 1].map(|id| Rooms::new(NodeId(id))), Instant::now());
    let end = |rooms: &mut Rooms, time| {
        let id = JoinId {
            time,
            node: NodeId(0),
        };
        rooms.merge(JoinChange::End(id, InstanceStreamId(1, 0)), now);
    };
    (0..70_000).for_each(|time| end(&mut nodes[0], time));
    let (first, _) = nodes[0].since(0).next().unwrap();
    assert!(nodes[0].record.has_all_after(first - 1) && !nodes[0].record.has_all_after(first - 2));
    // The second node has restarted. More joins end while the record is on its way there.
    let (mut copied, mut sent) = ([0; 2], 0);
    for round in 0..6 {
        let requests = [0, 1].map(|from| Vec::from_iter(nodes[from].since(copied[from])));
        if round == 0 {
            (70_000..70_200).for_each(|time| end(&mut nodes[0], time));
        }
        sent = requests.iter().map(Vec::len).sum();
        for (from, changes) in requests.into_iter().enumerate() {
            for (position, change) in changes {
                nodes[1 - from].merge(change, now);
                copied[from] = position;
            }
        }
    }
    assert_eq!(sent, 0);
}

#[test]
fn contract_j4_leaves_in_transit_do_not_evict_the_ends_of_joins() {
    let (mut rooms, now) = (Rooms::new(NodeId(0)), Instant::now());
    let ids = (0..60_000).map(|time| JoinId {
        time,
        node: NodeId(0),
    });
    for id in ids.clone().flat_map(|id| [id, id.of_leave_in_transit()]) {
        rooms.merge(JoinChange::End(id, InstanceStreamId(1, 0)), now);
    }
    assert!(rooms.record.has_all_after(0));
    assert_eq!(rooms.since(0).count(), ids.count());
}

#[test]
fn contract_j1_the_ends_in_an_old_file_do_not_evict_recent_ones() {
    let (mut rooms, now) = (Rooms::new(NodeId(0)), Instant::now());
    let id = |time| JoinId {
        time,
        node: NodeId(0),
    };
    // A starting node copies the record of a running one, and then merges its own file.
    for time in (200..70_200).chain(0..70_000) {
        rooms.merge(JoinChange::End(id(time), InstanceStreamId(1, 0)), now);
    }
    assert!((70_000..70_200).all(|time| !rooms.record.is_unknown(id(time))));
}
