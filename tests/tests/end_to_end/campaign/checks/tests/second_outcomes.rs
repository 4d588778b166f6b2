//! Check 1: messages that both arrive and bounce.

use super::*;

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
fn a_connector_may_leave_its_node_until_the_election_after_an_outage_is_over() {
    let with = |heals, moves| {
        let mut added = vec![
            (2, Event::Attached { copy: 0, node: 0 }),
            (41, Event::Fault(Host::Node(1), Fault::Killed)),
            (41, Event::Fault(Host::Node(2), Fault::Killed)),
            (heals, Event::Healed(Host::Node(1), Fault::Killed)),
            (moves, Event::Attached { copy: 0, node: 1 }),
        ];
        added.push((50, Event::Bounced(message(50), String::new())));
        report(|_, _| false, &added)
    };
    assert!(!with(47, 50).contains("violation: arrived and bounced"));
    for (heals, moves) in [(44, 50), (47, 60)] {
        assert_finds(&with(heals, moves), "arrived and bounced");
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
fn the_ping_after_a_frozen_batch_can_wait_for_the_next_batch() {
    let with_batch_at = |second| {
        let added = [
            (2, Event::Attached { copy: 0, node: 1 }),
            (50, Event::Busy(RUN, 10 * SECOND)),
            (52, Event::Fault(Host::Copy(0), Fault::Frozen)),
            (53, Event::Fault(Host::Node(1), Fault::Stopped)),
            (57, Event::Healed(Host::Copy(0), Fault::Frozen)),
            (second, Event::Busy(RUN, 10 * SECOND)),
            (70, Event::Bounced(message(50), String::new())),
        ];
        report(|_, _| false, &added)
    };
    assert!(with_batch_at(65).contains("by B3, B6"));
    assert_finds(&with_batch_at(68), "arrived and bounced");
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
fn a_thawed_gateway_can_be_ended_as_hung_until_it_has_finished_its_batch() {
    let with = |bounces, ends: bool| {
        let mut added = vec![
            (50, Event::Busy(RUN, 8 * SECOND)),
            (51, Event::Fault(Host::Copy(0), Fault::Frozen)),
            (70, Event::Healed(Host::Copy(0), Fault::Frozen)),
            (bounces, Event::Bounced(message(50), String::new())),
        ];
        added.extend(ends.then_some((100, Event::Ended(RUN, Exit::Terminated))));
        report(|_, _| false, &added)
    };
    assert!(with(77, true).contains("by B3, B6"));
    assert_finds(&with(78, true), "arrived and bounced");
    assert_finds(&with(77, false), "arrived and bounced");
}

#[test]
fn a_gateway_stays_silent_during_a_batch_that_begins_with_its_thaw() {
    let with_bounce = |second| {
        let added = [
            (50, Event::Fault(Host::Copy(0), Fault::Frozen)),
            (60, Event::Healed(Host::Copy(0), Fault::Frozen)),
            (60, Event::Busy(RUN, 10 * SECOND)),
            (second, Event::Bounced(message(50), String::new())),
            (80, Event::Ended(RUN, Exit::Disconnected(String::new()))),
        ];
        report(|_, _| false, &added)
    };
    assert!(!with_bounce(69).contains("violation: arrived and bounced"));
    assert_finds(&with_bounce(71), "arrived and bounced");
}

#[test]
fn a_further_bounce_needs_one_that_arrives_with_the_close_of_a_silent_uplink() {
    let with_bounces = |sent, seconds: &[u32]| {
        let cut = Fault::CutFrom(Host::Server);
        let mut added = vec![
            (50, Event::Fault(Host::Node(0), cut)),
            (70, Event::Healed(Host::Node(0), cut)),
            (70, Event::UplinkClosed(UPLINK)),
        ];
        let bounce = |at: &u32| (*at, Event::Bounced(message(sent), String::new()));
        added.extend(seconds.iter().map(bounce));
        report(|_, _| false, &added)
    };
    assert!(!with_bounces(50, &[70, 71, 72]).contains("violation: bounced twice"));
    assert_finds(&with_bounces(50, &[71, 72, 73]), "bounced twice");
    assert_finds(&with_bounces(50, &[70, 71, 72, 73]), "bounced twice");
    assert!(!with_bounces(45, &[70, 71]).contains("violation: bounced twice"));
    assert_finds(&with_bounces(45, &[71, 72]), "bounced twice");
    assert_finds(&with_bounces(45, &[70, 71, 72]), "bounced twice");
}

#[test]
fn a_gateway_that_freezes_within_its_batch_may_have_missed_the_end_of_its_stream() {
    let with_freeze = |second| {
        let added = [
            (50, Event::Busy(RUN, 10 * SECOND)),
            (55, Event::Bounced(message(50), String::new())),
            (second, Event::Fault(Host::Copy(0), Fault::Frozen)),
        ];
        report(|_, _| false, &added)
    };
    assert!(!with_freeze(58).contains("violation: arrived and bounced"));
    assert_finds(&with_freeze(62), "arrived and bounced");
}

#[test]
fn a_connector_may_leave_a_node_only_shortly_after_its_quorum_has_returned() {
    let reply = Message {
        is_reply: true,
        ..message(50)
    };
    let with = |returns, moves| {
        let mut added = vec![
            (2, Event::Attached { copy: 0, node: 0 }),
            (moves, Event::Attached { copy: 0, node: 1 }),
            (50, Event::Bounced(reply, String::new())),
        ];
        for node in [1, 2].map(Host::Node) {
            added.push((30, Event::Fault(node, Fault::Killed)));
            added.push((returns, Event::Healed(node, Fault::Killed)));
        }
        report(|_, _| false, &added)
    };
    assert!(!with(47, 50).contains("violation: arrived and bounced"));
    assert_finds(&with(47, 60), "arrived and bounced");
    assert_finds(&with(45, 50), "arrived and bounced");
}

#[test]
fn the_bounce_of_a_batch_may_come_late_after_an_outage_of_the_server() {
    let with = |fails| {
        let added = [
            (2, Event::Attached { copy: 0, node: 1 }),
            (50, Event::Busy(RUN, 15 * SECOND)),
            (51, Event::Fault(Host::Node(1), Fault::Stopped)),
            (63, Event::Attached { copy: 0, node: 2 }),
            (66, Event::Healed(Host::Node(1), Fault::Stopped)),
            (fails, Event::Fault(Host::Server, Fault::Frozen)),
            (80, Event::Healed(Host::Server, Fault::Frozen)),
            (81, Event::Bounced(message(50), String::new())),
        ];
        report(|_, _| false, &added)
    };
    assert!(with(55).contains("by B3, B6"));
    assert_finds(&with(70), "arrived and bounced");
}

#[test]
fn the_bounce_of_a_batch_may_come_late_after_a_gap_of_the_uplink() {
    let with = |closes, bounces| {
        let added = [
            (2, Event::Attached { copy: 0, node: 1 }),
            (50, Event::Busy(RUN, 15 * SECOND)),
            (51, Event::Fault(Host::Node(1), Fault::Stopped)),
            (closes, Event::UplinkClosed(UPLINK)),
            (75, Event::Healed(Host::Node(1), Fault::Stopped)),
            (80, Event::UplinkOpened(Uplink { port: 2, ..UPLINK })),
            (bounces, Event::Bounced(message(50), String::new())),
        ];
        report(|_, _| false, &added)
    };
    assert!(with(55, 80).contains("by B3, B6"));
    assert_finds(&with(70, 80), "arrived and bounced");
    assert_finds(&with(55, 85), "arrived and bounced");
}

#[test]
fn a_bounce_that_the_server_could_not_confirm_may_be_repeated_only_after_the_close() {
    let with = |cut, again| {
        let bounce = Event::Bounced(message(50), String::new());
        let added = [
            (
                cut,
                Event::Fault(Host::Server, Fault::CutFrom(Host::Node(0))),
            ),
            (62, bounce.clone()),
            (70, Event::UplinkClosed(UPLINK)),
            (again, bounce),
        ];
        report(|_, _| false, &added)
    };
    assert!(with(60, 71).contains("its bounce was unconfirmed"));
    for report in [with(65, 71), with(60, 68)] {
        assert_finds(&report, "bounced twice");
    }
}
