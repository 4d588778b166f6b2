//! A watcher's copy of the table equals `List` with the same filters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use openraft::{CommittedLeaderId, LogId};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use tonic::{Request, Status};

use super::{FreshnessCheck, RegistryService};
use crate::cluster::ReadCoalescer;
use crate::pb::registry as pb;
use crate::pb::registry::registry_server::Registry;
use crate::raft::Replica;
use crate::table::{CommandBatch, RowChange, RowChanges, TableCommand};
use crate::tasks::BackgroundTasks;
use crate::{
    Claim, ClusterVersion, DomainKey, Name, NewRegistration, NodeId, Placement, Policy,
    RegistrationId,
};

const CLUSTER: u64 = 7;
const DOMAINS: [&str; 4] = ["a.one", "a.two", "a", "lease/a.one"];

type Rows = BTreeMap<(String, bool, String, u64), pb::Component>;

fn key(row: &pb::Component) -> (String, bool, String, u64) {
    (
        row.domain.clone(),
        row.is_subdomain,
        row.node.clone(),
        row.connection,
    )
}

/// A node's start or failure, a login, a takeover or a logout.
fn command(random: &mut StdRng, replica: &Replica, index: u64) -> TableCommand {
    let node = NodeId(random.gen_range(0..3));
    let current = replica.read(|state| state.table.node(node)?.incarnation);
    let Some(incarnation) = current.filter(|_| random.gen_ratio(29, 30)) else {
        return TableCommand::NodeJoined {
            node,
            name: format!("n{}", node.0),
            address: String::new(),
            boot: index,
            hosts: (["one", "two"]
                .into_iter()
                .filter(|_| random.gen_ratio(2, 3)))
            .map(DomainKey::prepared)
            .collect(),
            secret: Default::default(),
            version: ClusterVersion::CURRENT,
        };
    };
    let domain = *DOMAINS.choose(random).unwrap();
    let name = Name {
        domain: DomainKey::prepared(domain),
        is_subdomain: domain == "a",
    };
    let own = replica.read(|state| {
        let mut rows = state.table.holders(&name).iter();
        rows.find(|row| row.node == node).map(|row| row.id)
    });
    let change = match (random.gen_range(0..20), own) {
        (0, _) => return TableCommand::NodeExpired { node, incarnation },
        (1..8, Some(id)) => RowChange::Unregister(name, id, None),
        (choice, _) => {
            let new = NewRegistration {
                name,
                id: RegistrationId(index),
                hidden: random.r#gen(),
                internal: false,
                hold_ms: 0,
                claim: if choice == 8 {
                    Claim::TakeOver
                } else {
                    Claim::Shared
                },
            };
            let placement = Placement {
                policy: Policy::Standby,
                shares_node: true,
                is_draining: false,
            };
            RowChange::Register(new, placement, None)
        }
    };
    TableCommand::Changes(RowChanges {
        node,
        incarnation,
        sequence: index,
        changes: vec![change],
    })
}

fn filters(random: &mut StdRng) -> pb::ListRequest {
    let mut maybe = |values: &[&str]| {
        let value = (*values.choose(random).unwrap()).to_owned();
        random.gen_ratio(1, 4).then_some(value)
    };
    pb::ListRequest {
        domain: maybe(&DOMAINS),
        domain_prefix: maybe(&["a", "a.", "lease"]),
        node: maybe(&["n0", "n1"]),
        hidden: maybe(&["", "yes"]).map(|it| !it.is_empty()),
        is_subdomain: maybe(&["", "yes"]).map(|it| !it.is_empty()),
        ..pb::ListRequest::default()
    }
}

/// Applies messages to `copy` until the next heartbeat.
async fn follow(watch: &mut BoxStream<'_, Result<pb::WatchResponse, Status>>, copy: &mut Rows) {
    loop {
        let message = watch.next().await.unwrap().unwrap();
        for change in &message.changes {
            let row = change.component.clone().unwrap();
            assert!(!row.domain.contains('/'), "{row:?}");
            match change.kind() {
                pb::change::Kind::Added => copy.insert(key(&row), row),
                _ => copy.remove(&key(&row)),
            };
        }
        if message.heartbeat.is_some() {
            return;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn contract_a1_a_watched_copy_equals_the_list() {
    let mut compared = 0;
    for seed in 0..100 {
        let (mut random, replica) = (StdRng::seed_from_u64(seed), Arc::new(Replica::new()));
        let tasks = BackgroundTasks::default();
        let confirm = ReadCoalescer::new(async || Ok(0), Duration::ZERO, &tasks);
        let freshness = FreshnessCheck::new(confirm.clone(), || CLUSTER, &tasks);
        let prepare = |domain: &str| Ok(DomainKey::prepared(domain));
        let service = RegistryService::new(Arc::clone(&replica), confirm, freshness, prepare);
        let (list, first) = (filters(&mut random), random.gen_range(1..20));
        let (mut watch, mut copy) = (None, Rows::new());
        for index in 1..60 {
            let batch = CommandBatch::from(command(&mut random, &replica, index));
            let log_id = LogId::new(CommittedLeaderId::new(1, 1), index);
            replica.apply(log_id, None, Some(&batch));
            replica.announce_applied();
            if index == first {
                let request = pb::WatchRequest {
                    from_revision: 0,
                    domain: list.domain.clone(),
                    node: list.node.clone(),
                    hidden: list.hidden,
                    is_subdomain: list.is_subdomain,
                    domain_prefix: list.domain_prefix.clone(),
                };
                watch = Some(
                    service
                        .watch(Request::new(request))
                        .await
                        .unwrap()
                        .into_inner(),
                );
            }
            let Some(watch) = &mut watch else { continue };
            follow(watch, &mut copy).await;
            let listed = service
                .list(Request::new(list.clone()))
                .await
                .unwrap()
                .into_inner();
            assert_eq!(listed.cluster_id, CLUSTER);
            for row in &listed.components {
                let role = format!("INSTANCE_ROLE_{}", row.role.to_uppercase());
                assert_eq!(row.instance_role().as_str_name(), role);
                assert_eq!(row.balance(), pb::Balance::Standby);
            }
            let rows = listed.components.into_iter().map(|row| (key(&row), row));
            assert_eq!(
                copy,
                Rows::from_iter(rows),
                "seed {seed}, entry {index}, {list:?}"
            );
            compared += copy.len();
        }
        tasks.end().await;
    }
    assert!(compared > 5000, "only {compared} rows were compared");
}
