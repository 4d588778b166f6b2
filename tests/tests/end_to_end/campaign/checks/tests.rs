//! Each check must notice a fault that is put into a flawless record.

use super::check;
use crate::campaign::plan::{Behaviour, Plan, SECOND};
use crate::campaign::record::{
    Belief, Entry, Event, Exit, Fault, Host, Idle, Message, Place, RunId, Session, Uplink,
};

const RUN: RunId = RunId(1);
const UPLINK: Uplink = Uplink { node: 0, port: 1 };
const SERVER: Place = Place::Server(Some(UPLINK));
const GATEWAY: Place = Place::Gateway(RUN);
const USER: Session = Session { user: 0, login: 0 };

/// The message that is sent in this second.
fn message(second: u32) -> Message {
    Message {
        session: USER,
        is_in_room: true,
        is_reply: false,
        number: second as usize,
    }
}

fn status(state: &str) -> Event {
    Event::Status {
        node: 0,
        state: state.to_owned(),
        problem: String::new(),
    }
}

fn flawless() -> Vec<(u32, Event)> {
    let mut events = vec![
        (1, Event::UplinkOpened(UPLINK)),
        (2, Event::Started { run: RUN, copy: 0 }),
        (
            3,
            Event::Connected {
                run: RUN,
                node: None,
            },
        ),
        (17, Event::Idle(Idle::default())),
        (110, Event::Idle(Idle::default())),
    ];
    for session in (0..6).map(|user| Session { user, login: 0 }) {
        events.push((18, Event::Admitted(session, RUN)));
        events.push((18, Event::Believes(session, Belief::Inside)));
    }
    for second in 19..100 {
        let message = message(second);
        let reply = Message {
            is_reply: true,
            ..message
        };
        let exchange = [
            Event::Sent(message, SERVER),
            Event::Arrived(message, GATEWAY),
            Event::Sent(reply, GATEWAY),
            Event::Arrived(reply, SERVER),
            status("ok"),
        ];
        events.extend(exchange.map(|event| (second, event)));
    }
    events
}

/// The report on the flawless record without the `removed` events, and with the `added` ones.
fn report(removed: impl Fn(u32, &Event) -> bool, added: &[(u32, Event)]) -> String {
    let mut plan = Plan::from_seed(0);
    (plan.setup.nodes, plan.setup.has_connectors) = (3, true);
    (plan.setup.key, plan.setup.stale) = ("", None);
    (plan.gateway.behaviour, plan.traffic.end) = (Behaviour::Prompt, 100 * SECOND);
    (plan.setup.copies, plan.traffic.burst) = (2, Some(52 * SECOND));
    let mut events = flawless();
    events.retain(|(second, event)| !removed(*second, event));
    events.extend_from_slice(added);
    events.sort_by_key(|(second, _)| *second);
    let entries: Vec<Entry> = events
        .into_iter()
        .map(|(second, event)| (second * SECOND, event))
        .collect();
    let report = check(&plan, &entries);
    format!("{report}\n{}", report.explain(&[]))
}

#[track_caller]
fn assert_finds(report: &str, kind: &str) {
    assert!(
        report.contains(&format!("violation: {kind}")),
        "{kind}: {report}"
    );
}

#[test]
fn a_flawless_record_passes_and_an_empty_one_fails() {
    let flawless = report(|_, _| false, &[]);
    assert!(
        !flawless.contains("violation") && !flawless.contains("excused"),
        "{flawless}"
    );
    assert_finds(&report(|_, _| true, &[]), "checked too little");
}

#[test]
fn one_wrong_event_is_found() {
    for (event, kind) in [
        (Event::Arrived(message(50), GATEWAY), "duplicated"),
        (Event::Arrived(message(40), GATEWAY), "out of order"),
        (
            Event::Bounced(message(50), String::new()),
            "arrived and bounced",
        ),
        (Event::Discarded(message(50), RUN), "discarded"),
        (Event::Dismissed(USER, RUN), "out of the room"),
        (Event::Believes(USER, Belief::Removed), "in the room"),
        (
            Event::Started {
                run: RunId(2),
                copy: 1,
            },
            "two commands",
        ),
        (Event::Ended(RUN, Exit::Terminated), "a working gateway"),
        (Event::Exited(Host::Node(1)), "a process exited"),
        (status("down"), "status is down"),
    ] {
        assert_finds(&report(|_, _| false, &[(50, event)]), kind);
    }
}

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
fn an_outage_counts_unless_the_quorum_is_lost() {
    let is_missing = |second, event: &Event| second > 60 && matches!(event, Event::Arrived(..));
    let stalls = [0, 1].map(|node| (60, Event::Fault(Host::Node(node), Fault::StalledDisk)));
    let one_stall = report(is_missing, &stalls[..1]);
    assert_finds(&one_stall, "not served");
    assert_finds(&one_stall, "status is ok");
    assert!(!report(is_missing, &stalls).contains("not served"));
}

