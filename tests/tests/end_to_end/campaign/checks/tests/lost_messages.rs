//! Check 1: the users' messages that are lost.

use super::*;

#[test]
fn a_crash_excuses_only_the_loss_of_what_that_node_had() {
    let with_crash = |second, node| {
        let crash = Event::Fault(Host::Node(node), Fault::Killed);
        report(
            |_, event| *event == Event::Arrived(message(50), GATEWAY),
            &[(second, crash)],
        )
    };
    assert!(with_crash(50, 0).contains("excused 1 of \"lost\" by D1"));
    assert_finds(&with_crash(50, 1), "lost");
    assert_finds(&with_crash(55, 0), "lost");
}

#[test]
fn the_crash_of_a_gateways_node_excuses_only_what_waited_there() {
    let with = |cause: &[(u32, Event)]| {
        let crash = [
            (2, Event::Attached { copy: 0, node: 1 }),
            (55, Event::Fault(Host::Node(1), Fault::Killed)),
            (58, Event::Admitted(USER, RUN)),
        ];
        let is_missing = |second, event: &Event| match event {
            Event::Admitted(USER, _) | Event::Arrived(_, GATEWAY)
                if second == 18 || second == 50 =>
            {
                true
            }
            _ => (51..60).contains(&second),
        };
        report(is_missing, &[&crash, cause].concat())
    };
    let freeze = |second| [(second, Event::Fault(Host::Copy(0), Fault::Frozen))];
    assert!(with(&freeze(49)).contains("then its node was lost"));
    assert!(with(&poisoning(1)).contains("by J4"));
    assert_finds(&with(&freeze(53)), "lost");
    assert_finds(&with(&[]), "lost");
    let with_holder_frozen_until = |thaws| {
        let holder = Host::Node(UPLINK.node);
        let pause = [
            (49, Event::Fault(holder, Fault::Frozen)),
            (thaws, Event::Healed(holder, Fault::Frozen)),
        ];
        with(&[&pause[..], &freeze(52)].concat())
    };
    assert!(!with_holder_frozen_until(53).contains("violation: lost"));
    assert_finds(&with_holder_frozen_until(51), "lost");
}

#[test]
fn a_frozen_node_excuses_what_a_hung_gateway_has_acknowledged_only_if_it_never_wakes() {
    let faults = [
        (2, Event::Attached { copy: 0, node: 1 }),
        (49, Event::Fault(Host::Copy(0), Fault::Frozen)),
        (55, Event::Fault(Host::Node(1), Fault::Frozen)),
        (80, Event::Healed(Host::Node(1), Fault::Frozen)),
    ];
    let is_missing = |second, event: &Event| {
        *event == Event::Arrived(message(50), GATEWAY) || (51..60).contains(&second)
    };
    assert!(report(is_missing, &faults[..3]).contains("then its node was lost"));
    assert_finds(&report(is_missing, &faults), "lost");
}

#[test]
fn a_node_may_give_up_a_silent_uplink_only_if_it_failed_during_the_silence() {
    let with_freeze = |second| {
        let mut added = Vec::from_iter((0..3).map(|node| {
            (
                40,
                Event::Fault(Host::Node(node), Fault::CutFrom(Host::Server)),
            )
        }));
        added.extend([
            (second, Event::Fault(Host::Node(0), Fault::Frozen)),
            (second + 10, Event::Healed(Host::Node(0), Fault::Frozen)),
            (80, Event::UplinkClosed(UPLINK)),
        ]);
        report(
            |_, event| *event == Event::Arrived(message(50), GATEWAY),
            &added,
        )
    };
    assert!(!with_freeze(35).contains("violation: lost"));
    assert_finds(&with_freeze(25), "lost");
}

#[test]
fn a_gateway_that_freezes_has_not_confirmed_what_came_during_its_batch() {
    let with = |batch: u32| {
        let added = [
            (2, Event::Attached { copy: 0, node: 1 }),
            (49, Event::Busy(RUN, batch * SECOND)),
            (53, Event::Fault(Host::Copy(0), Fault::Frozen)),
            (55, Event::Fault(Host::Node(1), Fault::Frozen)),
        ];
        let is_missing = |second, event: &Event| {
            *event == Event::Arrived(message(50), GATEWAY) || (51..60).contains(&second)
        };
        report(is_missing, &added)
    };
    assert!(with(10).contains("then its node was lost"));
    assert_finds(&with(2), "lost");
}

