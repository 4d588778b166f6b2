//! Check 1: the gateway's replies that are lost.

use super::*;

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
            (second + 5, Event::HasStopped(Host::Node(1))),
            (second + 20, Event::Healed(Host::Node(1), Fault::Stopped)),
        ];
        report(|_, event| *event == Event::Arrived(reply, SERVER), &added)
    };
    for second in [40, 45] {
        assert!(with_restart(Some(1), second).contains("as its stream ended"));
    }
    for (node, second) in [(Some(1), 46), (Some(1), 52), (Some(2), 40), (None, 40)] {
        assert_finds(&with_restart(node, second), "lost");
    }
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
fn a_full_disk_excuses_no_reply_on_its_nodes_silent_uplink() {
    let reply = Message {
        is_in_room: false,
        is_reply: true,
        ..message(50)
    };
    for fills in [37, 48, 52, 65] {
        let added = [
            (2, Event::Attached { copy: 0, node: 1 }),
            (
                49,
                Event::Fault(Host::Server, Fault::CutFrom(Host::Node(0))),
            ),
            (50, Event::Sent(reply, GATEWAY)),
            (fills, Event::Fault(Host::Node(0), Fault::FullDisk)),
            (62, Event::UplinkClosed(UPLINK)),
            (62, Event::UplinkOpened(Uplink { node: 1, port: 1 })),
        ];
        let report = report(|second, _| (45..100).contains(&second), &added);
        assert_finds(&report, "lost");
    }
}

#[test]
fn a_reset_excuses_only_the_replies_written_after_the_uplinks_return() {
    let reply = Message {
        is_reply: true,
        ..message(60)
    };
    let with = |opens, ends, reason: &str| {
        let added = [
            (30, Event::UplinkClosed(UPLINK)),
            (opens, Event::UplinkOpened(Uplink { node: 0, port: 2 })),
            (60, Event::Busy(RUN, 5 * SECOND)),
            (ends, Event::Ended(RUN, Exit::Disconnected(reason.into()))),
        ];
        report(|_, event| *event == Event::Arrived(reply, SERVER), &added)
    };
    assert!(with(55, 65, "reset").contains("as its stream ended"));
    for (opens, ends, reason) in [(62, 65, "reset"), (55, 70, "reset"), (55, 65, "conflict")] {
        assert!(!with(opens, ends, reason).contains("as its stream ended"));
    }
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

#[test]
fn a_reply_that_a_failing_server_had_not_read_may_be_lost_only_with_the_holder() {
    let reply = Message {
        is_reply: true,
        is_in_room: false,
        ..message(50)
    };
    let with = |server_fails, node, node_fails| {
        let added = [
            (50, Event::Sent(reply, GATEWAY)),
            (server_fails, Event::Fault(Host::Server, Fault::PoweredOff)),
            (server_fails, Event::UplinkClosed(UPLINK)),
            (60, Event::Healed(Host::Server, Fault::PoweredOff)),
            (61, Event::UplinkOpened(Uplink { node: 2, port: 2 })),
            (node_fails, Event::Fault(Host::Node(node), Fault::Killed)),
        ];
        report(|_, _| false, &added)
    };
    assert!(with(50, 0, 55).contains("then the holder was lost"));
    for report in [with(51, 0, 55), with(50, 1, 55), with(50, 0, 90)] {
        assert_finds(&report, "lost");
    }
}

#[test]
fn a_batch_excuses_its_replies_only_if_it_outlasts_the_timeout() {
    let reply = Message {
        is_reply: true,
        ..message(50)
    };
    let with = |batch: u32| {
        let exit = Exit::Disconnected("connection-timeout".into());
        let added = [
            (50 - batch, Event::Busy(RUN, batch * SECOND)),
            (50, Event::Busy(RUN, 5 * SECOND)),
            (55, Event::Ended(RUN, exit)),
        ];
        report(|_, event| *event == Event::Arrived(reply, SERVER), &added)
    };
    assert!(with(10).contains("as its stream ended"));
    assert!(!with(9).contains("as its stream ended"));
}