#[test]
fn activity_after_the_traffic_is_found() {
    let busy = Idle {
        bytes_per_second: 1,
        registry_writes: 1,
        queues: vec![(0, "outbox")],
    };
    let report = report(|second, _| second == 110, &[(110, Event::Idle(busy))]);
    for kind in ["a queue", "idle nodes write", "traffic has not"] {
        assert_finds(&report, kind);
    }
}

#[test]
fn a_burst_excuses_only_the_wait_for_a_gateway_that_froze_with_it() {
    let is_missing =
        |second, event: &Event| (50..90).contains(&second) && matches!(event, Event::Arrived(..));
    let with_freeze = |from, until| {
        let added = [
            (from, Event::Fault(Host::Copy(0), Fault::Frozen)),
            (until, Event::Healed(Host::Copy(0), Fault::Frozen)),
        ];
        report(is_missing, &added)
    };
    assert!(!with_freeze(50, 90).contains("violation: not served"));
    for (from, until) in [(50, 55), (55, 90), (30, 90)] {
        assert_finds(&with_freeze(from, until), "not served");
    }
}

#[test]
fn a_thawed_nodes_backlog_excuses_a_second_for_each_of_its_messages() {
    let with_outage_until = |end| {
        let freezes = [
            (30, Event::Fault(Host::Node(0), Fault::Frozen)),
            (35, Event::Fault(Host::Copy(0), Fault::Frozen)),
            (40, Event::Healed(Host::Node(0), Fault::Frozen)),
            (45, Event::Healed(Host::Copy(0), Fault::Frozen)),
        ];
        report(
            |second, event| (30..end).contains(&second) && matches!(event, Event::Arrived(..)),
            &freezes,
        )
    };
    assert!(!with_outage_until(69).contains("violation: not served"));
    assert_finds(&with_outage_until(73), "not served");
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

/// A run on the second copy that crashes on its input in this second.
fn poisoning(second: u32) -> [(u32, Event); 2] {
    let run = RunId(100 + second);
    [
        (second, Event::Started { run, copy: 1 }),
        (second, Event::Ended(run, Exit::Poisoned)),
    ]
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
        report(|_, _| false, &added)
    };
    assert!(!with_handover(48).contains("violation: one input"));
    assert_finds(&with_handover(44), "one input");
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
fn only_messages_that_could_not_be_served_may_stay_unverified() {
    let with_outage = |has_quorum: bool| {
        let mut added = Vec::from_iter((100..250).map(|number| {
            let message = Message {
                number,
                ..message(0)
            };
            [
                (101, Event::Sent(message, SERVER)),
                (101, Event::Arrived(message, GATEWAY)),
            ]
        }))
        .concat();
        // Each arrives twice, so none counts as verified.
        added.extend(
            added
                .clone()
                .into_iter()
                .filter(|(_, event)| matches!(event, Event::Arrived(..))),
        );
        let stalled = if has_quorum { 0..1 } else { 0..2 };
        added.extend(stalled.map(|node| (100, Event::Fault(Host::Node(node), Fault::StalledDisk))));
        report(|second, _| (60..100).contains(&second), &added)
    };
    assert_finds(&with_outage(true), "checked too little");
    assert!(!with_outage(false).contains("checked too little"));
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
    assert_finds(&with_start(26, 27, 26), "not served");
}

#[test]
fn a_crash_of_all_nodes_excuses_a_change_only_while_no_disk_could_save_it() {
    let user = Session { user: 5, login: 0 };
    let with = |stalled: usize, killed: usize, second| {
        let mut added = vec![(40, Event::Believes(user, Belief::Left(Some(UPLINK))))];
        for host in (0..stalled).map(Host::Node) {
            added.push((38, Event::Fault(host, Fault::StalledDisk)));
            added.push((47, Event::Healed(host, Fault::StalledDisk)));
        }
        for host in (0..killed).map(Host::Node) {
            added.push((second, Event::Fault(host, Fault::Killed)));
            added.push((second + 1, Event::Healed(host, Fault::Killed)));
        }
        report(|_, _| false, &added)
    };
    assert!(!with(3, 3, 47).contains("violation: in the room"));
    for report in [with(2, 3, 47), with(3, 2, 47), with(3, 3, 50)] {
        assert_finds(&report, "in the room without knowing");
    }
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
