//! Tests of the events that table deltas and membership changes produce.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::event::{ClusterEvent, NamedNode, VoterCount};
use super::logger::{EventLogger, LoggedMembership, joined_nodes, named};
use crate::raft::ReplicaState;
use crate::table::{Delta, IncarnationEnd, Name, RowChange, RowChanges, TableCommand};
use crate::{Claim, DomainKey, Incarnation, NewRegistration, NodeId, RegistrationId};

const OWN: NodeId = NodeId(1);

/// Nodes with ids from 1: voters (`V`) and learners (`L`).
fn view(members: &str, leader: Option<(u64, u64)>) -> LoggedMembership {
    let ids = || (1..).map(NodeId).zip(members.chars());
    LoggedMembership {
        names: ids().map(|(id, _)| (id, name(id))).collect(),
        voters: ids()
            .filter(|(_, kind)| *kind == 'V')
            .map(|(id, _)| id)
            .collect(),
        leader: leader.map(|(id, term)| (NodeId(id), term)),
        ..LoggedMembership::default()
    }
}

fn name(id: NodeId) -> Arc<str> {
    format!("n{id}").into()
}

fn node(id: u64) -> NamedNode {
    named(NodeId(id), &name(NodeId(id)))
}

fn logger(members: &str) -> EventLogger {
    EventLogger::new(OWN, view(members, Some((1, 5))))
}

fn join(node: u64, boot: u64) -> TableCommand {
    TableCommand::NodeJoined {
        node: NodeId(node),
        name: format!("n{node}"),
        address: "host:1".to_owned(),
        boot,
        hosts: BTreeSet::new(),
        secret: Default::default(),
        version: crate::ClusterVersion::CURRENT,
    }
}

fn register(node: u64, incarnation: u64, domain: &str) -> TableCommand {
    TableCommand::Changes(RowChanges {
        node: NodeId(node),
        incarnation: Incarnation(incarnation),
        sequence: 1,
        changes: vec![RowChange::plain(NewRegistration {
            name: Name::of_domain(DomainKey::prepared(domain)),
            id: RegistrationId(1),
            hidden: false,
            internal: false,
            hold_ms: 0,
            claim: Claim::Shared,
        })],
    })
}

/// The events of `log`, applied from index 1.
fn events_of(logger: &EventLogger, log: &[TableCommand]) -> Vec<ClusterEvent> {
    let mut state = ReplicaState::default();
    let mut events = Vec::new();
    for (index, command) in (1..).zip(log) {
        let mut delta = Delta::new(index);
        state.table.apply(index, command, &mut delta);
        let mut joined = joined_nodes(&state);
        joined.insert(OWN);
        events.extend(logger.on_delta(&delta, &joined));
    }
    events
}

fn joined(node: u64, incarnation: u64) -> ClusterEvent {
    ClusterEvent::Joined {
        node: self::node(node),
        incarnation: Incarnation(incarnation),
        address: "host:1".into(),
    }
}

#[test]
fn incarnations_are_logged_with_their_registrations() {
    let logger = logger("VVV");
    let log = [
        join(2, 1),
        register(2, 1, "a.example"),
        join(3, 1),
        register(3, 3, "b.example"),
        TableCommand::NodeExpired {
            node: NodeId(2),
            incarnation: Incarnation(1),
        },
        join(3, 2),
        TableCommand::NodeLeft {
            node: NodeId(3),
            incarnation: Incarnation(6),
        },
        TableCommand::NodeRemoved {
            node: NodeId(3),
            name: "n3".to_owned(),
        },
    ];
    let gone = |node, incarnation, ending, registrations, up| ClusterEvent::Gone {
        node: self::node(node),
        incarnation: Incarnation(incarnation),
        ending,
        registrations,
        voters: VoterCount { up, of: 3 },
    };
    let expected = [
        joined(2, 1),
        joined(3, 3),
        gone(2, 1, IncarnationEnd::LeaseExpired, 1, 2),
        gone(3, 3, IncarnationEnd::Rejoined, 1, 2),
        joined(3, 6),
        gone(3, 6, IncarnationEnd::Left, 0, 1),
    ];
    assert_eq!(events_of(&logger, &log), expected);
}

#[test]
fn a_node_does_not_log_its_own_incarnations() {
    let removed = TableCommand::NodeRemoved {
        node: OWN,
        name: "n1".to_owned(),
    };
    let log = [join(1, 1), join(1, 2), removed];
    assert_eq!(events_of(&logger("V"), &log), []);
}

#[test]
fn every_membership_change_is_logged_once() {
    let mut logger = logger("VVVL");
    let mut update = |members| logger.on_view(view(members, Some((1, 5))), Instant::now());
    let added = ClusterEvent::MemberAdded {
        node: node(5),
        is_voter: false,
    };
    assert_eq!(update("VVVLL"), [added]);
    let promoted = ClusterEvent::Promoted {
        node: node(4),
        voters: 4,
    };
    assert_eq!(update("VVVVL"), [promoted]);
    let demoted = ClusterEvent::Demoted {
        node: node(3),
        voters: 3,
    };
    assert_eq!(update("VVLVL"), [demoted]);
    let gone = |id, was_voter| ClusterEvent::MemberRemoved {
        node: node(id),
        was_voter,
    };
    assert_eq!(update("VVL"), [gone(4, true), gone(5, false)]);
    assert_eq!(update("VVL"), []);
}

#[test]
fn leader_and_quorum_changes_are_logged() {
    let start = Instant::now();
    let mut logger = logger("VVV");
    let leads = |id, term| ClusterEvent::LeaderElected {
        node: node(id),
        term,
    };
    let same = view("VVV", Some((1, 5)));
    assert_eq!(logger.on_view(same, start), []);
    // An election is won by another node, and then by the same node again.
    assert_eq!(logger.on_view(view("VVV", None), start), []);
    let other = view("VVV", Some((2, 6)));
    assert_eq!(logger.on_view(other, start), [leads(2, 6)]);
    let again = view("VVV", Some((2, 7)));
    assert_eq!(logger.on_view(again.clone(), start), [leads(2, 7)]);

    let lost = LoggedMembership {
        silent: BTreeSet::from([NodeId(3), NodeId(1)]),
        is_quorum_lost: true,
        leader: None,
        ..again.clone()
    };
    let expected = ClusterEvent::QuorumLost {
        voters: "n1, n2, n3".to_owned(),
        silent: Some("n1, n3".to_owned()),
    };
    assert_eq!(logger.on_view(lost.clone(), start), [expected]);
    assert_eq!(logger.on_view(lost, start), []);
    let after = Duration::from_secs(7);
    let found = ClusterEvent::QuorumRestored { after };
    assert_eq!(logger.on_view(again, start + after), [found]);

    // No voter has been probed yet.
    let lost = LoggedMembership {
        is_quorum_lost: true,
        ..view("VVV", Some((2, 7)))
    };
    let events = logger.on_view(lost, start + after);
    assert!(
        matches!(&events[..], [ClusterEvent::QuorumLost { silent: None, .. }]),
        "{events:?}"
    );

    // A removed node does not report on the quorum.
    let mut removed = LoggedMembership {
        is_quorum_lost: true,
        ..view("VVV", None)
    };
    removed.names.remove(&OWN);
    let events = logger.on_view(removed, start + after);
    assert!(
        matches!(events[..], [ClusterEvent::MemberRemoved { .. }]),
        "{events:?}"
    );
}
