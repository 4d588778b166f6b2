//! Joins that make the instance crash.

use fastrand::Rng;
use switchyard_listener::internal::COMMAND_NOT_RUNNING;
use switchyard_listener::{Domain, Tree};
use switchyard_registry::Policy;

use super::fixture::{HOLD, STEP, Takeover, error, join, message, present};
use crate::instances::Failure;
use crate::rooms::{DomainView, JoinChange, RoomInstance};

/// When a gateway crashes on a join.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Crash {
    AtOnce,
    /// Its responses to the whole read are lost too.
    BeforeWriting,
    /// So many steps after it has accepted the join.
    After(u32),
    /// Each takes two seconds longer than the last.
    EverLater,
    /// After so many steps each, in turn.
    Varying([u32; 3]),
}

fn fail(takeover: &mut Takeover) {
    let (domain, stream) = (
        Domain::prepare("muc.test").unwrap(),
        takeover.location().stream,
    );
    takeover
        .rooms
        .count_end(&domain, stream, Some(takeover.failure), takeover.now + STEP);
}

/// Runs gateways that crash on the joins of users named `bad…`, and returns how many have.
fn run(takeover: &mut Takeover, crash: Crash, changes_nodes: bool) -> u32 {
    let (mut crashes, mut dies_at) = (0, None);
    for step in 0..8000 {
        let mut responses = Vec::new();
        for stanza in std::mem::take(&mut takeover.inbox) {
            let tree = Tree::read(stanza.as_bytes()).unwrap();
            let (user, _) = tree.attribute("from").unwrap().split_once('@').unwrap();
            if dies_at == Some(step) || tree.attribute("type").is_some() {
                continue;
            }
            responses.push(present(user, ""));
            match crash {
                _ if !user.starts_with("bad") => continue,
                Crash::AtOnce => drop(responses.pop()),
                Crash::BeforeWriting => responses.clear(),
                Crash::After(steps) => drop(dies_at.get_or_insert(step + steps)),
                Crash::Varying(steps) => {
                    dies_at.get_or_insert(step + steps[crashes as usize % 3]);
                }
                Crash::EverLater => drop(dies_at.get_or_insert(step + 8 * (crashes + 1))),
            }
            dies_at.get_or_insert(step);
        }
        responses.iter().for_each(|xml| takeover.room_sends(xml));
        let dies = dies_at.take_if(|at| *at == step).is_some();
        crashes += u32::from(dies);
        if dies {
            fail(takeover);
        }
        match (dies, changes_nodes) {
            (false, _) => takeover.step(),
            (true, false) => takeover.replace(),
            (true, true) => takeover.move_to_another_node(),
        }
    }
    crashes
}

#[test]
fn contract_j7_the_third_crash_ends_a_join_before_any_instance_returns() {
    let mut takeover = Takeover::of(&["amy"], "").started();
    takeover.room_sends(&present("amy", ""));
    takeover.wait(3);
    takeover.user_sends(&join("bad", ""));
    for crash in 1..=3 {
        takeover.inbox.clear();
        takeover.stream = None;
        takeover.step();
        let is_told = takeover.to_users.concat().contains("The service failed");
        assert_eq!(is_told, crash == 3, "{crash}");
        takeover.stream = Some(2 + crash);
        takeover.step();
        takeover.room_sends(&present("amy", ""));
        // With equal delays, Amy would be a suspect too, and go first.
        takeover.wait(3 + 2 * crash as u32);
    }
    assert!(!takeover.presence("amy").contains(&"removed"));
}

#[test]
fn contract_j7_a_crash_counts_if_its_node_is_lost_before_the_next_replay() {
    let mut takeover = Takeover::of(&["amy"], "").started();
    takeover.room_sends(&present("amy", ""));
    takeover.inbox.clear();
    takeover.wait(3);
    takeover.user_sends(&join("bad", ""));
    takeover.loses_nodes = true;
    assert_eq!(run(&mut takeover, Crash::AtOnce, true), 3);
    assert_eq!(takeover.presence("bad"), ["removed"]);
    assert!(!takeover.presence("amy").contains(&"removed"));
}

