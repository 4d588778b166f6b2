//! Compares the table with a naive model of its rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proptest::prelude::*;

use super::command::{Name, RowChange, RowChanges, TableCommand};
use super::component_table::RegistryTable;
use super::delta::{Delta, FullRow, TableChange};
use super::rows::{ComponentRow, NodeRecord, ServedHosts};
use crate::{Claim, DomainKey, Incarnation, NewRegistration, NodeId, Registration, RegistrationId};

/// A row as a tuple: name, node, incarnation, connection, hidden, exclusive.
type ModelRow = (Name, u64, u64, u64, bool, bool);

#[derive(Debug, Clone, Default)]
struct Model {
    nodes: BTreeMap<u64, ModelNode>,
    model_rows: BTreeSet<ModelRow>,
    removed: BTreeSet<u64>,
}

#[derive(Debug, Clone, PartialEq)]
struct ModelNode {
    name: String,
    boot: u64,
    incarnation: Option<u64>,
    sequence: u64,
    hosts: BTreeSet<DomainKey>,
}

/// The domains at which `name` is reached on a node that serves `hosts`. Two names count as one if
/// these sets intersect (contract R4).
fn domains_of(name: &Name, hosts: &BTreeSet<DomainKey>) -> BTreeSet<String> {
    match name.is_subdomain {
        false => BTreeSet::from([name.domain.to_string()]),
        true => hosts
            .iter()
            .map(|host| format!("{}.{host}", name.domain))
            .collect(),
    }
}

impl Model {
    fn apply(&mut self, index: u64, command: &TableCommand) {
        match command {
            TableCommand::NodeJoined {
                node,
                name,
                boot,
                hosts,
                ..
            } => self.join(index, node.0, name, *boot, hosts),
            TableCommand::HourPassed | TableCommand::Expected(_) | TableCommand::ExpireHolds(_) => {
            }
            TableCommand::NodeLeft { node, incarnation }
            | TableCommand::NodeExpired { node, incarnation } => {
                let current = self.nodes.get(&node.0).and_then(|node| node.incarnation);
                if current == Some(incarnation.0) {
                    self.model_rows.retain(|model_row| model_row.1 != node.0);
                    self.nodes.get_mut(&node.0).unwrap().incarnation = None;
                }
            }
            TableCommand::NodeRemoved { node, .. } => self.remove(node.0),
            TableCommand::Changes(changes) => self.change(changes),
        }
    }

    fn join(&mut self, index: u64, node: u64, name: &str, boot: u64, hosts: &BTreeSet<DomainKey>) {
        let older = |known: &ModelNode| known.boot >= boot;
        if self.removed.contains(&node) || self.nodes.get(&node).is_some_and(older) {
            return;
        }
        let gone: Vec<u64> = self
            .nodes
            .iter()
            .filter(|(id, known)| **id != node && known.name == name)
            .map(|(id, _)| *id)
            .collect();
        for id in gone {
            self.remove(id);
        }
        self.model_rows.retain(|model_row| model_row.1 != node);
        let joined = ModelNode {
            name: name.to_owned(),
            boot,
            incarnation: Some(index),
            sequence: 0,
            hosts: hosts.clone(),
        };
        self.nodes.insert(node, joined);
    }

    fn remove(&mut self, node: u64) {
        self.nodes.remove(&node);
        self.model_rows.retain(|model_row| model_row.1 != node);
        self.removed.insert(node);
    }

    fn change(&mut self, changes: &RowChanges) {
        let (node, incarnation) = (changes.node.0, changes.incarnation.0);
        let Some(known) = self.nodes.get_mut(&node) else {
            return;
        };
        if known.incarnation != Some(incarnation) || known.sequence >= changes.sequence {
            return;
        }
        known.sequence = changes.sequence;
        for change in &changes.changes {
            match change {
                RowChange::Register(new, ..) => {
                    let (id, exclusive) = (new.id.0, new.claim != Claim::Shared);
                    let model_row = (
                        new.name.clone(),
                        node,
                        incarnation,
                        id,
                        new.hidden,
                        exclusive,
                    );
                    self.register(model_row, new.claim == Claim::TakeOver);
                }
                RowChange::Unregister(name, id, _) => {
                    self.model_rows.retain(|model_row| {
                        (&model_row.0, model_row.1, model_row.3) != (name, node, id.0)
                    });
                }
            }
        }
    }

