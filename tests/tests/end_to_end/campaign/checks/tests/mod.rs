//! Each check must notice a fault that is put into a flawless record.

mod components;
mod lost_messages;
mod lost_replies;
mod rooms;
mod second_outcomes;
mod service;
mod status;

use super::check;
use super::timeline::Timeline;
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
    report_with_nodes(3, removed, added)
}

fn report_with_nodes(
    nodes: usize,
    removed: impl Fn(u32, &Event) -> bool,
    added: &[(u32, Event)],
) -> String {
    report_with_entries(nodes, removed, in_seconds(added))
}

fn report_with_entries(
    nodes: usize,
    removed: impl Fn(u32, &Event) -> bool,
    added: impl IntoIterator<Item = Entry>,
) -> String {
    report_with_key("ping_timeout = 10000", nodes, removed, added)
}

fn report_with_default_timeout(
    removed: impl Fn(u32, &Event) -> bool,
    added: &[(u32, Event)],
) -> String {
    report_with_key("", 3, removed, in_seconds(added))
}

fn in_seconds(events: &[(u32, Event)]) -> impl Iterator<Item = Entry> {
    (events.iter()).map(|(second, event)| (*second * SECOND, event.clone()))
}

fn report_with_key(
    key: &'static str,
    nodes: usize,
    removed: impl Fn(u32, &Event) -> bool,
    added: impl IntoIterator<Item = Entry>,
) -> String {
    let mut plan = Plan::from_seed(0);
    (plan.setup.nodes, plan.setup.has_connectors) = (nodes, true);
    (plan.setup.key, plan.setup.stale) = (key, None);
    (plan.gateway.behaviour, plan.traffic.end) = (Behaviour::Prompt, 100 * SECOND);
    plan.setup.copies = 2;
    let mut events = flawless();
    events.retain(|(second, event)| !removed(*second, event));
    let mut entries: Vec<Entry> = events
        .into_iter()
        .map(|(second, event)| (second * SECOND, event))
        .chain(added)
        .collect();
    entries.sort_by_key(|(at, _)| *at);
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

/// A run on the second copy that crashes on its input in this second.
fn poisoning(second: u32) -> [(u32, Event); 2] {
    let run = RunId(100 + second);
    [
        (second, Event::Started { run, copy: 1 }),
        (second, Event::Ended(run, Exit::Poisoned)),
    ]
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
fn a_node_with_a_stalled_disk_must_drain_its_queues_while_the_others_have_a_quorum() {
    let with_stalled = |nodes| {
        let stuck = Idle {
            queues: vec![(0, "switchyard_waiting_stanzas")],
            ..Idle::default()
        };
        let mut added = vec![(110, Event::Idle(stuck))];
        added.extend(
            (0..nodes).map(|node| (100, Event::Fault(Host::Node(node), Fault::StalledDisk))),
        );
        report(|second, _| second == 110, &added)
    };
    assert_finds(&with_stalled(1), "a queue");
    assert!(!with_stalled(2).contains("violation: a queue"));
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
fn a_burst_that_is_written_to_a_dead_uplink_may_stay_unverified() {
    for is_dead in [true, false] {
        let burst = (100..350).map(|number| Message {
            number,
            ..message(0)
        });
        let mut added = Vec::from_iter(burst.map(|message| (101, Event::Sent(message, SERVER))));
        added.push((108, Event::UplinkClosed(UPLINK)));
        added.extend(is_dead.then_some((100, Event::Fault(Host::Node(0), Fault::Frozen))));
        let report = report(|_, _| false, &added);
        assert_eq!(report.contains("checked too little"), !is_dead, "{report}");
    }
}

#[test]
fn a_gateway_that_freezes_before_its_first_step_is_frozen() {
    let is_frozen = |has_connectors, starts| {
        let (mut plan, copy) = (Plan::from_seed(0), Host::Copy(0));
        plan.setup.has_connectors = has_connectors;
        let entries = [
            (40, Event::Fault(copy, Fault::Frozen)),
            (starts, Event::Started { run: RUN, copy: 0 }),
            (70, Event::Healed(copy, Fault::Frozen)),
        ];
        let entries = entries.map(|(second, event)| (second * SECOND, event));
        Timeline::new(&plan, &entries).has(copy, Fault::Frozen, 50 * SECOND)
    };
    assert!(is_frozen(false, 70));
    assert!(!is_frozen(false, 41) && !is_frozen(true, 70));
}

#[test]
fn a_message_may_be_overtaken_only_if_it_crossed_a_close_without_a_quorum() {
    let with = |closes, killed: &[usize]| {
        let late = Event::Arrived(message(50), GATEWAY);
        let mut added = vec![(closes, Event::UplinkClosed(UPLINK)), (60, late.clone())];
        let kill = |node: &usize| (45, Event::Fault(Host::Node(*node), Fault::Killed));
        added.extend(killed.iter().map(kill));
        report(|_, event| *event == late, &added)
    };
    assert!(with(50, &[1, 2]).contains("it crossed the closing tag"));
    assert_finds(&with(51, &[1, 2]), "out of order");
    assert_finds(&with(50, &[1]), "out of order");
}
