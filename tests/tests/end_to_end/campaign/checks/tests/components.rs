//! Check 3: gateways that are ended or crashed.

use super::*;

#[test]
fn only_the_failover_of_its_holder_adds_to_an_outage_of_the_uplink() {
    let with = |node, server_freezes| {
        let added = [
            (40, Event::Fault(Host::Node(node), Fault::PoweredOff)),
            (server_freezes, Event::Fault(Host::Server, Fault::Frozen)),
            (75, Event::Ended(RUN, Exit::Terminated)),
        ];
        report(|_, _| false, &added)
    };
    assert!(with(0, 50).contains("by U8"));
    assert_finds(&with(1, 50), "a working gateway");
    assert_finds(&with(0, 65), "a working gateway");
}

#[test]
fn a_stop_adds_to_an_outage_of_the_uplink_only_while_a_cut_off_holder_closes() {
    let with = |cut_off, stops, ends| {
        let added = [
            (
                25,
                Event::Fault(Host::Server, Fault::CutFrom(Host::Node(cut_off))),
            ),
            (stops, Event::Fault(Host::Node(0), Fault::Stopped)),
            (45, Event::Fault(Host::Server, Fault::PoweredOff)),
            (45, Event::UplinkClosed(UPLINK)),
            (ends, Event::Ended(RUN, Exit::Terminated)),
        ];
        report(|_, _| false, &added)
    };
    assert!(with(UPLINK.node, 40, 70).contains("by U8"));
    assert_finds(&with(1, 40, 70), "a working gateway");
    assert_finds(&with(UPLINK.node, 30, 66), "a working gateway");
}

#[test]
fn only_a_gateway_that_outlives_a_join_restarts_its_count_of_crashes() {
    let mut added = [40, 42, 50, 52].map(poisoning).concat();
    added.push((42, Event::Crashing(RunId(142))));
    assert_finds(&report(|_, _| false, &added), "one input");
    added.push((44, Event::Crashing(RUN)));
    assert!(!report(|_, _| false, &added).contains("violation: one input"));
}

#[test]
fn a_handover_from_a_faulty_node_excuses_only_the_crashes_during_it() {
    let with_handover = |second| {
        let mut added = [40, 42, 50, 60].map(poisoning).concat();
        added.push((20, Event::Fault(Host::Node(0), Fault::StalledDisk)));
        added.push((second, Event::UplinkClosed(UPLINK)));
        added.push((second, Event::UplinkOpened(Uplink { node: 1, port: 1 })));
        report(|_, _| false, &added)
    };
    assert!(!with_handover(48).contains("violation: one input"));
    assert_finds(&with_handover(44), "one input");
}

#[test]
fn a_restart_adds_a_lease_to_an_outage_of_the_uplink_only_if_its_holder_stays_away() {
    let without = |absent| {
        let mut added = vec![
            (30, Event::UplinkClosed(UPLINK)),
            (45, Event::Fault(Host::Server, Fault::Frozen)),
            (63, Event::Ended(RUN, Exit::Terminated)),
        ];
        for node in 0..3 {
            added.push((30, Event::Fault(Host::Node(node), Fault::Stopped)));
            if node != absent {
                added.push((33, Event::Healed(Host::Node(node), Fault::Stopped)));
            }
        }
        report(|_, _| false, &added)
    };
    assert!(!without(UPLINK.node).contains("violation: a working gateway"));
    assert_finds(&without(2), "a working gateway");
}

#[test]
fn a_frozen_server_hides_only_the_close_by_a_holder_that_stopped_a_hold_ago() {
    let with_restart = |node, second| {
        let added = [
            (39, Event::Fault(Host::Server, Fault::Frozen)),
            (second, Event::Fault(Host::Node(node), Fault::Stopped)),
            (second + 2, Event::Healed(Host::Node(node), Fault::Stopped)),
            (71, Event::Ended(RUN, Exit::Terminated)),
        ];
        report(|_, _| false, &added)
    };
    assert!(with_restart(UPLINK.node, 40).contains("by U8"));
    assert_finds(&with_restart(UPLINK.node, 45), "a working gateway");
    assert_finds(&with_restart(1, 40), "a working gateway");
}

#[test]
fn a_partition_hides_that_close_too_but_counts_only_if_no_node_reaches_the_server() {
    let with = |cut_off_nodes, stops| {
        let cut = |node| {
            (
                39,
                Event::Fault(Host::Server, Fault::CutFrom(Host::Node(node))),
            )
        };
        let mut added = Vec::from_iter((0..cut_off_nodes).map(cut));
        added.extend([
            (stops, Event::Fault(Host::Node(0), Fault::Stopped)),
            (stops + 2, Event::Healed(Host::Node(0), Fault::Stopped)),
            (71, Event::Ended(RUN, Exit::Terminated)),
        ]);
        report(|_, _| false, &added)
    };
    assert!(with(3, 40).contains("by U8"));
    assert_finds(&with(3, 45), "a working gateway");
    assert_finds(&with(2, 40), "a working gateway");
}