#[test]
fn contract_j7_a_restart_of_the_node_does_not_make_an_old_join_the_first_suspect() {
    let mut takeover = Takeover::of(&["amy"], "");
    takeover.stream = Some(1);
    takeover.wait(700);
    takeover.loses_nodes = true;
    takeover.move_to_another_node();
    takeover.user_sends(&join("bad", ""));
    assert_eq!(run(&mut takeover, Crash::BeforeWriting, false), 3);
    assert_eq!(takeover.presence("bad"), ["removed"]);
    assert!(!takeover.presence("amy").contains(&"removed"));
}

#[test]
fn contract_j7_a_late_crash_counts_with_its_delay_if_its_node_is_lost() {
    for seconds in [3, 30, 100] {
        let mut takeover = Takeover::of(&["amy", "bad"], "");
        takeover.stream = Some(1);
        takeover.wait(700);
        takeover.replace();
        takeover.loses_nodes = true;
        let crashes = run(&mut takeover, Crash::After(4 * seconds), true);
        assert_eq!(crashes, 3, "{seconds} s");
        assert_eq!(takeover.presence("bad").last(), Some(&"removed"));
        assert_eq!(takeover.rooms.len(), 1, "{seconds} s");
    }
}

#[test]
fn contract_j7_a_join_ends_after_three_crashes_and_the_others_stay() {
    for seed in 0..200 {
        let mut random = Rng::with_seed(seed);
        let kinds = [
            Crash::AtOnce,
            Crash::BeforeWriting,
            Crash::After(random.u32(..5)),
        ];
        let (crash, is_new) = (kinds[seed as usize % 3], random.bool());
        // Among more suspects, only a crash at once singles its join out.
        let count = random.usize(..if seed % 3 == 0 { 40 } else { 5 });
        let others = Vec::from_iter((0..count).map(|number| format!("user{number}")));
        let mut users = Vec::from_iter(others.iter().map(String::as_str));
        if !is_new {
            users.insert(random.usize(..=count), "bad");
        }
        let mut takeover = Takeover::of(&users, "");
        takeover.stream = Some(1);
        takeover.wait(random.u32(..3));
        match is_new {
            true => takeover.user_sends(&join("bad", "")),
            false => takeover.replace(),
        }
        let crashes = run(&mut takeover, crash, random.bool());
        assert!((2..=3).contains(&crashes), "seed {seed}: {crashes}");
        assert_eq!(
            takeover.presence("bad").last(),
            Some(&"removed"),
            "seed {seed}"
        );
        assert!(
            takeover
                .to_users
                .concat()
                .contains("<status>The service failed")
        );
        for user in &others {
            let told = takeover.presence(user);
            assert!(
                told.contains(&"present") && !told.contains(&"removed"),
                "seed {seed}: {user}"
            );
        }
        assert_eq!(takeover.rooms.len(), count, "seed {seed}");
    }
}

#[test]
fn contract_j7_a_join_ends_after_three_crashes_that_follow_it_with_the_same_delay() {
    for steps in (4..20).chain([40, 80, 200]) {
        // With 0, the others have joined in the same instant.
        for seconds in [0, 2, 70] {
            let mut takeover = Takeover::of(&[], "").started();
            for user in ["amy", "bob"] {
                takeover.user_sends(&join(user, ""));
                takeover.room_sends(&present(user, ""));
            }
            takeover.wait(seconds);
            takeover.user_sends(&join("bad", ""));
            let case = format!("{steps} steps, {seconds} s");
            assert_eq!(run(&mut takeover, Crash::After(steps), false), 3, "{case}");
            assert_eq!(takeover.presence("bad").last(), Some(&"removed"), "{case}");
            assert_eq!(takeover.rooms.len(), 2, "{case}");
        }
    }
}

