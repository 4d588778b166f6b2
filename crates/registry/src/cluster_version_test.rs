//! The cluster version, with members of the releases represented by the log entries that they
//! write.

use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::SubmitError;
use crate::pb::peer as pb;
use crate::raft::RaftMember;
use crate::registry_test::{config, registration};
use crate::table::{RowChange, RowChanges, TableCommand};
use crate::{ClusterVersion, DomainKey, Incarnation, NodeId, Placement, Policy, Registry};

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
async fn a_member_that_is_recorded_with_an_old_version_keeps_no_feature_off() {
    let dir = tempfile::tempdir().unwrap();
    let registry = leader(&dir).await;
    for (boot, secret, stated) in [(1, "", 0), (2, "s", 0), (3, "s", 3), (4, "s", 99)] {
        submit(&registry, joined(boot, secret, stated))
            .await
            .unwrap();
        assert_eq!(registry.cluster_version(), ClusterVersion::V4);
        let mut new = registration(&format!("{boot}.example"), boot);
        new.internal = true;
        let placement = Placement {
            policy: Policy::Standby,
            ..Placement::default()
        };
        let pending = registry.request(new, placement, None).unwrap();
        registry.outcome(pending).await.unwrap();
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
        changes: vec![RowChange::plain(prefix)],
    };
    submit(&registry, TableCommand::Changes(changes))
        .await
        .unwrap();

    join(&registry, 1, "s", 3).await;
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