#[test]
fn a_move_from_an_isolated_node_excuses_a_loss_only_before_the_hang_can_show() {
    let with = |moves, is_isolated: bool| {
        let mut added = vec![
            (2, Event::Attached { copy: 0, node: 1 }),
            (49, Event::Fault(Host::Copy(0), Fault::Frozen)),
            (moves, Event::Attached { copy: 0, node: 2 }),
        ];
        for peer in [0, 2].into_iter().filter(|_| is_isolated) {
            let cut = Fault::CutFrom(Host::Node(1));
            added.push((48, Event::Fault(Host::Node(peer), cut)));
            added.push((70, Event::Healed(Host::Node(peer), cut)));
        }
        let is_missing = |_, event: &Event| *event == Event::Arrived(message(50), GATEWAY);
        report(is_missing, &added)
    };
    assert!(with(51, true).contains("then its node was lost"));
    assert_finds(&with(53, true), "lost");
    assert_finds(&with(51, false), "lost");
}

#[test]
fn a_bounce_waits_for_a_dead_nodes_lease_only_if_a_partition_hides_its_crash() {
    let with = |cut_from, server_crashes| {
        let cut = Fault::CutFrom(cut_from);
        let added = [
            (2, Event::Attached { copy: 0, node: 1 }),
            (47, Event::Fault(Host::Node(1), cut)),
            (48, Event::Fault(Host::Node(1), Fault::Killed)),
            (49, Event::Attached { copy: 0, node: 2 }),
            (50, Event::Sent(message(50), SERVER)),
            (
                server_crashes,
                Event::Fault(Host::Server, Fault::PoweredOff),
            ),
        ];
        report(|second, _| second == 50, &added)
    };
    assert!(!with(Host::Node(UPLINK.node), 55).contains("violation: lost"));
    assert_finds(&with(Host::Server, 55), "lost");
    assert_finds(&with(Host::Node(UPLINK.node), 65), "lost");
}

#[test]
fn the_crash_of_a_standbys_node_excuses_a_loss_only_before_the_replay_is_accepted() {
    let with = |admission: Option<u32>| {
        let (run, node) = (RunId(2), Some(1));
        let mut added = vec![
            (2, Event::Started { run, copy: 1 }),
            (3, Event::Connected { run, node }),
            (52, Event::Fault(Host::Node(1), Fault::Killed)),
        ];
        added.extend(admission.map(|second| (second, Event::Admitted(USER, run))));
        let is_missing = |second, event: &Event| {
            (51..60).contains(&second) || *event == Event::Arrived(message(50), GATEWAY)
        };
        report(is_missing, &added)
    };
    assert!(with(Some(53)).contains("it waited for a join on a node that was lost"));
    assert_finds(&with(Some(51)), "lost");
    assert_finds(&with(None), "lost");
}

#[test]
fn a_stopping_node_may_lose_a_waiting_message_only_if_its_peers_crash_meanwhile() {
    let with = |gateway_ends, killed: &[usize], second| {
        let mut added = vec![
            (gateway_ends, Event::Ended(RUN, Exit::Killed)),
            (51, Event::Fault(Host::Node(0), Fault::Stopped)),
            (52, Event::UplinkClosed(UPLINK)),
        ];
        for node in killed {
            added.push((second, Event::Fault(Host::Node(*node), Fault::Killed)));
        }
        let is_missing = |second, event: &Event| {
            (51..100).contains(&second) || *event == Event::Arrived(message(50), GATEWAY)
        };
        report(is_missing, &added)
    };
    assert!(with(45, &[1, 2], 55).contains("its bounce missed the uplink"));
    assert_finds(&with(45, &[1], 55), "lost");
    assert_finds(&with(45, &[1, 2], 70), "lost");
    assert_finds(&with(90, &[1, 2], 55), "lost");
}

