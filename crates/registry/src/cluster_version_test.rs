//! The cluster version, with members of the releases represented by the log entries that they
//! write.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::cluster::SubmitError;
use crate::pb::peer as pb;
use crate::raft::RaftMember;
use crate::registry_test::{config, registration};
use crate::table::{RowChange, RowChanges, TableCommand};
use crate::{ClusterVersion, DomainKey, Incarnation, Name, NodeId, Placement, Policy, Registry};

const PEER: NodeId = NodeId(2);
const TIMEOUT: Duration = Duration::from_secs(30);

/// A leader with one learner, `n2`, which is down and has never joined.
async fn leader(dir: &tempfile::TempDir) -> Registry {
    let mut config = config(dir);
    config.voters = 1;
    config.hosts.insert(DomainKey::prepared("example"));
    let (registry, _services) = Registry::open(config).await.unwrap();
    registry.join().await.unwrap();
    assert_eq!(registry.cluster_version(), ClusterVersion::CURRENT);
    let member = RaftMember {
        name: "n2".to_owned(),
        address: String::new(),
    };
    registry
        .core
        .raft
        .add_learner(PEER.0, member, false)
        .await
        .unwrap();
    registry
}

async fn submit(registry: &Registry, command: TableCommand) -> Result<u64, SubmitError> {
    registry
        .core
        .submit(&command.into(), Instant::now() + TIMEOUT)
        .await
}

async fn join(registry: &Registry, boot: u64, secret: &str, cluster_version: u32) -> Incarnation {
    let command = joined(boot, secret, cluster_version);
    Incarnation(submit(registry, command).await.unwrap())
}

fn joined(boot: u64, secret: &str, cluster_version: u32) -> TableCommand {
    let kind = Some(pb::command::Kind::NodeJoined(pb::NodeJoined {
        node: PEER.0,
        name: "n2".to_owned(),
        boot,
        secret: secret.into(),
        cluster_version,
        ..pb::NodeJoined::default()
    }));
    pb::Command { kind }.try_into().unwrap()
}

#[tokio::test]
async fn the_oldest_member_sets_the_version_even_when_it_is_down() {
    let dir = tempfile::tempdir().unwrap();
    let registry = leader(&dir).await;
    assert_eq!(registry.cluster_version(), ClusterVersion::CURRENT);
    let current = ClusterVersion::CURRENT.0;
    for (boot, secret, stated, expected) in [
        (1, "", 0, 1),
        (2, "s", 0, 2),
        (3, "s", 99, current),
        (4, "s", 0, 2),
    ] {
        let incarnation = join(&registry, boot, secret, stated).await;
        submit(
            &registry,
            TableCommand::NodeLeft {
                node: PEER,
                incarnation,
            },
        )
        .await
        .unwrap();
        assert_eq!(registry.cluster_version().0, expected, "boot {boot}");
    }
    // A late announcement from before the downgrade has no effect.
    join(&registry, 3, "s", current).await;
    let refusal = registry
        .require_version(ClusterVersion::V3, "a feature")
        .unwrap_err();
    assert_eq!(
        refusal.to_string(),
        "a feature needs cluster version 3: upgrade and start n2"
    );
    submit(
        &registry,
        TableCommand::NodeRemoved {
            node: PEER,
            name: "n2".to_owned(),
        },
    )
    .await
    .unwrap();
    assert_eq!(registry.cluster_version(), ClusterVersion::CURRENT);
    registry.shutdown().await;
}

#[tokio::test]
async fn features_of_version_2_wait_for_the_last_member() {
    let dir = tempfile::tempdir().unwrap();
    let registry = leader(&dir).await;
    join(&registry, 1, "", 0).await;
    for command in [TableCommand::HourPassed, TableCommand::Expected(Vec::new())] {
        let refusal = submit(&registry, command).await.unwrap_err().to_string();
        assert!(refusal.contains("needs cluster version 2"), "{refusal}");
    }
    let mut internal = registration("internal.example", 1);
    internal.internal = true;
    let refusal = registry
        .register(internal.clone())
        .await
        .unwrap_err()
        .to_string();
    assert!(refusal.contains("upgrade and start n2"), "{refusal}");
    registry.expect([(Name::of_domain(DomainKey::prepared("bot.example")), 5)]);

    join(&registry, 2, "s", 0).await;
    registry.register(internal).await.unwrap();
    let replica = &registry.core.replica;
    let mut applied = replica.applied();
    while replica.read(|state| state.table.away.get("bot.example").is_none()) {
        timeout(TIMEOUT, applied.changed()).await.unwrap().unwrap();
    }
    registry.shutdown().await;
}

