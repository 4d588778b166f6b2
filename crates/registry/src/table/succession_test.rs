//! Instances that outlive their connections, as the table sees them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::{
    ComponentRow, Delta, HoldExpiry, RegistryTable, Routes, RowChange, RowChanges, TableChange,
    TableCommand,
};
use crate::pb::peer as pb;
use crate::raft::ReplicaState;
use crate::raft::disk::{SnapshotContent, encode_snapshot};
use crate::{
    Claim, ClusterVersion, ConnectionKey, DomainKey, Hold, InstanceId, InstanceRequest,
    InstanceRole, Name, NewRegistration, NodeId, Placement, Policy, Rank, RegistrationId,
    Succession,
};

const HOLD: Hold = Hold::new(15_000, true);

pub(crate) struct World {
    pub(crate) table: RegistryTable,
    routes: Routes,
    /// The roles as a watcher derives them from deltas.
    roles: BTreeMap<ConnectionKey, InstanceRole>,
    policy: Policy,
    claim: Claim,
    /// Serves as log index, boot number, sequence number and registration id.
    count: u64,
}

fn name() -> Name {
    Name::of_domain(DomainKey::prepared("a.test"))
}

pub(crate) fn plain(host: u8, succession: Succession) -> InstanceRequest {
    InstanceRequest::new(IpAddr::from([10, 0, 0, host]), None, succession)
}

fn with_token(token: u8, succession: Succession) -> InstanceRequest {
    InstanceRequest {
        token: Some([token; 32]),
        ..plain(1, succession)
    }
}

impl World {
    pub(crate) fn new(policy: Policy) -> Self {
        let mut world = Self {
            table: RegistryTable::default(),
            routes: Routes::default(),
            roles: BTreeMap::new(),
            policy,
            claim: Claim::Shared,
            count: 0,
        };
        (0..3).for_each(|node| world.restart(node));
        world
    }

    fn apply(&mut self, command: &TableCommand) {
        self.count += 1;
        let decoded = pb::Command::from(command).try_into().unwrap();
        assert_eq!(*command, decoded);
        let mut delta = Delta::new(self.count);
        self.table.apply(self.count, &decoded, &mut delta);
        self.routes.apply(&self.table, &delta);
        for change in &delta.changes {
            match change {
                TableChange::Added(it) | TableChange::Updated(it) => self
                    .roles
                    .insert((it.registration.node, it.registration.id), it.role),
                TableChange::Removed(it) => self
                    .roles
                    .remove(&(it.registration.node, it.registration.id)),
                _ => None,
            };
        }
    }

    fn join(&mut self, node: u64, version: ClusterVersion) {
        self.apply(&TableCommand::NodeJoined {
            node: NodeId(node),
            name: node.to_string(),
            address: String::new(),
            boot: self.count + 1,
            hosts: Default::default(),
            secret: Default::default(),
            version,
        });
    }

    pub(crate) fn restart(&mut self, node: u64) {
        self.join(node, ClusterVersion::CURRENT);
    }

    fn change(&mut self, node: NodeId, change: RowChange) {
        self.apply(&TableCommand::Changes(RowChanges {
            node,
            incarnation: self.table.node(node).unwrap().incarnation.unwrap(),
            sequence: self.count + 1,
            changes: vec![change],
        }));
    }

    fn register(
        &mut self,
        key: ConnectionKey,
        request: InstanceRequest,
        is_draining: bool,
    ) -> bool {
        let new = NewRegistration {
            name: name(),
            id: key.1,
            hidden: false,
            internal: false,
            hold_ms: HOLD.hold_ms,
            claim: self.claim,
        };
        let placement = Placement {
            policy: self.policy,
            shares_node: self.claim == Claim::Shared,
            is_draining,
        };
        self.change(key.0, RowChange::Register(new, placement, Some(request)));
        self.roles.contains_key(&key)
    }

    pub(crate) fn connect(&mut self, node: u64, request: InstanceRequest) -> Option<ConnectionKey> {
        let key = (NodeId(node), RegistrationId(self.count));
        self.register(key, request, false).then_some(key)
    }

    fn resume(&mut self, node: u64, token: u8) -> Option<ConnectionKey> {
        let last = self.table.find_token(&name(), &[token; 32])?;
        self.connect(node, with_token(token, Succession::Resumes(last)))
    }

    pub(crate) fn leave(&mut self, (node, id): ConnectionKey, hold: Option<Hold>) {
        let name = name();
        let change = RowChange::Unregister(name, id, hold);
        self.change(node, change);
    }

    fn end_hold(&mut self, key: ConnectionKey, is_final: bool) {
        let name = name();
        self.apply(&TableCommand::ExpireHolds(vec![HoldExpiry {
            name,
            key,
            is_final,
        }]));
    }

    fn row(&self, key: ConnectionKey) -> ComponentRow {
        let rows = self.table.holders(&name());
        *rows.iter().find(|it| it.key() == key).unwrap()
    }