#[test]
fn contract_j7_an_old_join_that_crashes_only_when_replayed_ends_after_three() {
    for seconds in [3, 6, 8, 30, 59, 61, 590] {
        let mut takeover = Takeover::of(&["amy", "bad", "bob"], "");
        takeover.stream = Some(1);
        takeover.wait(700);
        takeover.replace();
        let crashes = run(&mut takeover, Crash::After(4 * seconds), false);
        assert_eq!(crashes, 3, "{seconds} s");
        assert_eq!(takeover.presence("bad").last(), Some(&"removed"));
        assert_eq!(takeover.rooms.len(), 2, "{seconds} s");
    }
}

#[test]
fn contract_j7_three_failures_of_a_command_end_old_joins_too() {
    let mut takeover = Takeover::of(&["bad"], "");
    takeover.stream = Some(1);
    takeover.wait(700);
    takeover.replace();
    takeover.failure = Failure::Reported;
    assert_eq!(run(&mut takeover, Crash::Varying([12, 80, 40]), false), 3);
    assert_eq!(takeover.presence("bad").last(), Some(&"removed"));
}

#[test]
fn contract_j7_scheduled_restarts_delay_no_join() {
    let mut takeover = Takeover::of(&["amy"], "").started();
    for round in 1..=5 {
        assert!(takeover.inbox.concat().contains("<presence"), "{round}");
        takeover.room_sends(&present("amy", ""));
        takeover.wait(601);
        takeover.replace();
    }
}

#[test]
fn contract_j7_restarts_on_a_timer_end_no_join() {
    for period in (8..60).chain([230, 250, 2000]) {
        let mut takeover = Takeover::of(&[], "").started();
        takeover.user_sends(&join("amy", ""));
        for step in 1..=8 * period {
            if std::mem::take(&mut takeover.inbox)
                .concat()
                .contains("<presence")
            {
                takeover.room_sends(&present("amy", ""));
            }
            match step % period {
                0 => takeover.replace(),
                _ => takeover.step(),
            }
        }
        assert!(!takeover.presence("amy").contains(&"removed"), "{period}");
    }
}

#[test]
fn contract_j7_quick_restarts_on_a_timer_end_none_of_many_joins() {
    let names = Vec::from_iter((0..40).map(|number| format!("user{number}")));
    for period in 8..30 {
        let users = Vec::from_iter(names.iter().map(String::as_str));
        let mut takeover = Takeover::of(&users, "").started();
        for step in 1..=8 * period + 80 {
            for stanza in std::mem::take(&mut takeover.inbox) {
                let tree = Tree::read(stanza.as_bytes()).unwrap();
                let (user, _) = tree.attribute("from").unwrap().split_once('@').unwrap();
                if tree.attribute("type").is_none() {
                    takeover.room_sends(&present(user, ""));
                }
            }
            match step % period == 0 && step <= 8 * period {
                true => takeover.replace(),
                false => takeover.step(),
            }
        }
        assert!(!takeover.to_users.concat().contains("'333'"), "{period}");
        assert_eq!(takeover.rooms.len(), names.len(), "{period}");
    }
}

#[test]
fn contract_j7_a_rolling_restart_delays_no_older_join() {
    let mut takeover = Takeover::of(&["amy"], "").started();
    for round in 1..=6 {
        assert!(takeover.inbox.concat().contains("<presence"), "{round}");
        takeover.room_sends(&present("amy", ""));
        assert_eq!(takeover.presence("amy"), vec!["present"; round]);
        // Equal intervals make it a suspect, and the tests above show that it stays.
        takeover.wait([70, 10, 12, 9, 11, 10][round - 1]);
        takeover.replace();
    }
}

