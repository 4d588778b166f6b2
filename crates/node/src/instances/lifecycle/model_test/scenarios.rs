//! Fixed sequences of faults, for those that few seeds reach.

use std::time::Duration;

use switchyard_listener::{Balance, ConflictBehaviour, ConflictScope};

use super::env::{SECOND, Time};
use super::plan::{Client, Fault, FaultKind, Listener, Plan};
use super::world::World;

/// Runs two commands on three nodes. Each fault has its first and its last second. The seeds vary
/// the leader, the order of the nodes and the delays.
fn run(balance: Balance, faults: &[(Time, Time, FaultKind)]) {
    let fault = |(from, until, kind): &(Time, Time, FaultKind)| Fault {
        from: from * SECOND,
        until: until * SECOND,
        kind: kind.clone(),
    };
    let plan = |seed| Plan {
        nodes: 3,
        copies: vec![Client::Command; 2],
        listener: Listener {
            balance,
            share: true,
            conflict: ConflictBehaviour::Disconnect,
            scope: ConflictScope::Node,
            hold: Duration::from_secs(5),
            ping_timeout: None,
            accepts_locally: false,
            is_behind_proxy: false,
        },
        faults: faults.iter().map(fault).collect(),
        ..Plan::new(seed)
    };
    if let Some(seed) = (0..20).find(|it| World::new(plan(*it), false).run().is_err()) {
        panic!("{:?}", World::new(plan(seed), true).run());
    }
}

#[test]
fn contract_c7_a_standby_waits_for_the_lease_of_a_dismissed_instance() {
    let cut = FaultKind::Cut(vec![(0, 3), (1, 3), (2, 3)]);
    run(
        Balance::Standby,
        &[(3, 30, cut), (8, 9, FaultKind::Drain(0, 3))],
    );
}

#[test]
fn contract_c7_one_command_continues_when_the_policy_becomes_standby() {
    let reload = (3, 4, FaultKind::SetBalance(Balance::Standby));
    let restart = |node| (5, 6, FaultKind::Kill(node));
    run(
        Balance::Local,
        &[reload, restart(0), restart(1), restart(2)],
    );
}

#[test]
fn contract_c7_a_node_that_renews_without_hearing_the_leader_grants_no_lease() {
    let faults = [
        (0, 50, FaultKind::Cut(vec![(3, 1), (3, 2), (4, 0)])),
        (3, 50, FaultKind::Cut(vec![(1, 0), (2, 0)])),
        (20, 50, FaultKind::Cut(vec![(0, 1), (0, 2)])),
    ];
    run(Balance::Standby, &faults);
}

#[test]
fn contract_c7_a_command_leaves_a_node_that_hears_the_leader_but_cannot_renew() {
    let cut = FaultKind::Cut(vec![(0, 1), (0, 2)]);
    run(Balance::Standby, &[(3, 30, cut)]);
}

#[test]
fn contract_c7_an_unkillable_command_keeps_its_lease_when_the_policy_has_changed() {
    let faults = [
        (3, 4, FaultKind::SetBalance(Balance::Local)),
        (4, 40, FaultKind::Unkillable(3)),
        (6, 7, FaultKind::Drain(2, 3)),
    ];
    run(Balance::Standby, &faults);
}

#[test]
fn contract_c7_a_command_outlasts_a_restart_of_all_nodes_within_its_hold() {
    for starts in [[5, 5, 5], [5, 6, 7], [5, 5, 12]] {
        let stop = |node: usize| (starts[node], 20, FaultKind::Stop(node));
        run(Balance::Standby, &[stop(0), stop(1), stop(2)]);
    }
}

#[test]
fn contract_c7_a_standby_waits_for_a_lease_that_a_restart_has_extended() {
    // The first copy is left with one node, which the restarted majority does not reach.
    let pairs = [(0, 1), (0, 2), (3, 1), (3, 2), (4, 0)];
    let cut = pairs.into_iter().flat_map(|(a, b)| [(a, b), (b, a)]);
    let faults = [
        (5, 6, FaultKind::Stop(1)),
        (7, 50, FaultKind::Cut(cut.collect())),
    ];
    run(Balance::Standby, &faults);
}
