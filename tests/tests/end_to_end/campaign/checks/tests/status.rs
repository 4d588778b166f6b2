//! Check 5: what `status` says.

use super::*;

#[test]
fn the_return_of_the_server_excuses_status_only_briefly() {
    let with_outage_until = |end| {
        let freeze = [
            (50, Event::Fault(Host::Server, Fault::Frozen)),
            (65, Event::Healed(Host::Server, Fault::Frozen)),
        ];
        report(
            |second, event| (50..end).contains(&second) && matches!(event, Event::Arrived(..)),
            &freeze,
        )
    };
    let short = with_outage_until(75);
    assert!(
        short.contains("just returned") && !short.contains("violation: status"),
        "{short}"
    );
    assert_finds(&with_outage_until(80), "status is ok");
}

#[test]
fn a_second_outage_of_the_server_excuses_status_only_until_it_can_be_noticed() {
    let with_second_until = |end| {
        let freezes = [
            (50, Event::Fault(Host::Server, Fault::Frozen)),
            (65, Event::Healed(Host::Server, Fault::Frozen)),
            (67, Event::Fault(Host::Server, Fault::Frozen)),
            (end, Event::Healed(Host::Server, Fault::Frozen)),
        ];
        report(
            |second, event| (50..end).contains(&second) && matches!(event, Event::Arrived(..)),
            &freezes,
        )
    };
    assert!(!with_second_until(75).contains("violation: status"));
    assert_finds(&with_second_until(80), "status is ok");
}

#[test]
fn status_may_be_down_only_just_before_a_command_ends() {
    let with_end_at = |second| {
        let added = [
            (50, status("down")),
            (second, Event::Ended(RUN, Exit::Terminated)),
        ];
        report(|_, _| false, &added)
    };
    assert!(!with_end_at(52).contains("status is down"));
    assert_finds(&with_end_at(53), "status is down");
}

#[test]
fn status_may_be_down_only_until_the_uplink_has_opened() {
    let with_uplink_from = |second| {
        let added = [(second, Event::UplinkOpened(UPLINK)), (50, status("down"))];
        report(|_, event| *event == Event::UplinkOpened(UPLINK), &added)
    };
    assert!(!with_uplink_from(50).contains("status is down"));
    assert_finds(&with_uplink_from(49), "status is down");
}

#[test]
fn a_copy_that_fails_to_log_in_does_not_excuse_status() {
    let run = RunId(2);
    let added = [
        (45, Event::Started { run, copy: 1 }),
        (50, Event::Ended(run, Exit::Disconnected(String::new()))),
        (50, status("down")),
    ];
    assert_finds(&report(|_, _| false, &added), "status is down");
}

#[test]
fn status_may_be_down_while_only_an_isolated_holder_serves_the_users() {
    let with = |peers: &[usize]| {
        let cut = |peer| Event::Fault(Host::Node(peer), Fault::CutFrom(Host::Node(UPLINK.node)));
        let mut added = Vec::from_iter(peers.iter().map(|peer| (42, cut(*peer))));
        let down = Event::Status {
            node: 1,
            state: "down".to_owned(),
            problem: String::new(),
        };
        added.push((50, down));
        report(|_, _| false, &added)
    };
    assert!(with(&[1, 2]).contains("only a node that is cut off"));
    assert_finds(&with(&[1]), "status is down");
}

#[test]
fn a_move_excuses_status_only_briefly_and_on_a_node_in_a_new_partition() {
    let with = |cut_at, peer, moved_at| {
        let cut = Event::Fault(Host::Node(1), Fault::CutFrom(Host::Node(peer)));
        let moved = Event::Attached { copy: 0, node: 2 };
        let added = [(cut_at, cut), (moved_at, moved), (50, status("down"))];
        report(|_, _| false, &added)
    };
    assert!(!with(45, 0, 49).contains("violation: status is down"));
    for report in [with(30, 0, 49), with(45, 2, 49), with(45, 0, 47)] {
        assert_finds(&report, "status is down");
    }
}