#[test]
fn contract_j7_irregular_crashes_and_several_causes_are_bounded_too() {
    let mut late = Takeover::of(&[], "").started();
    late.user_sends(&join("bad", ""));
    assert_eq!(run(&mut late, Crash::EverLater, false), 10);
    assert_eq!(late.presence("bad").last(), Some(&"removed"));

    let mut several = Takeover::of(&["bad1", "amy", "bad2"], "").started();
    assert_eq!(run(&mut several, Crash::AtOnce, true), 3);
    let is_told = |user| several.presence(user).contains(&"removed");
    assert!(is_told("bad1") && is_told("bad2"));
    assert_eq!(several.rooms.len(), usize::from(!is_told("amy")));
}

/// Each new join is a suspect two crashes later, so every crash has one that could explain it.
#[test]
fn contract_j7_new_joins_do_not_keep_taking_the_blame_for_an_old_one() {
    for changes_nodes in [false, true] {
        let mut takeover = Takeover::of(&["bad"], "");
        takeover.stream = Some(1);
        takeover.wait(700);
        takeover.user_sends(&join("first", ""));
        takeover.replace();
        let mut crashes = 0;
        for _ in 0..200 {
            if !std::mem::take(&mut takeover.inbox)
                .concat()
                .contains("bad@")
            {
                takeover.step();
                continue;
            }
            crashes += 1;
            takeover.user_sends(&join(&format!("user{crashes}"), ""));
            fail(&mut takeover);
            match changes_nodes {
                true => takeover.move_to_another_node(),
                false => takeover.replace(),
            }
        }
        assert_eq!(crashes, 4, "{changes_nodes}");
        assert_eq!(takeover.presence("bad").last(), Some(&"removed"));
    }
}

#[test]
fn contract_j7_restarts_that_the_join_has_not_caused_do_not_end_it() {
    // Each instance ends so many seconds after Amy is back.
    for (seconds, restarts) in [(0, 8), (1, 8), (2, 8), (5, 8), (61, 30)] {
        let mut takeover = Takeover::of(&[], "").started();
        takeover.user_sends(&join("amy", ""));
        for round in 0..restarts {
            while takeover.inbox.is_empty() && takeover.rooms.len() > 0 {
                takeover.step();
            }
            takeover.room_sends(&present("amy", ""));
            while takeover.presence("amy").len() == round {
                takeover.step();
            }
            takeover.wait(seconds);
            takeover.replace();
        }
        assert_eq!(takeover.presence("amy"), vec!["present"; restarts]);
    }
}

#[test]
fn contract_j7_a_command_that_never_got_the_join_does_not_count() {
    let mut takeover = Takeover::of(&["amy"], "").started();
    let text = format!("<text>{COMMAND_NOT_RUNNING}</text></error>");
    for _ in 0..20 {
        takeover
            .room_sends(&error("amy", "/r", "remote-server-timeout").replace("</error>", &text));
        takeover.move_to_another_node();
    }
    assert_eq!(
        (takeover.presence("amy").len(), takeover.inbox.len()),
        (0, 1)
    );
}

#[test]
fn contract_j7_a_crash_counts_if_its_traffic_arrives_before_the_table_shows_it() {
    // The table names the old instance after a crash, and the new one if a share has moved.
    // A node sees for itself that its own instance still runs.
    for (policy, serving, is_local, expected) in [
        (Policy::Standby, 0, false, 2),
        (Policy::Sender, 0, false, 2),
        (Policy::Sender, 1, false, 1),
        (Policy::Standby, 0, true, 1),
    ] {
        let mut takeover = Takeover::of(&["bad"], "").started();
        let members = [2, 3].map(|stream| {
            takeover.stream = Some(stream);
            RoomInstance {
                stream: takeover.location().stream,
                connection: takeover.location().connection,
                is_connected: true,
                is_active: stream == 2 || policy == Policy::Sender,
                is_local: is_local || stream == 3,
                runs_command: false,
                rejoin: Some(HOLD),
            }
        });
        let view = DomainView {
            members: members.into(),
            policy,
            serving: &|_| Some(serving),
            revision: 2,
            is_settled: true,
            is_impaired: false,
            uplinks: Vec::new(),
            is_server_silent: false,
            has_node_survived: &|_| true,
            node_rank: 0,
        };
        let Some((_, JoinChange::Put(join, _))) = takeover.rooms.since(0).next() else {
            panic!("no join");
        };
        assert_eq!(join.location.crashes.immediate, 1);
        takeover
            .rooms
            .catch_up(&join.occupant, &members[1], &view, takeover.now);
        let moved = takeover.rooms.record.get(join.id).unwrap().location;
        assert_eq!(
            (moved.stream, moved.crashes.immediate),
            (members[1].stream, expected)
        );
    }
}