    /// The rank of each connected or awaited instance.
    fn ranks(&self) -> BTreeMap<InstanceId, Rank> {
        let instances = self.routes.listing("a.test").seats;
        let ranks: BTreeMap<_, _> = instances
            .iter()
            .map(|it| (it.seat.instance, it.registration.rank))
            .collect();
        assert_eq!(ranks.len(), instances.len(), "an instance is listed twice");
        ranks
    }
}

#[test]
fn contract_c1_c2_only_the_same_source_continues_an_awaited_instance() {
    let mut world = World::new(Policy::Standby);
    let first = world.connect(0, plain(1, Succession::Any)).unwrap();
    let standby = world.connect(1, plain(2, Succession::Any)).unwrap();
    world.leave(first, Some(HOLD));
    let other = world.connect(2, plain(3, Succession::Any)).unwrap();
    assert!(world.roles.values().all(|it| *it == InstanceRole::Standby));
    let second = world.connect(2, plain(1, Succession::Any)).unwrap();
    assert_eq!(world.roles[&second], InstanceRole::Active);
    assert_eq!(
        world.table.instance_name(&world.row(second)),
        format!("0/{}", first.1)
    );
    world.restart(2);
    world.end_hold(second, false);
    assert_eq!(world.roles, [(standby, InstanceRole::Active)].into());
    assert_eq!(world.table.absent.awaited(&name())[0].row.key(), other);
}

#[test]
fn contract_c2_a_pending_successor_takes_no_traffic_until_its_predecessor_leaves() {
    for policy in [Policy::Standby, Policy::Sender] {
        let mut world = World::new(policy);
        let old = world.connect(0, plain(1, Succession::Any)).unwrap();
        world.connect(1, plain(2, Succession::Any)).unwrap();
        let rank = world.row(old).rank;
        let successor = world.connect(2, plain(1, Succession::HeirTo(old))).unwrap();
        assert_eq!(world.roles[&successor], InstanceRole::Standby);
        world.restart(0);
        assert_eq!(
            (world.row(successor).rank, world.roles[&successor]),
            (rank, InstanceRole::Active)
        );
        assert!(!world.table.absent.has_awaited());
    }
}

#[test]
fn contract_b2_connections_that_outlive_their_nodes_lease_get_ids_of_their_own() {
    for is_successor in [false, true] {
        let mut world = World::new(Policy::Sender);
        let mut keys = vec![world.connect(0, plain(1, Succession::Any)).unwrap()];
        for node in [1, 2] {
            let successor = plain(1, Succession::HeirTo(keys[keys.len() - 1]));
            let successor = is_successor.then(|| world.connect(node, successor).unwrap());
            world.restart(node - 1);
            keys.extend(successor.or_else(|| world.connect(node, plain(1, Succession::Any))));
        }
        for key in [keys[0], keys[1]] {
            assert!(world.register(key, plain(1, Succession::Any), false));
        }
        assert_eq!(world.ranks().len(), 3);
        let last = world.row(keys[2]).record.unwrap();
        assert_eq!(last.instance, InstanceId(keys[0]));
    }
}

#[test]
fn contract_b1_a_copy_that_reconnects_prefers_its_share() {
    let mut world = World::new(Policy::Recipient);
    let keys = [1, 2, 3].map(|host| world.connect(0, plain(host, Succession::Any)).unwrap());
    [2, 0]
        .into_iter()
        .for_each(|it| world.leave(keys[it], None));
    let back = world.connect(1, plain(3, Succession::Any)).unwrap();
    assert_eq!(world.row(back).rank.slot, 2);
    // A replacement from a new address gets the most recently freed share.
    world.leave(back, None);
    let replacement = world.connect(1, plain(9, Succession::Any)).unwrap();
    assert_eq!(world.row(replacement).rank.slot, 2);
}

#[test]
fn contract_c3_a_resumption_fences_the_old_connection_permanently() {
    let mut world = World::new(Policy::Local);
    let old = world.connect(0, with_token(7, Succession::Any)).unwrap();
    assert_eq!(
        world.connect(1, with_token(8, Succession::Resumes(old))),
        None
    );
    let new = world.resume(1, 7).unwrap();
    assert!(!world.register(old, with_token(7, Succession::Resumes(old)), false));
    assert_eq!(
        world.connect(2, with_token(7, Succession::Resumes(old))),
        None
    );
    // The same address is not enough for an instance that has a token.
    world.leave(new, Some(HOLD));
    let other = world.connect(2, plain(1, Succession::Any)).unwrap();
    assert_eq!(world.row(other).record.unwrap().instance, InstanceId(other));
}

