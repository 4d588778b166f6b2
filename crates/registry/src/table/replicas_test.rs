//! Several instances of one name, as the table and its watchers see them.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::{Delta, RegistryTable, RowChange, RowChanges, TableChange, TableCommand};
use crate::pb::peer as pb;
use crate::{
    Claim, ClusterVersion, DomainKey, Incarnation, InstanceRole, Name, NewRegistration, NodeId,
    Placement, Policy, RegistrationId,
};

type Roles = BTreeMap<(NodeId, RegistrationId), InstanceRole>;

fn name() -> Name {
    Name::of_domain(DomainKey::prepared("a.test"))
}

fn two_nodes() -> RegistryTable {
    let mut table = RegistryTable::default();
    for node in 0..2 {
        let joined = TableCommand::NodeJoined {
            node: NodeId(node),
            name: node.to_string(),
            address: String::new(),
            boot: 1,
            hosts: Default::default(),
            secret: Default::default(),
            version: ClusterVersion::CURRENT,
        };
        table.apply(1, &joined, &mut Delta::new(1));
    }
    table
}

/// Registers instance `id` on node `id % 2`, or removes it if there is no `policy`.
fn change(table: &mut RegistryTable, id: u64, policy: Option<Policy>, is_draining: bool) -> Delta {
    let (node, id, name) = (NodeId(id % 2), RegistrationId(id), name());
    let change = match policy {
        Some(policy) => RowChange::Register(
            NewRegistration {
                name,
                id,
                hidden: false,
                internal: false,
                hold_ms: 0,
                claim: Claim::Shared,
            },
            Placement {
                policy,
                shares_node: true,
                is_draining,
            },
            None,
        ),
        None => RowChange::Unregister(name, id, None),
    };
    let changes = vec![pb::RowChange::from(&change).try_into().unwrap()];
    let (sequence, mut delta) = (table.node(node).unwrap().sequence + 1, Delta::new(2));
    table.apply(
        2,
        &TableCommand::Changes(RowChanges {
            node,
            incarnation: Incarnation(1),
            sequence,
            changes,
        }),
        &mut delta,
    );
    delta
}

/// The rows of a watcher after `delta`. `key` gives the id under which it stores a row.
fn follow(roles: &mut Roles, delta: &Delta, key: fn(RegistrationId) -> RegistrationId) {
    for change in &delta.changes {
        match change {
            TableChange::Added(it) | TableChange::Updated(it) => {
                roles.insert((it.registration.node, key(it.registration.id)), it.role)
            }
            TableChange::Removed(it) => {
                roles.remove(&(it.registration.node, key(it.registration.id)))
            }
            _ => None,
        };
    }
}

#[test]
fn contract_b1_a_replacement_takes_the_free_slot_and_another_policy_is_refused() {
    let mut table = two_nodes();
    let hashed = Some(Policy::Recipient);
    for (id, policy) in [
        (1, hashed),
        (2, hashed),
        (3, hashed),
        (2, None),
        (4, Some(Policy::Local)),
        (5, hashed),
    ] {
        change(&mut table, id, policy, false);
    }
    let slots: Vec<_> = table
        .holders(&name())
        .iter()
        .map(|it| (it.id.0, it.rank.slot))
        .collect();
    assert_eq!(slots, [(1, 0), (3, 2), (5, 1)]);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn contract_a1_b1_the_oldest_is_active_for_every_watcher(steps in prop::collection::vec((0..6_u64, any::<bool>()), 1..30)) {
        let (mut table, mut by_age) = (two_nodes(), Vec::<(u64, bool)>::new());
        let [mut watched, mut by_node, mut from_snapshots] = [(); 3].map(|()| Roles::new());
        for (id, drains) in steps {
            let before = table.clone();
            match by_age.iter().position(|it| it.0 == id) {
                None => by_age.push((id, false)),
                Some(index) if drains => by_age[index].1 = true,
                Some(_) => by_age.retain(|it| it.0 != id),
            }
            let state = by_age.iter().find(|it| it.0 == id);
            let delta = change(&mut table, id, state.and(Some(Policy::Standby)), state.is_some_and(|it| it.1));
            let mut next = InstanceRole::Active;
            let expected: Roles = by_age.iter().map(|&(id, is_draining)| {
                let role = if is_draining { InstanceRole::Draining } else { std::mem::replace(&mut next, InstanceRole::Standby) };
                ((NodeId(id % 2), RegistrationId(id)), role)
            }).collect();
            follow(&mut watched, &delta, |id| id);
            follow(&mut by_node, &delta, |_| RegistrationId(0));
            follow(&mut from_snapshots, &before.difference(&table, 2), |id| id);
            prop_assert_eq!((&watched, &from_snapshots), (&expected, &expected));
            prop_assert!(by_node.keys().map(|it| &it.0).eq(table.held.keys()));
            let nodes = table.nodes().map(|(id, it)| (id, it.clone()));
            let restored = RegistryTable::restore(nodes, table.holders(&name()).iter().map(|it| (name(), *it)));
            prop_assert_eq!(restored.holders(&name()), table.holders(&name()));
        }
    }
}