#[test]
fn a_gateway_may_notice_the_loss_of_its_node_only_just_after_its_batch() {
    let ending_at = |second| {
        let added = [
            (
                4,
                Event::Connected {
                    run: RUN,
                    node: Some(1),
                },
            ),
            (40, Event::Busy(RUN, 20 * SECOND)),
            (41, Event::Fault(Host::Node(1), Fault::Killed)),
            (42, Event::Healed(Host::Node(1), Fault::Killed)),
            (second, Event::Ended(RUN, Exit::Disconnected(String::new()))),
        ];
        report(|_, _| false, &added)
    };
    assert!(ending_at(61).contains("a connection ends with its node"));
    assert_finds(&ending_at(62), "a working gateway");
}

#[test]
fn a_frozen_server_hides_the_close_after_a_stall_only_if_that_was_long() {
    let with_stall = |from, to| {
        let added = [
            (from, Event::Fault(Host::Node(0), Fault::StalledDisk)),
            (39, Event::Fault(Host::Server, Fault::Frozen)),
            (to, Event::Healed(Host::Node(0), Fault::StalledDisk)),
            (71, Event::Ended(RUN, Exit::Terminated)),
        ];
        report(|_, _| false, &added)
    };
    assert!(with_stall(30, 55).contains("by U8"));
    assert_finds(&with_stall(30, 39), "a working gateway");
    assert_finds(&with_stall(35, 55), "a working gateway");
}

#[test]
fn a_gap_of_the_uplink_excuses_only_the_crashes_during_it() {
    let with_gap_until = |second| {
        let mut added = [40, 42, 50, 60].map(poisoning).concat();
        added.push((45, Event::UplinkClosed(UPLINK)));
        added.push((second, Event::UplinkOpened(Uplink { node: 0, port: 2 })));
        report(|_, _| false, &added)
    };
    assert!(!with_gap_until(51).contains("violation: one input"));
    assert_finds(&with_gap_until(49), "one input");
}

#[test]
fn a_partition_counts_as_a_failover_only_if_it_isolates_the_holder() {
    let with_cut_from = |peers: &[usize]| {
        let cut = |peer: &usize| {
            (
                40,
                Event::Fault(Host::Node(*peer), Fault::CutFrom(Host::Node(0))),
            )
        };
        let mut added = Vec::from_iter(peers.iter().map(cut));
        added.extend([
            (51, Event::Fault(Host::Server, Fault::Killed)),
            (51, Event::UplinkClosed(UPLINK)),
            (75, Event::Ended(RUN, Exit::Terminated)),
        ]);
        report(|_, _| false, &added)
    };
    assert!(with_cut_from(&[1, 2]).contains("by U8"));
    assert_finds(&with_cut_from(&[1]), "a working gateway");
}

#[test]
fn a_newer_join_takes_the_blame_for_one_crash_only_after_an_uncounted_one() {
    let with = |crashes: &[u32], joins| {
        let mut added = Vec::from_iter(crashes.iter().copied().flat_map(poisoning));
        added.extend([
            (29, Event::UplinkClosed(UPLINK)),
            (31, Event::UplinkOpened(Uplink { node: 0, port: 2 })),
            (joins, Event::Believes(USER, Belief::Joining)),
            (50, Event::Believes(USER, Belief::Removed)),
            (60, Event::Believes(USER, Belief::Removed)),
        ]);
        report(|_, _| false, &added)
    };
    for joins in [29, 41] {
        assert!(!with(&[30, 40, 50, 60, 70], joins).contains("violation: one input"));
    }
    assert_finds(&with(&[30, 40, 50, 60, 70], 28), "one input");
    assert_finds(&with(&[40, 50, 60, 70], 41), "one input");
    assert_finds(&with(&[30, 40, 50, 60, 70, 80], 41), "one input");
}

#[test]
fn a_cut_off_holder_may_close_its_uplink_only_while_others_reach_the_server() {
    let with = |is_cut, server_freezes| {
        let cut = Event::Fault(Host::Node(UPLINK.node), Fault::CutFrom(Host::Server));
        let added = [
            (is_cut, cut),
            (server_freezes, Event::Fault(Host::Server, Fault::Frozen)),
            (72, Event::Ended(RUN, Exit::Terminated)),
        ];
        report(|_, _| false, &added)
    };
    assert!(with(30, 42).contains("by U8"));
    for report in [with(40, 42), with(30, 33), with(30, 50)] {
        assert_finds(&report, "a working gateway");
    }
}

#[test]
fn a_crash_behind_a_partition_does_not_count_only_if_its_node_is_lost_first() {
    let with = |killed, second| {
        let mut added = [30, 32, 40, 80].map(poisoning).concat();
        let cut = Fault::CutFrom(Host::Node(1));
        added.extend([
            (20, Event::Attached { copy: 1, node: 1 }),
            (39, Event::Fault(Host::Copy(1), cut)),
            (55, Event::Healed(Host::Copy(1), cut)),
            (second, Event::Fault(Host::Node(killed), Fault::Killed)),
        ]);
        report(|_, _| false, &added)
    };
    assert!(!with(1, 50).contains("violation: one input"));
    assert_finds(&with(2, 50), "one input");
    assert_finds(&with(1, 57), "one input");
}