    fn is_same(&self, a: &ModelRow, b: &ModelRow) -> bool {
        let domains_of =
            |model_row: &ModelRow| domains_of(&model_row.0, &self.nodes[&model_row.1].hosts);
        a.0 == b.0 || !domains_of(a).is_disjoint(&domains_of(b))
    }

    fn register(&mut self, new: ModelRow, takes_over: bool) {
        let same = self
            .model_rows
            .iter()
            .filter(|model_row| self.is_same(model_row, &new));
        let same: Vec<ModelRow> = same.cloned().collect();
        let (mine, others): (Vec<&ModelRow>, Vec<&ModelRow>) =
            same.iter().partition(|model_row| model_row.1 == new.1);
        let is_late = mine.iter().any(|mine| mine.3 > new.3);
        let is_denied = !takes_over && others.iter().any(|other| other.5 || new.5);
        if is_late || is_denied {
            return;
        }
        let goes =
            |model_row: &ModelRow| same.contains(model_row) && (takes_over || model_row.1 == new.1);
        self.model_rows.retain(|model_row| !goes(model_row));
        self.model_rows.insert(new);
    }
}

fn model_row(registration: &Registration) -> ModelRow {
    (
        registration.name.clone(),
        registration.node.0,
        registration.incarnation.0,
        registration.id.0,
        registration.hidden,
        registration.exclusive,
    )
}

fn model_rows(table: &RegistryTable) -> BTreeSet<ModelRow> {
    let rows = table
        .names()
        .flat_map(|(name, rows)| rows.iter().map(move |row| (name, row)));
    rows.map(|(name, row)| model_row(&table.registration(name, row)))
        .collect()
}

fn nodes(table: &RegistryTable) -> BTreeMap<u64, ModelNode> {
    let node = |row: &NodeRecord| ModelNode {
        name: row.name.to_string(),
        boot: row.boot,
        incarnation: row.incarnation.map(|incarnation| incarnation.0),
        sequence: row.sequence,
        hosts: BTreeSet::clone(&row.hosts),
    };
    table.nodes().map(|(id, row)| (id.0, node(row))).collect()
}

/// The state rebuilt from deltas alone. Panics on an inconsistent delta.
#[derive(Debug, Clone, Default, PartialEq)]
struct Follower {
    model_rows: BTreeSet<ModelRow>,
    joined: BTreeMap<u64, u64>,
}

impl Follower {
    fn follow(&mut self, delta: &Delta) {
        for change in &delta.changes {
            match change {
                TableChange::Added(FullRow { registration, .. }) => {
                    assert!(
                        self.model_rows.insert(model_row(registration)),
                        "added twice"
                    );
                    let node = registration.node.0;
                    assert_eq!(self.joined.get(&node), Some(&registration.incarnation.0));
                }
                TableChange::Removed(FullRow { registration, .. }) => {
                    assert!(
                        self.model_rows.remove(&model_row(registration)),
                        "removed twice"
                    );
                }
                TableChange::Updated(row) | TableChange::Awaited(row) => {
                    panic!("{row:?} is repeated without a placement")
                }
                TableChange::NodeJoined { id, info } => {
                    let before = self.joined.insert(id.0, info.incarnation.0);
                    assert_eq!(before, None, "joined twice");
                }
                TableChange::NodeGone {
                    id, incarnation, ..
                } => {
                    assert_eq!(self.joined.remove(&id.0), Some(incarnation.0));
                    let held = self.model_rows.iter().any(|model_row| model_row.1 == id.0);
                    assert!(!held, "gone while it holds names");
                }
            }
        }
    }
}

/// Invariants of `RegistryTable` that the comparison with the model does not see.
fn check_invariants(table: &RegistryTable) {
    let mut held: BTreeMap<NodeId, BTreeSet<Name>> = BTreeMap::new();
    let mut reached: BTreeMap<String, Vec<ComponentRow>> = BTreeMap::new();
    for (name, rows) in table.names() {
        assert!(!rows.is_empty(), "a name without holders");
        assert!(
            rows.is_sorted_by(|a, b| a.node < b.node),
            "holders in order"
        );
        let is_exclusive = rows.iter().any(|row| row.exclusive);
        assert!(
            !is_exclusive || rows.len() == 1,
            "one owner where it is promised"
        );
        for row in rows {
            held.entry(row.node).or_default().insert(name.clone());
            for domain in domains_of(name, &table.hosts(row.node)) {
                reached.entry(domain).or_default().push(*row);
            }
        }
    }
    for (domain, rows) in reached {
        let nodes: BTreeSet<NodeId> = rows.iter().map(|row| row.node).collect();
        assert_eq!(nodes.len(), rows.len(), "a node holds {domain} twice");
        let is_exclusive = rows.iter().any(|row| row.exclusive);
        assert!(!is_exclusive || rows.len() == 1, "one owner of {domain}");
        let instances = table.instances(&DomainKey::prepared(&*domain));
        let mut instances: Vec<ComponentRow> = instances.into_iter().map(|(_, row)| *row).collect();
        let mut rows = rows;
        for rows in [&mut instances, &mut rows] {
            rows.sort_by_key(|row| row.node);
        }
        assert_eq!(instances, rows, "who is reached at {domain}");
    }
    assert_eq!(table.held, held, "the derived index");
    let names: BTreeSet<&Arc<str>> = table.nodes.values().map(|row| &row.name).collect();
    assert_eq!(names.len(), table.nodes.len(), "two nodes of one name");
}

