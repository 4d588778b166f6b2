//! Check 3: gateways that are ended or crashed.

use super::*;

#[test]
fn a_gateway_may_end_when_its_server_returns_but_not_while_that_is_away() {
    let with = |host, returns, ends| {
        let added = [
            (40, Event::Fault(host, Fault::Killed)),
            (40, Event::UplinkClosed(UPLINK)),
            (returns, Event::Healed(host, Fault::Killed)),
            (returns, Event::UplinkOpened(Uplink { port: 9, ..UPLINK })),
            (ends, Event::Ended(RUN, Exit::Terminated)),
        ];
        report(|_, _| false, &added)
    };
    assert!(with(Host::Server, 72, 73).contains("by U6"));
    assert_finds(&with(Host::Server, 74, 73), "a working gateway");
    assert_finds(&with(Host::Server, 45, 73), "a working gateway");
    assert_finds(&with(Host::Node(2), 72, 73), "a working gateway");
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
