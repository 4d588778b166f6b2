//! Check 2: users who are wrong about their room.

use super::*;

#[test]
fn a_crash_excuses_an_ended_session_in_a_room_only_if_it_has_cost_the_join() {
    let user = Session { user: 5, login: 0 };
    let with_crash = |second| {
        let added = [
            (17, Event::Believes(user, Belief::Joining)),
            (second, Event::Fault(Host::Node(1), Fault::Killed)),
            (40, Event::Believes(user, Belief::Offline)),
        ];
        report(|_, _| false, &added)
    };
    assert!(!with_crash(17).contains("violation: in the room"));
    assert_finds(&with_crash(25), "in the room without knowing");
}

#[test]
fn a_frozen_server_delays_the_notice_for_a_discarded_message_only_until_it_thaws() {
    let with_notice_at = |second| {
        let added = [
            (50, Event::Fault(Host::Server, Fault::Frozen)),
            (51, Event::Discarded(message(49), RUN)),
            (60, Event::Healed(Host::Server, Fault::Frozen)),
            (second, Event::Believes(USER, Belief::Removed)),
        ];
        report(|_, _| false, &added)
    };
    assert!(!with_notice_at(61).contains("violation: discarded"));
    assert_finds(&with_notice_at(63), "discarded by the room");
}

#[test]
fn a_crash_of_all_nodes_excuses_a_change_only_while_no_disk_could_save_it() {
    let user = Session { user: 5, login: 0 };
    let with = |fault, failed: usize, killed: usize, second| {
        let mut added = vec![(40, Event::Believes(user, Belief::Left(Some(UPLINK))))];
        for host in (0..failed).map(Host::Node) {
            added.push((38, Event::Fault(host, fault)));
            added.push((47, Event::Healed(host, fault)));
        }
        for host in (0..killed).map(Host::Node) {
            added.push((second, Event::Fault(host, Fault::Killed)));
            added.push((second + 1, Event::Healed(host, Fault::Killed)));
        }
        report(|_, _| false, &added)
    };
    for fault in [Fault::StalledDisk, Fault::FullDisk] {
        assert!(!with(fault, 3, 3, 47).contains("violation: in the room"));
        for (failed, killed, second) in [(2, 3, 47), (3, 2, 47), (3, 3, 50)] {
            assert_finds(
                &with(fault, failed, killed, second),
                "in the room without knowing",
            );
        }
    }
}

#[test]
fn a_crash_does_not_excuse_a_leave_that_waits_on_the_crashed_node() {
    let user = Session { user: 5, login: 0 };
    let with = |resumes, node, crashes| {
        let added = [
            (3, Event::Attached { copy: 0, node: 1 }),
            (38, Event::Fault(Host::Node(1), Fault::Killed)),
            (39, Event::Healed(Host::Node(1), Fault::Killed)),
            (40, Event::Believes(user, Belief::Left(Some(UPLINK)))),
            (resumes, Event::Attached { copy: 0, node: 2 }),
            (crashes, Event::Fault(Host::Node(node), Fault::Killed)),
            (crashes + 1, Event::Healed(Host::Node(node), Fault::Killed)),
        ];
        report(|_, _| false, &added)
    };
    for report in [
        with(60, 0, 45),
        with(42, 0, 45),
        with(60, 2, 45),
        with(60, 0, 55),
    ] {
        assert_finds(&report, "in the room without knowing");
    }
}

#[test]
fn a_holders_crash_excuses_a_change_only_if_it_has_been_cut_off_since() {
    let (user, holder) = (Session { user: 5, login: 0 }, Host::Node(UPLINK.node));
    let with = |is_cut, crashes| {
        let added = [
            (is_cut, Event::Fault(holder, Fault::CutFrom(Host::Node(1)))),
            (is_cut, Event::Fault(holder, Fault::CutFrom(Host::Node(2)))),
            (40, Event::Believes(user, Belief::Inside)),
            (crashes, Event::Fault(holder, Fault::Killed)),
            (crashes, Event::Dismissed(user, RUN)),
        ];
        report(|_, _| false, &added)
    };
    assert!(!with(39, 44).contains("violation: out of the room"));
    assert_finds(&with(41, 44), "out of the room");
    assert_finds(&with(39, 53), "out of the room");
}