/// Checks that the delta reports a loss for exactly the names that it moves between nodes.
fn check_takeovers(delta: &Delta) {
    let lost: BTreeSet<(Name, u64, u64)> = delta
        .takeovers()
        .into_iter()
        .map(|loss| (loss.name, loss.node.0, loss.registration.0))
        .collect();
    let changes = || delta.changes.iter();
    let taken_from = |registration: &Registration, hosts: &ServedHosts| {
        let name = &registration.name;
        let lost = domains_of(name, hosts);
        changes().any(|change| {
            matches!(change, TableChange::Added(FullRow { registration: new, hosts, .. })
                if new.node != registration.node
                    && (new.name == *name || !domains_of(&new.name, hosts).is_disjoint(&lost)))
        })
    };
    let expected = changes().filter_map(|change| match change {
        TableChange::Removed(FullRow {
            registration,
            hosts,
            ..
        }) if taken_from(registration, hosts) => {
            let Registration { name, node, id, .. } = registration.clone();
            Some((name, node.0, id.0))
        }
        _ => None,
    });
    assert_eq!(lost, expected.collect(), "who is told");
}

// === generated commands ===

/// Names that partly overlap: `p` covers `p.h` and `p.x.h`, and `p.x` covers `p.x.h` and `p.x.x.h`.
fn name() -> impl Strategy<Value = Name> {
    let name = |domain, is_subdomain| Name {
        domain: DomainKey::prepared(domain),
        is_subdomain,
    };
    prop_oneof![
        2 => prop::sample::select(vec!["p", "p.x", "q"]).prop_map(move |prefix| name(prefix, true)),
        3 => prop::sample::select(vec!["p.h", "p.x.h", "p.i", "q.h", "p"])
            .prop_map(move |domain| name(domain, false)),
    ]
}

/// Served hosts, usually the same on all nodes.
fn hosts() -> impl Strategy<Value = BTreeSet<DomainKey>> {
    let hosts = |hosts: &[&str]| {
        let hosts = hosts.iter().map(|host| DomainKey::prepared(*host));
        Just(hosts.collect::<BTreeSet<DomainKey>>())
    };
    prop_oneof![8 => hosts(&["h", "x.h"]), 1 => hosts(&["h", "i"]), 1 => hosts(&[])]
}

fn claim() -> impl Strategy<Value = Claim> {
    prop_oneof![
        4 => Just(Claim::Shared),
        2 => Just(Claim::Exclusive),
        1 => Just(Claim::TakeOver),
    ]
}

fn row_change() -> impl Strategy<Value = RowChange> {
    let id = || (1..6_u64).prop_map(RegistrationId);
    prop_oneof![
        3 => (name(), id(), any::<bool>(), claim())
            .prop_map(|(name, id, hidden, claim)| RowChange::plain(NewRegistration { name, id, hidden, internal: false, hold_ms: 0, claim })),
        2 => (name(), id())
            .prop_map(|(name, id)| RowChange::Unregister(name, id, None)),
    ]
}

/// A command whose incarnation and sequence are chosen when it is applied: usually current,
/// sometimes stale.
#[derive(Debug, Clone)]
enum Step {
    Join {
        node: u64,
        name: u8,
        boot: u64,
        hosts: BTreeSet<DomainKey>,
    },
    End {
        node: u64,
        late: bool,
        expired: bool,
    },
    Change {
        node: u64,
        late: bool,
        repeat: bool,
        changes: Vec<RowChange>,
    },
    Remove {
        node: u64,
    },
    Repeat(usize),
}