#[test]
fn contract_j7_the_newest_of_many_suspects_takes_no_other_with_it() {
    let others = Vec::from_iter((0..100).map(|number| format!("user{number}")));
    let users = Vec::from_iter(others.iter().map(String::as_str).chain(["bad"]));
    let mut takeover = Takeover::of(&users, "").started();
    assert_eq!(run(&mut takeover, Crash::After(2), false), 2);
    assert_eq!(takeover.presence("bad").last(), Some(&"removed"));
    assert_eq!(takeover.rooms.len(), others.len());
}

/// Accepts all joins for so many `steps`, and returns their users.
fn accept_joins(takeover: &mut Takeover, steps: u32) -> Vec<String> {
    let mut users = Vec::new();
    for _ in 0..steps {
        for stanza in std::mem::take(&mut takeover.inbox) {
            let tree = Tree::read(stanza.as_bytes()).unwrap();
            let (user, _) = tree.attribute("from").unwrap().split_once('@').unwrap();
            if tree.attribute("type").is_none() {
                takeover.room_sends(&present(user, ""));
                users.push(user.to_owned());
            }
        }
        takeover.step();
    }
    users
}

#[test]
fn contract_j7_a_suspect_whose_user_writes_passes_those_of_idle_users() {
    let names = Vec::from_iter((0..40).map(|number| format!("user{number}")));
    let mut users = Vec::from_iter(names.iter().map(String::as_str));
    users.insert(30, "amy");
    for (runs, position, neighbours) in [
        (&[0][..], 8, ["user32", "amy", "user1"]),
        (&[30, 30], 0, ["amy", "user0", "user39"]),
    ] {
        let mut takeover = Takeover::of(&users, "").started();
        for steps in runs {
            accept_joins(&mut takeover, *steps);
            takeover.replace();
        }
        takeover.user_sends(&message("hello"));
        let replayed = accept_joins(&mut takeover, 200);
        assert_eq!(replayed.len(), users.len());
        assert_eq!(replayed[position..][..3], neighbours);
    }
}

#[test]
fn contract_j7_a_join_among_many_suspects_gets_no_fourth_crash() {
    for seed in 0..60 {
        let mut random = Rng::with_seed(seed);
        let others = Vec::from_iter((0..random.usize(10..120)).map(|it| format!("user{it}")));
        let mut users = Vec::from_iter(others.iter().map(String::as_str));
        users.insert(random.usize(..others.len()), "bad");
        let mut takeover = Takeover::of(&users, "").started();
        let crash = [Crash::BeforeWriting, Crash::After(random.u32(1..5))][seed as usize % 2];
        // The instance that the fixture starts with counts as the first.
        assert_eq!(run(&mut takeover, crash, random.bool()), 2, "seed {seed}");
        assert_eq!(takeover.presence("bad").last(), Some(&"removed"));
        let is_told = |user: &&String| takeover.presence(user).contains(&"removed");
        let told = others.iter().filter(is_told).count();
        assert_eq!(takeover.rooms.len() + told, others.len(), "seed {seed}");
        assert!(told <= 2 + others.len() / 4, "seed {seed}: {told}");
    }
}

