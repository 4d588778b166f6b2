//! Check 4: users who wait.

use super::*;

#[test]
fn a_fault_that_leaves_service_possible_does_not_extend_the_limit() {
    let is_missing = |second, event: &Event| second > 60 && matches!(event, Event::Arrived(..));
    let crash = (80, Event::Fault(Host::Node(2), Fault::Killed));
    assert_finds(&report(is_missing, &[crash]), "not served");
}

#[test]
fn only_a_second_failure_of_a_machine_in_use_restarts_the_limit() {
    let is_missing = |second, event: &Event| second > 60 && matches!(event, Event::Arrived(..));
    let with_freezes = |freezes: &[(u32, Host)]| {
        let freeze = |&(second, host)| (second, Event::Fault(host, Fault::Frozen));
        report(is_missing, &Vec::from_iter(freezes.iter().map(freeze)))
    };
    let (first, holder) = ((61, Host::Copy(0)), Host::Node(UPLINK.node));
    assert!(!with_freezes(&[first, (75, holder)]).contains("violation: not served"));
    assert_finds(&with_freezes(&[first, (65, holder)]), "not served");
    assert_finds(&with_freezes(&[first, (75, Host::Node(2))]), "not served");
    assert_finds(&with_freezes(&[(75, holder)]), "not served");
}

#[test]
fn a_gateways_own_time_does_not_count_after_a_second_failure_either() {
    let with_batch = |seconds: u32| {
        let added = [
            (45, Event::Fault(Host::Copy(0), Fault::PoweredOff)),
            (60, Event::Fault(Host::Node(UPLINK.node), Fault::Frozen)),
            (80, Event::Busy(RUN, seconds * SECOND)),
        ];
        report(
            |second, event| (45..97).contains(&second) && matches!(event, Event::Arrived(..)),
            &added,
        )
    };
    assert!(!with_batch(10).contains("violation: not served"));
    assert_finds(&with_batch(4), "not served");
}

#[test]
fn an_outage_counts_unless_the_quorum_is_lost() {
    let is_missing = |second, event: &Event| second > 60 && matches!(event, Event::Arrived(..));
    let stalls = [0, 1].map(|node| (60, Event::Fault(Host::Node(node), Fault::StalledDisk)));
    let one_stall = report(is_missing, &stalls[..1]);
    assert_finds(&one_stall, "not served");
    assert_finds(&one_stall, "status is ok");
    assert!(!report(is_missing, &stalls).contains("not served"));
}

#[test]
fn a_burst_excuses_only_the_wait_for_a_gateway_that_froze_with_it() {
    let is_missing =
        |second, event: &Event| (50..90).contains(&second) && matches!(event, Event::Arrived(..));
    let with_freeze = |from, until| {
        let added = [
            (from, Event::Fault(Host::Copy(0), Fault::Frozen)),
            (until, Event::Healed(Host::Copy(0), Fault::Frozen)),
        ];
        report(is_missing, &added)
    };
    assert!(!with_freeze(50, 90).contains("violation: not served"));
    assert!(!with_freeze(40, 90).contains("violation: not served"));
    for (from, until) in [(50, 55), (55, 90), (39, 90)] {
        assert_finds(&with_freeze(from, until), "not served");
    }
}

#[test]
fn unread_stanzas_excuse_a_wait_only_if_they_came_at_once_and_before_the_timeout() {
    let with = |inputs: &[(u32, u32)], more: &[(u32, Event)]| {
        let mut added = vec![(20, Event::Fault(Host::Copy(0), Fault::Frozen))];
        added.extend(
            inputs
                .iter()
                .map(|&(at, count)| (at, Event::Unread(RUN, count))),
        );
        added.extend_from_slice(more);
        report(
            |second, event| (20..60).contains(&second) && matches!(event, Event::Arrived(..)),
            &added,
        )
    };
    for inputs in [[(20, 8), (21, 8)], [(25, 9), (32, 9)]] {
        assert!(with(&inputs, &[]).contains("froze with a burst"));
    }
    for inputs in [[(20, 7), (21, 7)], [(25, 8), (26, 8)], [(25, 9), (33, 90)]] {
        assert_finds(&with(&inputs, &[]), "not served");
    }
    let with_frozen = |node| {
        let freeze = [
            (2, Event::Attached { copy: 0, node: 1 }),
            (22, Event::Fault(Host::Node(node), Fault::Frozen)),
            (40, Event::Healed(Host::Node(node), Fault::Frozen)),
        ];
        with(&[(40, 90)], &freeze)
    };
    assert!(with_frozen(1).contains("froze with a burst"));
    assert_finds(&with_frozen(2), "not served");
}