fn step() -> impl Strategy<Value = Step> {
    // More ids than node names, because removed ids are never reused.
    let node = || 1..12_u64;
    let rarely = || prop::bool::weighted(0.15);
    prop_oneof![
        4 => (node(), 0..4_u8, 1..6_u64, hosts())
            .prop_map(|(node, name, boot, hosts)| Step::Join { node, name, boot, hosts }),
        1 => (node(), rarely(), any::<bool>())
            .prop_map(|(node, late, expired)| Step::End { node, late, expired }),
        8 => (node(), rarely(), rarely(), prop::collection::vec(row_change(), 1..4)).prop_map(
            |(node, late, repeat, changes)| Step::Change { node, late, repeat, changes }
        ),
        1 => node().prop_map(|node| Step::Remove { node }),
        1 => any::<prop::sample::Index>().prop_map(|index| Step::Repeat(index.index(1000))),
    ]
}

fn command(step: Step, model: &Model, past: &[TableCommand]) -> Option<TableCommand> {
    let current = |node: u64| {
        let known = model.nodes.get(&node)?;
        Some((Incarnation(known.incarnation?), known.sequence))
    };
    let earlier = |incarnation: Incarnation| Incarnation(incarnation.0.saturating_sub(1));
    Some(match step {
        Step::Join {
            node,
            name,
            boot,
            hosts,
        } => TableCommand::NodeJoined {
            node: NodeId(node),
            name: format!("n{name}"),
            address: "127.0.0.1:1".to_owned(),
            boot,
            hosts,
            secret: Default::default(),
            version: crate::ClusterVersion::CURRENT,
        },
        Step::End {
            node,
            late,
            expired,
        } => {
            let (incarnation, _) = current(node)?;
            let incarnation = if late {
                earlier(incarnation)
            } else {
                incarnation
            };
            let node = NodeId(node);
            if expired {
                TableCommand::NodeExpired { node, incarnation }
            } else {
                TableCommand::NodeLeft { node, incarnation }
            }
        }
        Step::Change {
            node,
            late,
            repeat,
            changes,
        } => {
            let (incarnation, sequence) = current(node)?;
            TableCommand::Changes(RowChanges {
                node: NodeId(node),
                incarnation: if late {
                    earlier(incarnation)
                } else {
                    incarnation
                },
                sequence: if repeat { sequence } else { sequence + 1 },
                changes,
            })
        }
        Step::Remove { node } => TableCommand::NodeRemoved {
            node: NodeId(node),
            name: format!("n{node}"),
        },
        Step::Repeat(index) => past.get(index % past.len().max(1))?.clone(),
    })
}

proptest! {
    #[test]
    fn contract_r5_the_table_follows_its_rules(steps in prop::collection::vec(step(), 1..60)) {
        let (mut table, mut model, mut follower) =
            (RegistryTable::default(), Model::default(), Follower::default());
        let (mut past, mut checkpoint) = (Vec::new(), None);
        for (step, index) in steps.into_iter().zip(10_u64..) {
            let Some(command) = command(step, &model, &past) else { continue };
            let mut delta = Delta::new(index);
            table.apply(index, &command, &mut delta);
            model.apply(index, &command);
            follower.follow(&delta);
            check_takeovers(&delta);

            prop_assert_eq!(&model_rows(&table), &model.model_rows);
            prop_assert_eq!(&nodes(&table), &model.nodes);
            let removed: BTreeSet<u64> = table.removed().map(|(id, _)| id.0).collect();
            prop_assert_eq!(&removed, &model.removed);
            prop_assert_eq!(&follower.model_rows, &model.model_rows);
            check_invariants(&table);
            for (domain, _) in table.away.iter() {
                prop_assert!(table.instances(domain).is_empty(), "{} is held", domain);
            }
            if index == 30 {
                checkpoint = Some((table.clone(), follower.clone()));
            }
            past.push(command);
        }
        // A snapshot restores the whole table, and a follower that skips to it sees every change.
        let rows = table.names().flat_map(|(name, rows)| {
            rows.iter().map(|row| (name.clone(), *row)).collect::<Vec<(Name, ComponentRow)>>()
        });
        let mut restored = RegistryTable::restore(table.nodes().map(|(id, row)| (id, row.clone())), rows);
        restored.restore_removed(table.removed().map(|(id, name)| (id, name.clone())));
        restored.away = table.away.clone();
        prop_assert_eq!(&restored, &table);
        if let Some((old, mut behind)) = checkpoint {
            behind.follow(&old.difference(&table, 100));
            prop_assert_eq!(behind, follower);
        }
    }
}