#[tokio::test]
async fn a_record_truncated_by_an_old_leader_routes_subdomains_and_is_completed_later() {
    let dir = tempfile::tempdir().unwrap();
    let registry = leader(&dir).await;
    let incarnation = join(&registry, 1, "", 0).await;
    let mut prefix = registration("muc", 1);
    prefix.name.is_subdomain = true;
    let changes = RowChanges {
        node: PEER,
        incarnation,
        sequence: 1,
        changes: vec![RowChange::Register(prefix)],
    };
    submit(&registry, TableCommand::Changes(changes))
        .await
        .unwrap();

    join(&registry, 1, "s", 3).await;
    assert_eq!(registry.cluster_version(), ClusterVersion::V3);
    assert!(
        registry
            .secrets()
            .iter()
            .any(|secret| secret.as_ref() == b"s")
    );
    assert_eq!(
        registry.routes().lookup("muc.example").unwrap()[0].incarnation,
        incarnation
    );
    registry.shutdown().await;
}

/// Registers a standby instance for the peer.
fn place(incarnation: Incarnation) -> TableCommand {
    TableCommand::Changes(RowChanges {
        node: PEER,
        incarnation,
        sequence: 1,
        changes: vec![RowChange::RegisterPlaced(
            registration("peer.example", 1),
            standby(),
        )],
    })
}

fn standby() -> Placement {
    Placement {
        policy: Policy::Standby,
        ..Placement::default()
    }
}

#[tokio::test]
async fn a_node_cannot_join_below_the_version_of_the_table() {
    let dir = tempfile::tempdir().unwrap();
    let registry = leader(&dir).await;
    let bot = registration("bot.example", 1);
    registry
        .register(registration("plain.example", 2))
        .await
        .unwrap();
    registry
        .register_instance(bot.clone(), standby())
        .await
        .unwrap();
    // First as a member that has never joined, then as a downgrade.
    for boot in [1, 3] {
        let refusal = submit(&registry, joined(boot, "s", 0)).await.unwrap_err();
        let SubmitError::Refused(text) = refusal else {
            panic!("{refusal:?}")
        };
        assert!(text.contains("n2 supports cluster version 2"), "{text}");
        assert!(
            text.contains("bot.example") && !text.contains("plain.example"),
            "{text}"
        );
        join(&registry, boot + 1, "s", ClusterVersion::CURRENT.0).await;
    }

    registry.unregister(&bot.name, bot.id);
    let mut applied = registry.core.replica.applied();
    while registry.routes().lookup("bot.example").is_some() {
        timeout(TIMEOUT, applied.changed()).await.unwrap().unwrap();
    }
    let incarnation = join(&registry, 5, "s", 0).await;
    let refusal = submit(&registry, place(incarnation)).await.unwrap_err();
    assert!(
        refusal.to_string().contains("needs cluster version 3"),
        "{refusal}"
    );
    registry.shutdown().await;
}

#[tokio::test]
async fn an_upgrade_joins_whatever_an_older_leader_has_admitted() {
    let dir = tempfile::tempdir().unwrap();
    let registry = leader(&dir).await;
    let bot = registration("bot.example", 1);
    registry.register_instance(bot, standby()).await.unwrap();
    let unchecked = registry.core.raft.client_write(joined(1, "", 0).into());
    unchecked.await.unwrap();
    // Completes the record of the running process, and then upgrades it.
    for (boot, stated, expected) in [(1, 0, 2), (1, 0, 2), (2, 3, 3)] {
        join(&registry, boot, "s", stated).await;
        assert_eq!(registry.cluster_version().0, expected);
    }
    registry.shutdown().await;
}