#[test]
fn contract_j7_a_join_ends_after_three_failures_whatever_their_delays() {
    for seed in 0..200 {
        let mut random = Rng::with_seed(seed);
        let longest = [12, 40, 200][seed as usize % 3];
        let steps = [(); 3].map(|()| random.u32(..longest));
        let mut takeover = Takeover::of(&["amy"], "").started();
        takeover.failure = [Failure::Reported, Failure::Presumed][seed as usize % 2];
        takeover.room_sends(&present("amy", ""));
        takeover.wait(70);
        takeover.user_sends(&join("bad", ""));
        assert_eq!(
            run(&mut takeover, Crash::Varying(steps), false),
            3,
            "{steps:?}"
        );
        assert_eq!(
            takeover.presence("bad").last(),
            Some(&"removed"),
            "{steps:?}"
        );
        assert_eq!(takeover.rooms.len(), 1, "{steps:?}");
    }
}

#[test]
fn contract_j7_failures_of_a_command_spare_a_new_join_if_their_timing_shows_another() {
    for crash in [Crash::AtOnce, Crash::After(2), Crash::After(16)] {
        let mut takeover = Takeover::of(&[], "").started();
        takeover.failure = Failure::Reported;
        takeover.user_sends(&join("amy", ""));
        takeover.room_sends(&present("amy", ""));
        takeover.wait(2);
        takeover.user_sends(&join("bad", ""));
        assert_eq!(run(&mut takeover, crash, false), 3, "{crash:?}");
        assert!(!takeover.presence("amy").contains(&"removed"), "{crash:?}");
    }
}

#[test]
fn contract_j7_an_end_with_another_explanation_is_no_failure() {
    for case in [
        "none",
        "all joins are new",
        "shutdown",
        "impaired",
        "no uplink",
    ] {
        let mut takeover = Takeover::of(&["amy"], "").started();
        takeover.room_sends(&present("amy", ""));
        takeover.wait(if case == "all joins are new" { 30 } else { 70 });
        takeover.user_sends(&join("bob", ""));
        for seconds in [3, 20, 8] {
            for user in ["amy", "bob"] {
                takeover.room_sends(&present(user, ""));
            }
            let uplink = takeover.uplink;
            takeover.uplink.take_if(|_| case == "no uplink");
            takeover.is_impaired = case == "impaired";
            takeover.wait(seconds);
            if case == "shutdown" {
                let notice = present("bob", "<status code='332'/>");
                takeover.room_sends(&notice.replace("<presence", "<presence type='unavailable'"));
            }
            fail(&mut takeover);
            (takeover.uplink, takeover.is_impaired) = (uplink, false);
            takeover.replace();
        }
        assert_eq!(
            takeover.presence("bob").contains(&"removed"),
            case == "none",
            "{case}"
        );
    }
}

#[test]
fn contract_j7_an_instance_whose_crash_is_only_presumed_gets_the_leave_of_a_dropped_join() {
    let mut takeover = Takeover::of(&["bad"], "").started();
    takeover.replace();
    takeover.wait(1);
    let Some((_, JoinChange::Put(join, _))) = takeover.rooms.since(0).next() else {
        panic!("no join");
    };
    let draining = RoomInstance {
        stream: join.location.stream,
        connection: join.location.connection,
        is_connected: true,
        is_active: false,
        is_local: true,
        runs_command: true,
        rejoin: Some(HOLD),
    };
    let view = DomainView {
        members: vec![draining],
        policy: Policy::Standby,
        serving: &|_| None,
        revision: 3,
        is_settled: true,
        is_impaired: false,
        uplinks: Vec::new(),
        is_server_silent: false,
        has_node_survived: &|_| true,
        node_rank: 0,
    };
    takeover.inbox.clear();
    assert!(
        takeover
            .rooms
            .count_crash(&join, &view, takeover.now)
            .is_none()
    );
    takeover.step();
    assert_eq!(takeover.presence("bad"), ["removed"]);
    assert!(takeover.inbox.concat().contains("'unavailable'"));
}
