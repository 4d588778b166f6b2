//! Tables and a seeded model of the verdict.

#![allow(clippy::disallowed_types, reason = "these tests are not simulated")]

use std::collections::HashSet;

use super::proto::{CommandState, InstanceSymptoms, Responsiveness, UplinkHealth};
use super::{DomainFacts, DomainState, History, InstanceFacts, UplinkFacts, assess};
use crate::admin::status::proto::DomainStatus;
use crate::admin::traffic::Role;
use crate::events::EventKind;
use crate::events::proto::Event;

fn instance(role: Role, machine: &str) -> InstanceFacts {
    InstanceFacts {
        id: String::new(),
        node: "n1".to_owned(),
        role,
        is_reachable: role != Role::Awaited,
        is_chosen: role != Role::Standby,
        symptoms: InstanceSymptoms {
            machine: machine.to_owned(),
            ..InstanceSymptoms::default()
        },
    }
}

fn uplink(server: &str, health: UplinkHealth) -> UplinkFacts {
    UplinkFacts {
        server: server.to_owned(),
        symptom: health.into(),
    }
}

/// A gateway on the machine A, with a standby on B.
fn gateway() -> DomainFacts {
    DomainFacts {
        has_quorum: true,
        copies: Some(1),
        instances: vec![instance(Role::Active, "A"), instance(Role::Standby, "B")],
        uplinks: vec![uplink("S", UplinkHealth::Open)],
        ..DomainFacts::default()
    }
}

#[test]
fn contract_a9_each_fault_has_its_state_and_its_reason() {
    type Change = fn(&mut DomainFacts);
    fn active(facts: &mut DomainFacts) -> &mut InstanceSymptoms {
        &mut facts.instances[0].symptoms
    }
    let cases: &[(Change, &str)] = &[
        (
            |facts| facts.instances[1].symptoms.set_command(CommandState::Idle),
            "ok: ",
        ),
        (
            |facts| facts.uplinks.push(uplink("T", UplinkHealth::Connecting)),
            "ok: ",
        ),
        (
            |facts| facts.has_quorum = false,
            "down: this node has no quorum",
        ),
        (
            |facts| facts.instances.clear(),
            "down: no instance is connected",
        ),
        (
            |facts| facts.instances[0].is_reachable = false,
            "down: no instance takes traffic; an instance on n1 cannot be reached",
        ),
        (
            |facts| active(facts).set_command(CommandState::Idle),
            "down: on A, the command has not started yet",
        ),
        (
            |facts| active(facts).set_command(CommandState::Starting),
            "down: on A, the command has not connected",
        ),
        (
            |facts| active(facts).set_responsiveness(Responsiveness::Frozen),
            "down: A does not respond to pings",
        ),
        (
            |facts| facts.uplinks[0] = uplink("S", UplinkHealth::Silent),
            "down: the uplink of irc to S is down: the server stopped responding",
        ),
        (
            |facts| facts.uplinks.push(uplink("T", UplinkHealth::Silent)),
            "warning: the uplink of irc to T is down: the server stopped responding",
        ),
        (
            |facts| active(facts).set_responsiveness(Responsiveness::IgnoresPings),
            "warning: A does not respond to pings",
        ),
        (
            |facts| facts.instances[0].role = Role::Draining,
            "warning: every instance that takes traffic is draining",
        ),
        (
            |facts| facts.instances[1].symptoms.unfit = Some("no file".to_owned()),
            "warning: if it were needed, B could not take over: no file",
        ),
        (
            |facts| facts.copies = Some(3),
            "warning: only 2 of 3 copies are connected",
        ),
        (
            |facts| facts.waiting_joins = 4,
            "warning: 4 replayed room joins have not been accepted yet",
        ),
        (
            |facts| facts.silent_nodes = ["n1".to_owned()].into(),
            "warning: n1 carries its traffic and does not respond",
        ),
    ];
    for (change, expected) in cases {
        let mut facts = gateway();
        change(&mut facts);
        let row = DomainStatus::new("irc", &facts);
        assert_eq!(
            format!("{}: {}", row.state, row.problems.join("; ")),
            *expected
        );
    }
}