#[test]
fn bounces_excuse_a_wait_only_if_they_came_at_once_and_just_before_the_freeze() {
    let with = |seconds: &[u32], each: usize, host| {
        let reply = Message {
            is_reply: true,
            ..message(19)
        };
        let bounces = seconds
            .iter()
            .flat_map(|second| vec![(*second, Event::Bounced(reply, String::new())); each]);
        let freeze = (30, Event::Fault(host, Fault::Frozen));
        report(
            |second, event| (30..70).contains(&second) && matches!(event, Event::Arrived(..)),
            &Vec::from_iter(bounces.chain([freeze])),
        )
    };
    assert!(with(&[29], 18, Host::Copy(0)).contains("froze with a burst"));
    for report in [
        with(&[29], 9, Host::Copy(0)),
        with(&[23], 18, Host::Copy(0)),
        with(&[27, 28, 29], 8, Host::Copy(0)),
        with(&[29], 18, Host::Node(2)),
    ] {
        assert_finds(&report, "not served");
    }
}

#[test]
fn a_crash_excuses_only_the_wait_for_a_join_of_its_last_moment() {
    let with_crash = |second| {
        let added = [
            (17, Event::Believes(USER, Belief::Joining)),
            (second, Event::Fault(Host::Node(1), Fault::Killed)),
            (62, Event::Discarded(message(62), RUN)),
        ];
        report(
            |second, event| second > 60 && matches!(event, Event::Arrived(_, SERVER)),
            &added,
        )
    };
    assert!(!with_crash(17).contains("violation: not served"));
    assert_finds(&with_crash(20), "not served");
}

#[test]
fn a_frozen_start_excuses_only_the_time_until_the_connectors_timeout() {
    let with_start = |started, froze, connected| {
        let run = RunId(2);
        let added = [
            (started, Event::Started { run, copy: 1 }),
            (froze, Event::Fault(Host::Copy(1), Fault::Frozen)),
            (connected, Event::Connected { run, node: None }),
        ];
        let is_missing = |second, event: &Event| second > 25 && matches!(event, Event::Arrived(..));
        report(is_missing, &added)
    };
    assert!(!with_start(26, 27, 109).contains("violation: not served"));
    assert_finds(&with_start(3, 27, 109), "not served");
    assert_finds(&with_start(26, 60, 109), "not served");
    assert_finds(&with_start(26, 28, 26), "not served");
}

#[test]
fn a_gateway_that_freezes_in_a_batch_gets_a_second_for_each_of_its_messages() {
    let with = |freezes, messages: u32| {
        let mut added = vec![
            (62, Event::Busy(RUN, 3 * SECOND)),
            (freezes, Event::Fault(Host::Copy(0), Fault::Frozen)),
        ];
        added.extend((50..50 + messages).map(|sent| (62, Event::Arrived(message(sent), GATEWAY))));
        report(
            |second, event| (50..90).contains(&second) && matches!(event, Event::Arrived(..)),
            &added,
        )
    };
    assert!(!with(64, 10).contains("violation: not served"));
    assert_finds(&with(64, 5), "not served");
    assert_finds(&with(66, 10), "not served");
}

#[test]
fn a_crash_is_a_first_failure_only_if_it_came_just_before_the_wait() {
    let with = |crash, last_served| {
        let mut added = poisoning(crash).to_vec();
        added.push((75, Event::Fault(Host::Node(UPLINK.node), Fault::Frozen)));
        let is_missing = |second, event: &Event| match event {
            Event::Sent(..) => (last_served + 1..61).contains(&second),
            Event::Arrived(..) => second > last_served,
            _ => false,
        };
        report(is_missing, &added)
    };
    assert!(with(58, 57).contains("a second machine failed"));
    assert_finds(&with(58, 59), "not served");
    assert_finds(&with(55, 54), "not served");
}

