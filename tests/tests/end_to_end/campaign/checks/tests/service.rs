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

#[test]
fn a_frozen_gateway_extends_the_limit_only_by_the_rest_of_its_timeout() {
    let with = |host, thaws, served| {
        let added = [
            (30, Event::Fault(host, Fault::Frozen)),
            (thaws, Event::Healed(host, Fault::Frozen)),
        ];
        report_with_default_timeout(
            |second, event| (30..served).contains(&second) && matches!(event, Event::Arrived(..)),
            &added,
        )
    };
    assert!(with(Host::Copy(0), 99, 78).contains("got the whole timeout"));
    assert_finds(&with(Host::Copy(0), 99, 82), "not served");
    assert_finds(&with(Host::Copy(0), 40, 78), "not served");
    assert_finds(&with(Host::Node(2), 99, 78), "not served");
}