#[test]
fn contract_a9_a_domain_is_down_exactly_if_no_path_leads_to_a_running_component() {
    let mut states = HashSet::new();
    for seed in 0..5000 {
        let (mut random, mut facts) = (fastrand::Rng::with_seed(seed), DomainFacts::default());
        facts.has_quorum = random.u8(..8) > 0;
        let (mut replying, mut failing) = (0, 0);
        let most = [3, 40][random.usize(..2)];
        for _ in 0..random.u8(..most) {
            let role =
                [Role::Active, Role::Draining, Role::Standby, Role::Awaited][random.usize(..4)];
            let (mut copy, fault) = (instance(role, &random.u8(..9).to_string()), random.u8(..8));
            match fault {
                0 => copy.is_reachable = false,
                1 => copy.symptoms.set_command(CommandState::Idle),
                2 => copy.symptoms.set_command(CommandState::Starting),
                3 => copy.symptoms.set_responsiveness(Responsiveness::Frozen),
                4 => copy.symptoms.unfit = Some("no file".to_owned()),
                _ => {}
            }
            match role {
                Role::Standby => {}
                Role::Active | Role::Draining if fault >= 4 => replying += 1,
                _ => failing += 1,
            }
            facts.instances.push(copy);
        }
        let mut paths = Vec::new();
        for server in 0..random.u8(..3) {
            let (health, delivers) = [
                (UplinkHealth::Open, true),
                (UplinkHealth::Unprobed, true),
                (UplinkHealth::Late, true),
                (UplinkHealth::Lossy, false),
                (UplinkHealth::Silent, false),
                (UplinkHealth::Failed, false),
                (UplinkHealth::Connecting, false),
            ][random.usize(..7)];
            facts.uplinks.push(uplink(&server.to_string(), health));
            paths.push(delivers);
        }
        let row = DomainStatus::new("irc", &facts);
        let works = facts.has_quorum && replying > 0 && (paths.is_empty() || paths.contains(&true));
        let (context, is_ok) = (
            format!("seed {seed}: {row:?}"),
            row.level() == DomainState::Ok,
        );
        assert_eq!(row.level() != DomainState::Down, works, "{context}");
        assert!(
            !is_ok || failing == 0 && !row.active.is_empty(),
            "{context}"
        );
        assert_eq!(is_ok, row.problems.is_empty(), "{context}");
        let distinct: HashSet<_> = row.problems.iter().collect();
        assert!(
            distinct.len() == row.problems.len() && distinct.len() <= 8,
            "{context}"
        );
        assert!(context.matches("no file").count() <= 1, "{context}");
        states.insert(row.state);
    }
    assert_eq!(states.len(), 3);
}

/// The state `later` seconds after three old copies have ended in turn, `ends` times in all. Each
/// end is followed by the event `next`.
fn after_restarts(ends: u64, cause: &str, next: EventKind, later: u64) -> DomainState {
    let event = |kind: EventKind, instance: u64, second: u64| Event {
        kind: kind.to_string(),
        instance: instance.to_string(),
        time_ms: second * 1000,
        cause: cause.to_owned(),
        ..Event::default()
    };
    let mut events = Vec::new();
    for end in 1..=ends {
        let successor = if next == EventKind::Resumed {
            end
        } else {
            end + 3
        };
        events.extend([
            event(EventKind::Disconnected, end, end),
            event(next, successor, end),
        ]);
    }
    let mut facts = gateway();
    facts.instances.push(instance(Role::Standby, "C"));
    facts.history = History::new(&events, (ends + later) * 1000);
    assess(&facts).state()
}

#[test]
fn contract_a9_only_copies_that_keep_ending_by_themselves_are_a_crash_loop() {
    use DomainState::{Ok, Warning};
    use EventKind::{Connected, Resumed};
    const CRASH: &str = "its command exited with status 1";
    for (ends, cause, next, later, expected) in [
        (3, CRASH, Connected, 0, Ok),
        (4, CRASH, Connected, 9, Warning),
        (4, CRASH, Connected, 10, Ok),
        (9, "connection lost: reset", Connected, 0, Warning),
        (20, "connection lost: reset", Resumed, 0, Ok),
        (9, "closed by the component", Connected, 0, Ok),
        (20, "closed by the component", Connected, 0, Warning),
        (20, "replaced by a new connection", Connected, 0, Warning),
        (20, "its connector was stopped", Connected, 0, Ok),
        (20, "its node is stopping", Connected, 0, Ok),
    ] {
        assert_eq!(
            after_restarts(ends, cause, next, later),
            expected,
            "{ends} {cause} {next} {later}"
        );
    }
}