#[test]
fn a_message_can_wait_on_a_standbys_node_from_the_drain_of_its_predecessor() {
    let with = |drained, killed| {
        let run = RunId(2);
        let added = [
            (2, Event::Attached { copy: 1, node: 1 }),
            (drained, Event::Fault(Host::Copy(0), Fault::Stopped)),
            (drained, Event::Dismissed(USER, RUN)),
            (52, Event::Fault(Host::Node(killed), Fault::Killed)),
            (53, Event::Attached { copy: 1, node: 0 }),
            (58, Event::Started { run, copy: 1 }),
            (58, Event::Connected { run, node: None }),
        ];
        let is_missing = |second, event: &Event| {
            (51..60).contains(&second) || *event == Event::Arrived(message(50), GATEWAY)
        };
        report(is_missing, &added)
    };
    assert!(with(49, 1).contains("it waited for a join on a node that was lost"));
    assert_finds(&with(57, 1), "lost");
    assert_finds(&with(49, 2), "lost");
}

#[test]
fn a_later_crash_of_the_server_excuses_a_missing_bounce_only_if_the_uplink_stayed_silent() {
    let with = |cut_off_node, heals| {
        let (node, cut) = (Host::Node(cut_off_node), Fault::CutFrom(Host::Server));
        let added = [
            (2, Event::Attached { copy: 0, node: 1 }),
            (49, Event::Fault(Host::Node(1), Fault::PoweredOff)),
            (58, Event::Fault(node, cut)),
            (heals, Event::Healed(node, cut)),
            (90, Event::Fault(Host::Server, Fault::PoweredOff)),
            (90, Event::UplinkClosed(UPLINK)),
            // No other node can take the uplink.
            (58, Event::Fault(Host::Node(2), cut)),
        ];
        let is_missing = |second, event: &Event| {
            (52..100).contains(&second) || *event == Event::Arrived(message(50), GATEWAY)
        };
        report(is_missing, &added)
    };
    assert!(with(0, 95).contains("while its bounce was on a silent uplink"));
    assert_finds(&with(0, 63), "lost");
    assert_finds(&with(1, 95), "lost");
}

#[test]
fn a_dead_nodes_lease_expires_only_while_the_others_have_a_quorum() {
    let with = |stalls, holder_crashes| {
        let added = [
            (2, Event::Attached { copy: 0, node: 1 }),
            (49, Event::Fault(Host::Node(1), Fault::PoweredOff)),
            (50, Event::Sent(message(50), SERVER)),
            (51, Event::Attached { copy: 0, node: 2 }),
            (stalls, Event::Fault(Host::Node(2), Fault::StalledDisk)),
            (stalls + 6, Event::Healed(Host::Node(2), Fault::StalledDisk)),
            (holder_crashes, Event::Fault(Host::Node(0), Fault::Killed)),
        ];
        report(|second, _| second == 50, &added)
    };
    assert!(!with(54, 70).contains("violation: lost"));
    assert_finds(&with(54, 73), "lost");
    assert_finds(&with(63, 70), "lost");
}

#[test]
fn a_thawed_gateway_has_not_read_its_input_before_the_end_of_its_batch() {
    let with = |batch: u32| {
        let added = [
            (2, Event::Attached { copy: 0, node: 1 }),
            (48, Event::Busy(RUN, batch * SECOND)),
            (49, Event::Fault(Host::Copy(0), Fault::Frozen)),
            (53, Event::Healed(Host::Copy(0), Fault::Frozen)),
            (56, Event::Fault(Host::Node(1), Fault::Killed)),
        ];
        let is_missing = |second, event: &Event| {
            *event == Event::Arrived(message(50), GATEWAY) || (51..60).contains(&second)
        };
        report(is_missing, &added)
    };
    assert!(with(5).contains("then its node was lost"));
    assert_finds(&with(3), "lost");
}

#[test]
fn the_end_of_a_copy_excuses_no_loss_in_a_conversation_of_the_other() {
    let with_second_copy_from = |second| {
        let run = RunId(2);
        let added = [
            (second, Event::Started { run, copy: 1 }),
            (second, Event::Connected { run, node: None }),
            (51, Event::Ended(run, Exit::Killed)),
        ];
        report(
            |_, event| *event == Event::Arrived(message(50), GATEWAY),
            &added,
        )
    };
    assert_finds(&with_second_copy_from(5), "lost");
    assert!(!with_second_copy_from(49).contains("violation: lost"));
}