#[test]
fn a_new_fault_of_the_uplink_excuses_status_only_if_the_gateway_is_new_too() {
    let with = |connects, fault| {
        let added = [
            (
                connects,
                Event::Connected {
                    run: RUN,
                    node: None,
                },
            ),
            fault,
        ];
        report(is_missing_in_outage, &added)
    };
    for (host, fault) in [
        (Host::Node(UPLINK.node), Fault::CutFrom(Host::Server)),
        (Host::Server, Fault::Frozen),
    ] {
        let at = |second| (second, Event::Fault(host, fault));
        assert!(with(62, at(60)).contains("only just fallen silent"));
        assert_finds(&with(50, at(60)), "status is ok");
        assert_finds(&with(62, at(50)), "status is ok");
    }
}

#[test]
fn a_closed_uplink_excuses_status_only_if_a_power_loss_hides_the_close() {
    let with = |fault, fails, closes| {
        let (run, node) = (RUN, None);
        let added = [
            (fails, Event::Fault(Host::Server, fault)),
            (closes, Event::UplinkClosed(UPLINK)),
            (62, Event::Connected { run, node }),
        ];
        report(is_missing_in_outage, &added)
    };
    assert!(with(Fault::PoweredOff, 60, 60).contains("only just fallen silent"));
    assert_finds(&with(Fault::PoweredOff, 50, 50), "status is ok");
    assert_finds(&with(Fault::PoweredOff, 60, 50), "status is ok");
    assert_finds(&with(Fault::Killed, 60, 60), "status is ok");
}

#[test]
fn a_new_fault_of_the_uplink_excuses_status_only_if_a_batch_has_just_ended() {
    let with = |busy_from, fails| {
        let added = [
            (busy_from, Event::Busy(RUN, 6 * SECOND)),
            (fails, Event::Fault(Host::Server, Fault::Frozen)),
        ];
        report(is_missing_in_outage, &added)
    };
    assert!(with(56, 60).contains("only just fallen silent"));
    assert_finds(&with(45, 60), "status is ok");
    assert_finds(&with(56, 50), "status is ok");
}

#[test]
fn a_thaw_excuses_status_only_if_the_server_has_just_fallen_silent() {
    let with = |copy, thaws, fails| {
        let added = [
            (40, Event::Fault(Host::Copy(copy), Fault::Frozen)),
            (thaws, Event::Healed(Host::Copy(copy), Fault::Frozen)),
            (fails, Event::Fault(Host::Server, Fault::Frozen)),
        ];
        report(is_missing_in_outage, &added)
    };
    assert!(with(0, 62, 58).contains("only just fallen silent"));
    // No gateway runs on the second copy's machine.
    for report in [
        with(0, 50, 58),
        with(0, 66, 58),
        with(0, 62, 50),
        with(1, 62, 58),
    ] {
        assert_finds(&report, "status is ok");
    }
}

#[test]
fn a_server_that_thaws_in_a_partition_excuses_status_only_if_it_was_just_heard() {
    let with = |thaws, is_heard| {
        let mut added = vec![
            (40, Event::Fault(Host::Server, Fault::Frozen)),
            (thaws, Event::Healed(Host::Server, Fault::Frozen)),
        ];
        added.extend((0..3).map(Host::Node).map(|node| match is_heard {
            true => (45, Event::Fault(node, Fault::CutFrom(Host::Server))),
            false => (45, Event::Fault(Host::Server, Fault::CutFrom(node))),
        }));
        report(is_missing_in_outage, &added)
    };
    assert!(with(60, true).contains("the server has only just returned"));
    assert_finds(&with(50, true), "status is ok");
    assert_finds(&with(60, false), "status is ok");
}

/// Nothing arrives from second 40 to 70, and `status` runs only in second 64.
fn is_missing_in_outage(second: u32, event: &Event) -> bool {
    match event {
        Event::Arrived(..) => (40..70).contains(&second),
        Event::Status { .. } => second != 64,
        _ => false,
    }
}

