//! Check 1: lost messages and second outcomes.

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
fn a_freeze_excuses_only_what_that_node_had_not_acknowledged() {
    let reply = Message {
        is_reply: true,
        ..message(50)
    };
    let with_freeze = |second, node| {
        let added = [
            (2, Event::Attached { copy: 0, node: 1 }),
            (second, Event::Fault(Host::Node(node), Fault::Frozen)),
            (second + 2, Event::Attached { copy: 0, node: 0 }),
            (60, Event::Bounced(message(50), String::new())),
        ];
        report(|_, event| *event == Event::Arrived(reply, SERVER), &added)
    };
    let excused = with_freeze(50, 1);
    assert!(
        excused.contains("by C5") && excused.contains("by C6"),
        "{excused}"
    );
    for report in [with_freeze(50, 2), with_freeze(30, 1), with_freeze(56, 1)] {
        assert_finds(&report, "arrived and bounced");
        assert_finds(&report, "lost");
    }
}

#[test]
fn a_stalled_disk_excuses_a_second_outcome_only_while_another_node_is_down() {
    let mut added = vec![
        (45, Event::Fault(Host::Node(0), Fault::StalledDisk)),
        (50, Event::Bounced(message(50), String::new())),
    ];
    assert_finds(&report(|_, _| false, &added), "arrived and bounced");
    added.push((40, Event::Fault(Host::Node(2), Fault::Killed)));
    assert!(!report(|_, _| false, &added).contains("violation: arrived and bounced"));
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
    assert!(with(&poisoning(1)).contains("by J2"));
    assert_finds(&with(&freeze(53)), "lost");
    assert_finds(&with(&[]), "lost");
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
fn a_freeze_of_the_gateway_delays_the_confirmation_only_of_what_has_just_arrived() {
    let with_freeze = |second| {
        let added = [
            (2, Event::Attached { copy: 0, node: 1 }),
            (second, Event::Fault(Host::Copy(0), Fault::Frozen)),
            (57, Event::Fault(Host::Node(1), Fault::Frozen)),
            (59, Event::Healed(Host::Copy(0), Fault::Frozen)),
            (70, Event::Bounced(message(50), String::new())),
        ];
        report(|_, _| false, &added)
    };
    assert!(with_freeze(50).contains("by B3, B6"));
    assert_finds(&with_freeze(56), "arrived and bounced");
}

#[test]
fn the_restart_of_a_node_excuses_only_the_replies_written_to_its_closed_connections() {
    let reply = Message {
        is_reply: true,
        ..message(50)
    };
    let with_restart = |node, second| {
        let added = [
            (4, Event::Connected { run: RUN, node }),
            (second, Event::Fault(Host::Node(1), Fault::Stopped)),
            (second + 5, Event::Healed(Host::Node(1), Fault::Stopped)),
        ];
        report(|_, event| *event == Event::Arrived(reply, SERVER), &added)
    };
    assert!(with_restart(Some(1), 40).contains("as its stream ended"));
    for (node, second) in [(Some(1), 52), (Some(2), 40), (None, 40)] {
        assert_finds(&with_restart(node, second), "lost");
    }
}

#[test]
fn a_last_bounce_may_precede_the_arrival_behind_a_join_on_another_node() {
    let with = |node, connects, arrives| {
        let run = RunId(2);
        let added = [
            (connects, Event::Started { run, copy: 1 }),
            (
                connects,
                Event::Connected {
                    run,
                    node: Some(node),
                },
            ),
            (50, Event::Bounced(message(50), String::new())),
            (50, Event::UplinkClosed(UPLINK)),
            (arrives, Event::Arrived(message(50), Place::Gateway(run))),
        ];
        report(
            |_, event| *event == Event::Arrived(message(50), GATEWAY),
            &added,
        )
    };
    assert!(with(1, 49, 52).contains("by U13"));
    for (node, connects, arrives) in [(0, 49, 52), (1, 40, 52), (1, 49, 55), (1, 52, 53)] {
        assert_finds(&with(node, connects, arrives), "arrived and bounced");
    }
}

#[test]
fn a_busy_gateway_may_read_a_message_after_its_last_bounce_if_that_had_just_been_sent() {
    let with = |sent, arrives| {
        let added = [
            (48, Event::Busy(RUN, 5 * SECOND)),
            (50, Event::Bounced(message(sent), String::new())),
            (50, Event::UplinkClosed(UPLINK)),
            (arrives, Event::Arrived(message(sent), GATEWAY)),
        ];
        report(
            |_, event| *event == Event::Arrived(message(sent), GATEWAY),
            &added,
        )
    };
    assert!(with(50, 53).contains("by U13"));
    assert_finds(&with(49, 53), "arrived and bounced");
    assert_finds(&with(50, 54), "arrived and bounced");
}

#[test]
fn a_holder_that_has_just_lacked_a_quorum_writes_last_bounces_despite_a_successor() {
    let with = |nodes: &[usize], heals| {
        let mut added = vec![
            (50, Event::Bounced(message(50), String::new())),
            (50, Event::UplinkClosed(UPLINK)),
            (50, Event::UplinkOpened(Uplink { node: 1, port: 2 })),
        ];
        for node in nodes {
            added.push((30, Event::Fault(Host::Node(*node), Fault::Frozen)));
            added.push((heals, Event::Healed(Host::Node(*node), Fault::Frozen)));
        }
        report(|_, _| false, &added)
    };
    assert!(!with(&[1, 2], 47).contains("violation: arrived and bounced"));
    assert_finds(&with(&[2], 47), "arrived and bounced");
    assert_finds(&with(&[1, 2], 35), "arrived and bounced");
}

#[test]
fn only_an_uplink_without_a_successor_may_bounce_what_has_just_arrived() {
    let closing = |sent| {
        vec![
            (50, Event::Bounced(message(sent), String::new())),
            (50, Event::UplinkClosed(UPLINK)),
        ]
    };
    let successor = vec![(50, Event::UplinkOpened(Uplink { node: 1, port: 2 }))];
    assert!(report(|_, _| false, &closing(50)).contains("by U13"));
    for added in [closing(49), [closing(50), successor].concat()] {
        assert_finds(&report(|_, _| false, &added), "arrived and bounced");
    }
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
fn a_freeze_during_a_batch_delays_the_confirmation_only_by_its_length() {
    let with_bounce_at = |second| {
        let added = [
            (2, Event::Attached { copy: 0, node: 1 }),
            (50, Event::Busy(RUN, 10 * SECOND)),
            (52, Event::Fault(Host::Copy(0), Fault::Frozen)),
            (53, Event::Fault(Host::Node(1), Fault::Stopped)),
            (57, Event::Healed(Host::Copy(0), Fault::Frozen)),
            (second, Event::Bounced(message(50), String::new())),
        ];
        report(|_, _| false, &added)
    };
    assert!(with_bounce_at(64).contains("by B3, B6"));
    assert_finds(&with_bounce_at(67), "arrived and bounced");
}

#[test]
fn a_thawed_node_excuses_a_second_outcome_only_if_no_quorum_could_replace_it() {
    let with = |other_returns, thaws| {
        let added = [
            (30, Event::Fault(Host::Node(2), Fault::StalledDisk)),
            (
                other_returns,
                Event::Healed(Host::Node(2), Fault::StalledDisk),
            ),
            (40, Event::Fault(Host::Node(0), Fault::Frozen)),
            (thaws, Event::Healed(Host::Node(0), Fault::Frozen)),
            (50, Event::Bounced(message(50), String::new())),
        ];
        report(|_, _| false, &added)
    };
    assert!(!with(47, 48).contains("violation: arrived and bounced"));
    assert_finds(&with(39, 48), "arrived and bounced");
    assert_finds(&with(44, 45), "arrived and bounced");
}

#[test]
fn a_long_disk_stall_excuses_only_the_replies_of_a_gateway_that_had_not_read_the_close() {
    let reply = Message {
        is_reply: true,
        ..message(50)
    };
    let with = |(stalls, heals), busy: u32| {
        let added = [
            (
                4,
                Event::Connected {
                    run: RUN,
                    node: Some(1),
                },
            ),
            (stalls, Event::Fault(Host::Node(1), Fault::StalledDisk)),
            (heals, Event::Healed(Host::Node(1), Fault::StalledDisk)),
            (50, Event::Busy(RUN, busy * SECOND)),
            (70, Event::Ended(RUN, Exit::Disconnected(String::new()))),
        ];
        report(|_, event| *event == Event::Arrived(reply, SERVER), &added)
    };
    assert!(with((25, 40), 20).contains("as its stream ended"));
    for (stall, busy) in [((25, 30), 20), ((35, 48), 20), ((25, 40), 5)] {
        assert_finds(&with(stall, busy), "lost");
    }
}

#[test]
fn a_long_freeze_excuses_only_the_replies_of_a_gateway_that_ends_with_its_next_batch() {
    let reply = Message {
        is_reply: true,
        ..message(50)
    };
    let with = |freezes, ends, reason: &str| {
        let added = [
            (freezes, Event::Fault(Host::Copy(0), Fault::Frozen)),
            (50, Event::Healed(Host::Copy(0), Fault::Frozen)),
            (50, Event::Busy(RUN, 5 * SECOND)),
            (ends, Event::Ended(RUN, Exit::Disconnected(reason.into()))),
        ];
        report(|_, event| *event == Event::Arrived(reply, SERVER), &added)
    };
    let timeout = "connection-timeout";
    assert!(with(35, 55, timeout).contains("as its stream ended"));
    for (freezes, ends, reason) in [(45, 55, timeout), (35, 60, timeout), (35, 55, "conflict")] {
        assert!(!with(freezes, ends, reason).contains("as its stream ended"));
    }
}

#[test]
fn a_withdrawal_may_bounce_a_batch_only_after_its_wait_for_a_ping() {
    let with = |heals| {
        let added = [
            (2, Event::Attached { copy: 0, node: 1 }),
            (38, Event::Fault(Host::Node(1), Fault::StalledDisk)),
            (heals, Event::Healed(Host::Node(1), Fault::StalledDisk)),
            (50, Event::Busy(RUN, 15 * SECOND)),
            (62, Event::Bounced(message(50), String::new())),
        ];
        report(|_, _| false, &added)
    };
    assert!(with(51).contains("by B3, B6"));
    assert_finds(&with(49), "arrived and bounced");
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
fn a_gateway_misses_a_bounce_only_if_it_is_frozen_from_then_until_its_end() {
    let reply = Message {
        is_reply: true,
        is_in_room: false,
        ..message(50)
    };
    let with = |freezes, thaws| {
        let added = [
            (2, Event::Attached { copy: 0, node: 1 }),
            (49, Event::Fault(Host::Node(0), Fault::Frozen)),
            (50, Event::Sent(reply, GATEWAY)),
            (58, Event::UplinkClosed(UPLINK)),
            (58, Event::UplinkOpened(Uplink { node: 2, port: 1 })),
            (freezes, Event::Fault(Host::Copy(0), Fault::Frozen)),
            (thaws, Event::Healed(Host::Copy(0), Fault::Frozen)),
            (75, Event::Ended(RUN, Exit::Killed)),
        ];
        report(|second, _| (51..100).contains(&second), &added)
    };
    assert!(!with(56, 80).contains("violation: lost"));
    for (freezes, thaws) in [(65, 80), (56, 70)] {
        assert_finds(&with(freezes, thaws), "lost");
    }
}

#[test]
fn a_rooms_reply_after_the_servers_crash_is_excused_only_if_a_partition_hides_that() {
    let reply = Message {
        is_reply: true,
        ..message(50)
    };
    let with = |crash, cut_off_node| {
        let cut = Event::Fault(Host::Node(cut_off_node), Fault::CutFrom(Host::Server));
        let added = [
            (2, Event::Attached { copy: 0, node: 1 }),
            (45, cut),
            (47, Event::Fault(Host::Server, crash)),
            (47, Event::UplinkClosed(UPLINK)),
            (50, Event::Sent(reply, GATEWAY)),
            (52, Event::Healed(Host::Server, crash)),
            (57, Event::UplinkOpened(Uplink { node: 1, port: 1 })),
        ];
        report(|second, _| (45..100).contains(&second), &added)
    };
    for crash in [Fault::Killed, Fault::PoweredOff] {
        assert!(!with(crash, UPLINK.node).contains("violation: lost"));
    }
    assert_finds(&with(Fault::Killed, 2), "lost");
}

#[test]
fn a_ping_that_comes_during_a_freeze_waits_for_the_batch_that_follows_it() {
    let with = |batch: u32| {
        let added = [
            (2, Event::Attached { copy: 0, node: 1 }),
            (51, Event::Fault(Host::Copy(0), Fault::Frozen)),
            (57, Event::Healed(Host::Copy(0), Fault::Frozen)),
            (57, Event::Busy(RUN, batch * SECOND)),
            (70, Event::Fault(Host::Node(1), Fault::FullDisk)),
            (72, Event::Bounced(message(50), String::new())),
        ];
        report(|_, _| false, &added)
    };
    assert!(with(20).contains("by B3, B6"));
    assert_finds(&with(5), "arrived and bounced");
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
fn a_full_disk_excuses_only_the_replies_on_its_nodes_silent_uplink() {
    let reply = Message {
        is_in_room: false,
        is_reply: true,
        ..message(50)
    };
    let with = |cut_off_node, full_node, fills| {
        let added = [
            (2, Event::Attached { copy: 0, node: 1 }),
            (
                49,
                Event::Fault(Host::Server, Fault::CutFrom(Host::Node(cut_off_node))),
            ),
            (50, Event::Sent(reply, GATEWAY)),
            (fills, Event::Fault(Host::Node(full_node), Fault::FullDisk)),
            (62, Event::UplinkClosed(UPLINK)),
            (62, Event::UplinkOpened(Uplink { node: 1, port: 1 })),
        ];
        report(|second, _| (45..100).contains(&second), &added)
    };
    assert!(!with(0, 0, 48).contains("violation: lost"));
    assert!(!with(0, 0, 52).contains("violation: lost"));
    for (cut_off_node, full_node, fills) in [(2, 0, 52), (0, 2, 52), (0, 0, 37), (0, 0, 65)] {
        assert_finds(&with(cut_off_node, full_node, fills), "lost");
    }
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
fn a_reset_excuses_only_the_replies_written_after_the_uplinks_hold() {
    let reply = Message {
        is_reply: true,
        ..message(60)
    };
    let with = |closes, ends, reason: &str| {
        let added = [
            (closes, Event::UplinkClosed(UPLINK)),
            (55, Event::UplinkOpened(Uplink { node: 0, port: 2 })),
            (60, Event::Busy(RUN, 5 * SECOND)),
            (ends, Event::Ended(RUN, Exit::Disconnected(reason.into()))),
        ];
        report(|_, event| *event == Event::Arrived(reply, SERVER), &added)
    };
    assert!(with(20, 65, "reset").contains("as its stream ended"));
    for (closes, ends, reason) in [(30, 65, "reset"), (20, 70, "reset"), (20, 65, "conflict")] {
        assert!(!with(closes, ends, reason).contains("as its stream ended"));
    }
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
fn a_gateway_that_was_ended_as_hung_first_finishes_the_batch_in_which_it_froze() {
    let reply = Message {
        is_reply: true,
        ..message(52)
    };
    let with = |batch: u32| {
        let exit = Exit::Disconnected("connection-timeout".into());
        let added = [
            (30, Event::Busy(RUN, batch * SECOND)),
            (35, Event::Fault(Host::Copy(0), Fault::Frozen)),
            (50, Event::Healed(Host::Copy(0), Fault::Frozen)),
            (52, Event::Busy(RUN, 5 * SECOND)),
            (57, Event::Ended(RUN, exit)),
        ];
        report(|_, event| *event == Event::Arrived(reply, SERVER), &added)
    };
    assert!(with(7).contains("as its stream ended"));
    assert!(!with(6).contains("as its stream ended"));
}