#[test]
fn a_command_that_freezes_is_undetectable_only_before_its_first_read() {
    let with_freeze = |second| {
        let is_missing = |second, event: &Event| second > 60 && matches!(event, Event::Arrived(..));
        report(
            is_missing,
            &[(second, Event::Fault(Host::Copy(0), Fault::Frozen))],
        )
    };
    assert!(with_freeze(3).contains("has never replied to a ping"));
    assert_finds(&with_freeze(6), "not served");
}

#[test]
fn a_burst_behind_the_batch_in_which_a_gateway_froze_adds_to_it() {
    let with = |batch: u32, unread| {
        let mut added = vec![(20, Event::Fault(Host::Copy(0), Fault::Frozen))];
        added.extend((batch > 0).then_some((19, Event::Busy(RUN, batch * SECOND))));
        added.push((20, Event::Unread(RUN, unread)));
        report(
            |second, event| (20..70).contains(&second) && matches!(event, Event::Arrived(..)),
            &added,
        )
    };
    assert!(!with(2, 18).contains("violation: not served"));
    assert_finds(&with(0, 18), "not served");
    assert_finds(&with(2, 9), "not served");
}

#[test]
fn joins_in_front_of_a_full_socket_excuse_a_wait_only_as_a_burst_before_the_timeout() {
    let with = |second: fn(u32) -> u32| {
        let mut added = vec![
            (20, Event::Fault(Host::Copy(0), Fault::Frozen)),
            (22, Event::Unread(RUN, 4)),
        ];
        added.extend((0..20).map(|n| (second(n), Event::Believes(USER, Belief::Joining))));
        report(
            |second, event| (20..60).contains(&second) && matches!(event, Event::Arrived(..)),
            &added,
        )
    };
    assert!(with(|_| 25).contains("froze with a burst"));
    assert!(!with(|_| 35).contains("froze with a burst"));
    assert!(!with(|n| 23 + n / 3).contains("froze with a burst"));
}

#[test]
fn a_full_disk_is_a_second_failure_only_if_it_ends_a_gateway() {
    let with = |node| {
        let (run, exit) = (RunId(2), Exit::Disconnected(String::new()));
        let added = [
            (2, Event::Started { run, copy: 1 }),
            (3, Event::Connected { run, node }),
            (61, Event::Fault(Host::Copy(0), Fault::Frozen)),
            (73, Event::Fault(Host::Node(2), Fault::FullDisk)),
            (75, Event::Ended(run, exit)),
        ];
        report(
            |second, event| second > 60 && matches!(event, Event::Arrived(..)),
            &added,
        )
    };
    assert!(!with(Some(2)).contains("violation: not served"));
    assert_finds(&with(Some(1)), "not served");
    assert_finds(&with(None), "not served");
}

#[test]
fn only_the_ends_of_lost_sessions_count_as_bounces_before_a_freeze() {
    let session = Session { user: 9, login: 0 };
    let with = |belief| {
        let mut added = vec![(29, Event::Dismissed(session, RUN)); 18];
        added.push((25, Event::Believes(session, belief)));
        added.push((30, Event::Fault(Host::Copy(0), Fault::Frozen)));
        report(
            |second, event| (30..70).contains(&second) && matches!(event, Event::Arrived(..)),
            &added,
        )
    };
    assert!(with(Belief::Offline).contains("froze with a burst"));
    assert_finds(&with(Belief::Left(Some(UPLINK))), "not served");
}

#[test]
fn a_crash_excuses_a_lost_join_only_just_after_the_gateway_got_it() {
    let is_missing = |second, event: &Event| second > 50 && matches!(event, Event::Arrived(..));
    for (admitted, is_excused) in [(50, true), (40, false)] {
        let added = [
            (30, Event::Believes(USER, Belief::Joining)),
            (admitted, Event::Admitted(USER, RUN)),
            (admitted, Event::Believes(USER, Belief::Inside)),
            (51, Event::Fault(Host::Node(0), Fault::Killed)),
            (52, Event::Healed(Host::Node(0), Fault::Killed)),
            (55, Event::Discarded(message(55), RUN)),
        ];
        let report = report_with_nodes(1, is_missing, &added);
        assert_eq!(
            report.contains("violation: not served"),
            !is_excused,
            "{report}"
        );
    }
}