#[test]
fn a_frozen_gateway_excuses_status_only_until_a_ping_can_show_it() {
    let with = |second| {
        let freeze = Event::Fault(Host::Copy(0), Fault::Frozen);
        report(is_missing_in_outage, &[(second, freeze)])
    };
    assert!(with(59).contains("silent for less than 20 seconds"));
    assert_finds(&with(55), "status is ok");
}

#[test]
fn an_isolated_holder_may_count_as_dead_only_just_after_its_return() {
    let with_return = |second| {
        let (cut, state) = (Fault::CutFrom(Host::Node(0)), "down".to_owned());
        let mut added = vec![(
            50,
            Event::Status {
                node: 1,
                state,
                problem: String::new(),
            },
        )];
        for peer in [1, 2].map(Host::Node) {
            added.extend([
                (30, Event::Fault(peer, cut)),
                (second, Event::Healed(peer, cut)),
            ]);
        }
        report(|_, _| false, &added)
    };
    assert!(!with_return(47).contains("violation: status is down"));
    assert_finds(&with_return(46), "status is down");
}

#[test]
fn a_copy_that_is_cut_off_during_an_outage_of_the_server_gets_20_seconds() {
    let with_cut = |second| {
        let node = Some(0);
        let added = [
            (4, Event::Connected { run: RUN, node }),
            (40, Event::Fault(Host::Server, Fault::Frozen)),
            (
                second,
                Event::Fault(Host::Copy(0), Fault::CutFrom(Host::Node(0))),
            ),
            (50, Event::Healed(Host::Server, Fault::Frozen)),
        ];
        report(is_missing_in_outage, &added)
    };
    assert!(with_cut(45).contains("silent for less than 20 seconds"));
    assert_finds(&with_cut(43), "status is ok");
    assert_finds(&with_cut(51), "status is ok");
}

#[test]
fn a_frozen_gateway_excuses_status_for_a_moment_after_its_own_node_has_thawed() {
    let with = |node, freezes, thaws| {
        let added = [
            (2, Event::Attached { copy: 0, node: 1 }),
            (41, Event::Fault(Host::Copy(0), Fault::Frozen)),
            (freezes, Event::Fault(Host::Node(node), Fault::Frozen)),
            (thaws, Event::Healed(Host::Node(node), Fault::Frozen)),
        ];
        report(is_missing_in_outage, &added)
    };
    assert!(with(1, 40, 62).contains("silent for less than 20 seconds"));
    for report in [with(2, 40, 62), with(1, 50, 62), with(1, 40, 55)] {
        assert_finds(&report, "status is ok");
    }
}

#[test]
fn an_unnoticed_loss_excuses_status_only_until_a_silent_server_must_show() {
    let with = |silent| {
        let added = [
            (
                4,
                Event::Connected {
                    run: RUN,
                    node: Some(0),
                },
            ),
            (40, Event::Fault(Host::Server, Fault::Frozen)),
            (
                46,
                Event::Fault(Host::Copy(0), Fault::CutFrom(Host::Node(0))),
            ),
            (48, Event::Healed(Host::Server, Fault::Frozen)),
            (silent, Event::Fault(Host::Server, Fault::Frozen)),
        ];
        report(is_missing_in_outage, &added)
    };
    assert!(with(60).contains("silent for less than 20 seconds"));
    assert_finds(&with(55), "status is ok");
}

#[test]
fn a_thawed_holder_gets_a_moment_to_notice_a_newly_silent_server() {
    let with = |node, silent, thaws| {
        let added = [
            (40, Event::Fault(Host::Node(node), Fault::Frozen)),
            (silent, Event::Fault(Host::Server, Fault::Frozen)),
            (thaws, Event::Healed(Host::Node(node), Fault::Frozen)),
        ];
        report(is_missing_in_outage, &added)
    };
    assert!(with(0, 50, 60).contains("during a freeze of the holder"));
    for report in [with(1, 50, 60), with(0, 43, 60), with(0, 50, 55)] {
        assert_finds(&report, "status is ok");
    }
}