#[test]
fn a_notice_may_stay_only_on_a_node_that_has_lost_both_its_peers_and_the_server() {
    let (user, holder) = (Session { user: 5, login: 0 }, Host::Node(UPLINK.node));
    let with = |loses_peers, loses_server, returns: bool| {
        let [one, other] = [1, 2].map(|peer| Fault::CutFrom(Host::Node(peer)));
        let mut added = vec![
            (loses_peers, Event::Fault(holder, one)),
            (loses_peers, Event::Fault(holder, other)),
            (40, Event::Believes(user, Belief::Joining)),
            (42, Event::Believes(user, Belief::Inside)),
            (
                loses_server,
                Event::Fault(holder, Fault::CutFrom(Host::Server)),
            ),
            (45, Event::Dismissed(user, RUN)),
            (50, Event::UplinkClosed(UPLINK)),
        ];
        added.extend(returns.then_some((70, Event::Healed(holder, one))));
        report(|_, _| false, &added)
    };
    assert!(with(39, 43, false).contains("the notice missed the uplink"));
    for report in [with(41, 43, false), with(39, 47, false), with(39, 43, true)] {
        assert_finds(&report, "out of the room");
    }
}

#[test]
fn a_partition_delays_the_notice_for_a_discarded_message_only_while_no_node_reaches_the_server() {
    let with = |nodes, told| {
        let mut added = vec![
            (51, Event::Discarded(message(49), RUN)),
            (told, Event::Believes(USER, Belief::Removed)),
        ];
        for node in (0..nodes).map(Host::Node) {
            added.push((50, Event::Fault(node, Fault::CutFrom(Host::Server))));
            added.push((60, Event::Healed(node, Fault::CutFrom(Host::Server))));
        }
        report(|_, _| false, &added)
    };
    assert!(!with(3, 61).contains("violation: discarded"));
    assert_finds(&with(3, 63), "discarded by the room");
    assert_finds(&with(2, 61), "discarded by the room");
}

#[test]
fn an_exit_loses_a_leave_only_if_the_node_could_neither_save_nor_send_it() {
    let user = Session { user: 5, login: 0 };
    let with = |fills, peers: &[usize]| {
        let node = Host::Node(UPLINK.node);
        let mut added = vec![
            (40, Event::Believes(user, Belief::Left(Some(UPLINK)))),
            (41, Event::UplinkClosed(UPLINK)),
            (47, Event::Exited(node)),
        ];
        let cuts = peers.iter().map(|peer| Fault::CutFrom(Host::Node(*peer)));
        for (second, fault) in cuts.map(|cut| (38, cut)).chain([(fills, Fault::FullDisk)]) {
            added.push((second, Event::Fault(node, fault)));
            added.push((60, Event::Healed(node, fault)));
        }
        report(|_, _| false, &added)
    };
    assert!(with(38, &[1, 2]).contains("could not save the leave"));
    for report in [with(44, &[1, 2]), with(38, &[1])] {
        assert!(!report.contains("could not save the leave"), "{report}");
    }
}

#[test]
fn a_server_that_thaws_loses_a_leave_only_if_an_isolated_node_has_closed_the_uplink() {
    let user = Session { user: 5, login: 0 };
    let with_cut_from = |peers: &[usize]| {
        let mut added = vec![
            (44, Event::Fault(Host::Server, Fault::Frozen)),
            (52, Event::Healed(Host::Server, Fault::Frozen)),
            (52, Event::Believes(user, Belief::Left(Some(UPLINK)))),
            (52, Event::UplinkClosed(UPLINK)),
        ];
        for cut in peers.iter().map(|peer| Fault::CutFrom(Host::Node(*peer))) {
            added.push((38, Event::Fault(Host::Node(UPLINK.node), cut)));
            added.push((60, Event::Healed(Host::Node(UPLINK.node), cut)));
        }
        report(|_, _| false, &added)
    };
    assert!(with_cut_from(&[1, 2]).contains("the leave was lost in a gap"));
    assert_finds(&with_cut_from(&[1]), "in the room without knowing");
}