#[test]
fn a_message_behind_a_frozen_batch_can_bounce_on_a_dead_uplink() {
    let with = |batch: u32| {
        let added = [
            (48, Event::Busy(RUN, batch * SECOND)),
            (53, Event::Fault(Host::Copy(0), Fault::Frozen)),
            (
                54,
                Event::Fault(Host::Node(0), Fault::CutFrom(Host::Server)),
            ),
            (59, Event::UplinkClosed(UPLINK)),
        ];
        let is_missing = |second, event: &Event| {
            *event == Event::Arrived(message(50), GATEWAY) || (51..60).contains(&second)
        };
        report(is_missing, &added)
    };
    assert!(with(6).contains("its bounce was written to a dead uplink"));
    assert_finds(&with(4), "lost");
}

#[test]
fn a_crash_of_a_dead_gateways_node_excuses_no_loss() {
    let with = |node, crashes| {
        let added = [
            (2, Event::Attached { copy: 0, node: 1 }),
            (49, Event::Fault(Host::Copy(0), Fault::PoweredOff)),
            (crashes, Event::Fault(Host::Node(node), Fault::Killed)),
        ];
        report(
            |_, event| *event == Event::Arrived(message(50), GATEWAY),
            &added,
        )
    };
    for report in [with(1, 50), with(1, 53), with(1, 60), with(2, 53)] {
        assert_finds(&report, "lost");
    }
}

#[test]
fn a_gate_is_closed_while_the_lease_of_a_copy_without_power_runs_out() {
    let with = |fault, crashed| {
        let run = RunId(2);
        let added = [
            (2, Event::Attached { copy: 1, node: 1 }),
            (42, Event::Fault(Host::Copy(0), fault)),
            (42, Event::Ended(RUN, Exit::Killed)),
            (51, Event::Fault(Host::Node(crashed), Fault::Killed)),
            (58, Event::Started { run, copy: 1 }),
            (59, Event::Connected { run, node: None }),
        ];
        report(
            |_, event| *event == Event::Arrived(message(50), GATEWAY),
            &added,
        )
    };
    assert!(with(Fault::PoweredOff, 1).contains("it waited for a join"));
    assert_finds(&with(Fault::PoweredOff, 2), "lost");
    assert_finds(&with(Fault::Stopped, 1), "lost");
}

#[test]
fn a_full_disk_on_an_unreachable_gateways_node_excuses_no_loss() {
    let added = [
        (2, Event::Attached { copy: 0, node: 1 }),
        (30, Event::Fault(Host::Node(2), Fault::Killed)),
        (48, Event::Fault(Host::Node(1), Fault::FullDisk)),
        (
            49,
            Event::Fault(Host::Node(1), Fault::CutFrom(Host::Copy(0))),
        ),
    ];
    let is_lost = |_, event: &Event| *event == Event::Arrived(message(50), GATEWAY);
    assert_finds(&report(is_lost, &added), "lost");
}

#[test]
fn an_uplink_is_dead_after_the_exit_of_its_holder_but_not_during_the_stop() {
    let with = |node, exits| {
        let added = [
            (44, Event::Fault(Host::Node(node), Fault::Stopped)),
            (exits, Event::HasStopped(Host::Node(node))),
            (51, Event::UplinkClosed(UPLINK)),
        ];
        report(
            |_, event| *event == Event::Arrived(message(50), GATEWAY),
            &added,
        )
    };
    assert!(with(UPLINK.node, 48).contains("wrote it to a dead uplink"));
    assert_finds(&with(UPLINK.node, 52), "lost");
    assert_finds(&with(1, 48), "lost");
}

#[test]
fn a_gate_is_closed_at_a_standby_that_is_promoted_without_power() {
    let with = |powered_off, node, crashed| {
        let run = RunId(2);
        let added = [
            (2, Event::Attached { copy: 1, node: 1 }),
            (powered_off, Event::Fault(Host::Copy(1), Fault::PoweredOff)),
            (48, Event::Ended(RUN, Exit::Killed)),
            (crashed, Event::Fault(Host::Node(node), Fault::Killed)),
            (60, Event::Started { run, copy: 0 }),
            (61, Event::Connected { run, node: None }),
        ];
        let is_missing = |second, event: &Event| match event {
            Event::Sent(_, SERVER) if second == 50 => false,
            Event::Sent(..) | Event::Arrived(..) => (48..66).contains(&second),
            _ => false,
        };
        report(is_missing, &added)
    };
    assert!(with(47, 1, 58).contains("it waited for a join"));
    for report in [with(44, 1, 58), with(47, 2, 58), with(47, 1, 63)] {
        assert_finds(&report, "lost");
    }
}