#[test]
fn a_single_node_gets_a_moment_to_notice_a_silence_that_began_while_it_was_frozen() {
    let with = |silent, thaws| {
        let cut = Fault::CutFrom(Host::Server);
        let added = [
            (25, Event::Fault(Host::Node(0), cut)),
            (30, Event::Fault(Host::Node(0), Fault::Frozen)),
            (35.min(silent), Event::Healed(Host::Node(0), cut)),
            (silent, Event::Fault(Host::Node(0), cut)),
            (thaws, Event::Healed(Host::Node(0), Fault::Frozen)),
        ];
        report_with_nodes(1, is_missing_in_outage, &added)
    };
    assert!(with(40, 60).contains("during a freeze of the holder"));
    assert_finds(&with(28, 60), "status is ok");
    assert_finds(&with(40, 55), "status is ok");
}

#[test]
fn a_join_ends_an_outage_only_for_the_reports_just_before_it() {
    let with_join_at = |second| {
        report(
            |second, event| match event {
                Event::Arrived(..) => (50..80).contains(&second),
                Event::Status { .. } => second > 50 && second != 75,
                _ => false,
            },
            &[(second, Event::Believes(USER, Belief::Inside))],
        )
    };
    assert!(!with_join_at(77).contains("violation: status"));
    for second in [70, 79] {
        assert_finds(&with_join_at(second), "status is ok");
    }
}

#[test]
fn a_copy_that_is_cut_off_as_an_outage_ends_excuses_status_only_briefly() {
    let with_cut_at = |second| {
        let run = RunId(2);
        let node = Some(0);
        let added = [
            (50, Event::Ended(RUN, Exit::Terminated)),
            (60, Event::Started { run, copy: 1 }),
            (60, Event::Connected { run, node }),
            (
                second,
                Event::Fault(Host::Copy(1), Fault::CutFrom(Host::Node(0))),
            ),
        ];
        let is_removed = |second, event: &Event| match event {
            Event::Arrived(..) => second >= 50,
            Event::Status { .. } => second > 50 && second != 75,
            _ => false,
        };
        report(is_removed, &added)
    };
    assert!(!with_cut_at(70).contains("violation: status"));
    assert_finds(&with_cut_at(65), "status is ok");
}

#[test]
fn status_may_be_ok_between_two_outages_that_users_take_for_one() {
    let with = |opens, fails| {
        let added = [
            (50, Event::UplinkClosed(UPLINK)),
            (opens, Event::UplinkOpened(Uplink { node: 1, port: 2 })),
            (fails, Event::Fault(Host::Node(2), Fault::PoweredOff)),
        ];
        let is_removed = |second, event: &Event| match event {
            Event::Arrived(..) => second >= 50,
            Event::Status { .. } => second > 50 && second != 75,
            _ => false,
        };
        report(is_removed, &added)
    };
    assert!(!with(74, 76).contains("violation: status"));
    for report in [with(70, 76), with(74, 80)] {
        assert_finds(&report, "status is ok");
    }
}

#[test]
fn a_copy_that_loses_its_power_during_an_outage_excuses_status_only_briefly() {
    let with = |fault, second| {
        let added = [
            (second, Event::Fault(Host::Copy(0), fault)),
            (second, Event::Ended(RUN, Exit::Killed)),
        ];
        let is_removed = |second, event: &Event| match event {
            Event::Arrived(..) => second >= 50,
            Event::Status { .. } => second > 50 && second != 75,
            _ => false,
        };
        report(is_removed, &added)
    };
    assert!(!with(Fault::PoweredOff, 70).contains("violation: status"));
    assert_finds(&with(Fault::PoweredOff, 65), "status is ok");
    assert_finds(&with(Fault::Killed, 70), "status is ok");
}