#[test]
fn contract_c3_an_ended_instance_cannot_resume() {
    let endings: [fn(&mut World, ConnectionKey); 6] = [
        |world, key| world.leave(key, None),
        |world, key| world.leave(key, Some(Hold::new(1, false))),
        |world, key| assert!(world.register(key, with_token(7, Succession::Resumes(key)), true)),
        |world, key| {
            world.restart(0);
            world.end_hold(key, true);
        },
        |world, _| {
            world.restart(0);
            world.claim = Claim::TakeOver;
            let taker = world.connect(2, plain(2, Succession::Any)).unwrap();
            world.leave(taker, None);
        },
        |world, key| {
            world.connect(2, plain(2, Succession::Any)).unwrap();
            world.restart(0);
            world.end_hold(key, false);
        },
    ];
    for (index, end) in endings.into_iter().enumerate() {
        let mut world = World::new(Policy::Standby);
        let key = world.connect(0, with_token(7, Succession::Any)).unwrap();
        end(&mut world, key);
        assert_eq!(world.resume(1, 7), None, "ending {index}");
    }
}

#[test]
fn contract_c3_a_sole_instance_resumes_after_its_hold_until_it_is_forgotten() {
    let mut world = World::new(Policy::Standby);
    let mut key = world.connect(0, with_token(7, Succession::Any));
    for hours in [1, 2] {
        world.leave(key.unwrap(), Some(HOLD));
        world.end_hold(key.unwrap(), false);
        (0..hours).for_each(|_| world.apply(&TableCommand::HourPassed));
        key = world.resume(1, 7);
        assert_eq!(key.is_some(), hours == 1);
    }
}

#[test]
fn an_awaited_instance_keeps_an_exclusive_name_until_a_downgrade() {
    let mut world = World::new(Policy::Local);
    world.claim = Claim::Exclusive;
    world.connect(0, with_token(7, Succession::Any)).unwrap();
    world.restart(0);
    assert_eq!(world.connect(1, with_token(8, Succession::Any)), None);
    world.join(2, ClusterVersion::V3);
    assert_eq!((world.ranks().len(), world.resume(1, 7)), (0, None));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 96, ..ProptestConfig::default() })]

    #[test]
    fn contract_c1_an_instance_keeps_its_rank_until_it_ends(
        policy in prop::sample::select(vec![Policy::Standby, Policy::Sender]),
        steps in prop::collection::vec((0..10_u8, 0..3_u64, 0..4_u8, any::<prop::sample::Index>()), 1..50),
    ) {
        let (mut world, mut tokens) = (World::new(policy), 0);
        for (action, node, host, pick) in steps {
            let (ranks, before) = (world.ranks(), world.table.clone());
            let instances = world.routes.listing("a.test").seats;
            let picked = (!instances.is_empty()).then(|| pick.get(&instances));
            let mut ended = None;
            match (action, picked) {
                (0, _) => drop(world.connect(node, plain(host, Succession::Any)).unwrap()),
                (1, _) => {
                    tokens += 1;
                    world.connect(node, with_token(tokens, Succession::Any)).unwrap();
                }
                (2, _) => world.restart(node),
                (3 | 4, Some(it)) => if let Some(token) = it.seat.token {
                    let key = world.resume(node, token[0]).unwrap();
                    prop_assert_eq!(world.row(key).record.unwrap().instance, it.seat.instance);
                },
                (5, Some(it)) => drop(world.connect(node, plain(host, Succession::Replaces(it.key())))),
                (6 | 7, Some(it)) => world.leave(it.key(), Some(HOLD)),
                (8, Some(it)) if !it.is_awaited => {
                    ended = Some(it.seat.instance);
                    world.leave(it.key(), None);
                }
                (9, Some(it)) if it.is_awaited => {
                    ended = Some(it.seat.instance);
                    world.end_hold(it.key(), false);
                }
                _ => {}
            }
            let now = world.ranks();
            for (instance, rank) in &ranks {
                prop_assert_eq!(now.get(instance), Some(rank).filter(|_| ended != Some(*instance)));
            }
            let positions: BTreeSet<_> = now.values().map(|it| if policy == Policy::Standby { it.order } else { it.slot.into() }).collect();
            prop_assert_eq!(positions.len(), now.len());
            let oldest = now.values().map(|it| it.order).min();
            let expected: BTreeMap<_, _> = world.table.holders(&name()).iter().map(|row| {
                let is_active = policy != Policy::Standby || Some(row.rank.order) == oldest;
                (row.key(), if is_active { InstanceRole::Active } else { InstanceRole::Standby })
            }).collect();
            prop_assert_eq!(&world.roles, &expected);

            let state = ReplicaState { table: world.table.clone(), ..ReplicaState::default() };
            let restored = SnapshotContent::decode(&encode_snapshot(1, &state).1).unwrap().table;
            prop_assert_eq!(&restored, &world.table);
            let routes = Routes::default();
            routes.apply(&before, &RegistryTable::default().difference(&before, 1));
            routes.apply(&restored, &before.difference(&restored, 2));
            prop_assert_eq!(routes.listing("a.test").seats, world.routes.listing("a.test").seats);
        }
    }
}
