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
        report_with_default_timeout(|_, _| false, &added)
    };
    assert!(ending_at(61).contains("a connection ends with its node"));
    assert_finds(&ending_at(62), "a working gateway");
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

#[test]
fn a_gateway_may_be_ended_only_after_a_silence_as_long_as_the_timeout() {
    let with = |batch: u32, ends| {
        let added = [
            (70 - batch, Event::Busy(RUN, batch * SECOND)),
            (ends, Event::Ended(RUN, Exit::Terminated)),
        ];
        report_with_default_timeout(|_, _| false, &added)
    };
    assert!(with(30, 70).contains("for the whole timeout"));
    for report in [with(25, 70), with(30, 60), with(30, 80)] {
        assert_finds(&report, "a working gateway");
    }
}