#[test]
fn a_start_excuses_status_only_briefly_and_behind_a_partition() {
    let with = |starts, peers: &[usize]| {
        let down = Event::Status {
            node: 1,
            state: "down".to_owned(),
            problem: String::new(),
        };
        let mut added = vec![
            (20, Event::Fault(Host::Node(1), Fault::PoweredOff)),
            (starts, Event::Healed(Host::Node(1), Fault::PoweredOff)),
            (60, down),
        ];
        let cut = |peer: &usize| Event::Fault(Host::Node(1), Fault::CutFrom(Host::Node(*peer)));
        added.extend(peers.iter().map(|peer| (30, cut(peer))));
        report(|_, _| false, &added)
    };
    assert!(with(49, &[2]).contains("has no detour yet"));
    assert_finds(&with(47, &[2]), "status is down");
    assert_finds(&with(49, &[]), "status is down");
}

#[test]
fn a_frozen_node_hides_a_power_loss_only_of_its_own_gateway_and_until_it_has_thawed() {
    let with = |frozen, thaws| {
        let (run, node) = (RUN, Some(1));
        let added = [
            (3, Event::Connected { run, node }),
            (48, Event::Fault(Host::Node(frozen), Fault::Frozen)),
            (50, Event::Fault(Host::Copy(0), Fault::PoweredOff)),
            (50, Event::Ended(RUN, Exit::Killed)),
            (thaws, Event::Healed(Host::Node(frozen), Fault::Frozen)),
        ];
        let is_removed = |second, event: &Event| match event {
            Event::Arrived(..) => second >= 50,
            Event::Status { .. } => second > 50 && second != 75,
            _ => false,
        };
        report(is_removed, &added)
    };
    assert!(!with(1, 70).contains("violation: status"));
    assert_finds(&with(1, 65), "status is ok");
    assert_finds(&with(2, 70), "status is ok");
}

#[test]
fn status_may_be_ok_between_an_outage_and_an_exit_that_ends_the_quorum() {
    let with = |exits, is_first_dead: bool| {
        let mut added = vec![
            (50, Event::UplinkClosed(UPLINK)),
            (73, Event::Fault(Host::Node(2), Fault::Stopped)),
            (74, Event::UplinkOpened(Uplink { node: 1, port: 2 })),
            (exits, Event::HasStopped(Host::Node(2))),
        ];
        added.extend(is_first_dead.then_some((50, Event::Fault(Host::Node(0), Fault::Killed))));
        let is_removed = |second, event: &Event| match event {
            Event::Arrived(..) => second >= 50,
            Event::Status { .. } => second > 50 && second != 75,
            _ => false,
        };
        report(is_removed, &added)
    };
    assert!(!with(76, true).contains("violation: status"));
    for report in [with(76, false), with(74, true), with(80, true)] {
        assert_finds(&report, "status is ok");
    }
}

#[test]
fn the_return_of_the_quorum_excuses_status_only_briefly_and_for_a_recent_silence() {
    let with = |silent, thaws| {
        let added = [
            (40, Event::UplinkClosed(UPLINK)),
            (45, Event::Fault(Host::Node(2), Fault::Killed)),
            (50, Event::UplinkOpened(Uplink { node: 1, port: 2 })),
            (silent, Event::Fault(Host::Server, Fault::Frozen)),
            (66, Event::Fault(Host::Node(0), Fault::Frozen)),
            (thaws, Event::Healed(Host::Node(0), Fault::Frozen)),
        ];
        let is_removed = |second, event: &Event| match event {
            Event::Arrived(..) => second >= 40,
            Event::Status { .. } => second > 40 && second != 75,
            _ => false,
        };
        report(is_removed, &added)
    };
    assert!(with(60, 74).contains("the quorum has just returned"));
    for report in [with(52, 74), with(60, 70)] {
        assert_finds(&report, "status is ok");
    }
}