#[test]
fn a_gateway_has_had_no_time_for_a_message_if_it_ends_just_after_the_batch_before_that() {
    let with = |batch: u32| {
        let added = [
            (48, Event::Busy(RUN, batch * SECOND)),
            (58, Event::Ended(RUN, Exit::Killed)),
        ];
        let is_missing = |second, event: &Event| {
            *event == Event::Arrived(message(50), GATEWAY) || (51..60).contains(&second)
        };
        report(is_missing, &added)
    };
    assert!(!with(9).contains("violation: lost"));
    assert_finds(&with(7), "lost");
}

#[test]
fn a_message_that_a_partition_delays_is_unread_only_if_its_gateway_ends_soon_afterwards() {
    let with = |(from, until), second| {
        let cut = Fault::CutFrom(Host::Node(UPLINK.node));
        let added = [
            (from, Event::Fault(Host::Server, cut)),
            (until, Event::Healed(Host::Server, cut)),
            (second, Event::Ended(RUN, Exit::Terminated)),
        ];
        let is_removed = |second, event: &Event| {
            second >= 50 && !(second == 50 && *event == Event::Sent(message(50), SERVER))
        };
        report(is_removed, &added)
    };
    for partition in [(49, 53), (44, 49)] {
        assert!(!with(partition, 55).contains("violation: lost"));
        assert_finds(&with(partition, 65), "lost");
    }
    assert_finds(&with((40, 44), 55), "lost");
}

#[test]
fn an_uplink_is_dead_from_its_start_only_if_the_handshake_times_out() {
    let with_cut_until = |heals| {
        let (cut, uplink) = (Fault::CutFrom(Host::Node(0)), Uplink { node: 0, port: 2 });
        let added = [
            (47, Event::UplinkClosed(UPLINK)),
            (48, Event::Fault(Host::Server, cut)),
            (49, Event::UplinkOpened(uplink)),
            (50, Event::Sent(message(50), Place::Server(Some(uplink)))),
            (heals, Event::Healed(Host::Server, cut)),
            (70, Event::UplinkClosed(uplink)),
        ];
        report(|second, _| second >= 47, &added)
    };
    assert!(with_cut_until(60).contains("wrote it to a dead uplink"));
    assert_finds(&with_cut_until(55), "lost");
}

#[test]
fn a_message_on_an_isolated_node_has_no_bounce_only_if_the_server_crashes_first() {
    let with = |heals| {
        let mut added = vec![
            (2, Event::Attached { copy: 0, node: 1 }),
            (56, Event::Attached { copy: 0, node: 0 }),
            (58, Event::Admitted(USER, RUN)),
            (80, Event::Fault(Host::Server, Fault::PoweredOff)),
            (80, Event::UplinkClosed(UPLINK)),
        ];
        added.extend(poisoning(1));
        for peer in [Host::Node(0), Host::Node(2)] {
            let cut = Fault::CutFrom(Host::Node(1));
            added.extend([
                (53, Event::Fault(peer, cut)),
                (heals, Event::Healed(peer, cut)),
            ]);
        }
        let is_missing = |second, event: &Event| {
            *event == Event::Admitted(USER, RUN)
                || *event == Event::Arrived(message(50), GATEWAY)
                || (51..60).contains(&second)
        };
        report(is_missing, &added)
    };
    assert!(with(85).contains("it waited for a join on a node that was lost"));
    assert_finds(&with(75), "lost");
}

#[test]
fn a_message_reaches_a_frozen_gateway_only_if_the_freeze_begins_on_its_way() {
    let with_freeze_after = |millis| {
        let frozen = 50 * SECOND + SECOND * millis / 1000;
        let added = [
            (2 * SECOND, Event::Attached { copy: 0, node: 1 }),
            (frozen, Event::Fault(Host::Copy(0), Fault::Frozen)),
            (55 * SECOND, Event::Fault(Host::Node(1), Fault::Frozen)),
        ];
        let is_missing = |second, event: &Event| {
            *event == Event::Arrived(message(50), GATEWAY) || (51..60).contains(&second)
        };
        report_with_entries(3, is_missing, added)
    };
    assert!(with_freeze_after(9).contains("then its node was lost"));
    assert_finds(&with_freeze_after(20), "lost");
}
