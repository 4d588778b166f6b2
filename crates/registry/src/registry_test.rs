//! Tests of situations that need access to the registry's internals.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::RaftMetrics;
use openraft::error::Fatal;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};
use tonic::Code;

use crate::cluster::SubmitError;
use crate::dialer::TcpDialer;
use crate::pb::peer as pb;
use crate::registry::wait_for_raft_exit;
use crate::table::{CommandBatch, TableCommand};
use crate::{
    Claim, Config, DomainKey, Incarnation, Name, NewRegistration, NodeId, OnNoQuorum,
    RegistrationId, Registry, Timings,
};

const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn config(dir: &tempfile::TempDir) -> Config {
    Config {
        cluster: "test".to_owned(),
        node: "n1".to_owned(),
        // Never dialled, because the cluster has one node.
        advertise: "127.0.0.1:1".to_owned(),
        hosts: BTreeSet::new(),
        secret: Default::default(),
        members: Vec::new(),
        seeds: None,
        voters: crate::DEFAULT_VOTERS,
        data_dir: dir.path().to_owned(),
        timings: Timings::default(),
        dialer: Arc::new(TcpDialer),
        on_no_quorum: OnNoQuorum::Refuse,
    }
}

pub(crate) fn registration(domain: &str, connection: u64) -> NewRegistration {
    NewRegistration {
        name: Name::of_domain(DomainKey::prepared(domain)),
        id: RegistrationId(connection),
        hidden: false,
        internal: false,
        hold_ms: 0,
        claim: Claim::Shared,
    }
}

/// A node whose lease expired during a partition registers exactly its connected components again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contract_r5_a_node_declared_dead_registers_again_in_a_new_incarnation() {
    let dir = tempfile::tempdir().unwrap();
    let (registry, _services) = Registry::open(config(&dir)).await.unwrap();
    let first = registry.join().await.unwrap();
    registry
        .register(registration("stays.example", 1))
        .await
        .unwrap();
    registry
        .register(registration("goes.example", 2))
        .await
        .unwrap();

    let expired = CommandBatch::from(TableCommand::NodeExpired {
        node: registry.node_id(),
        incarnation: first,
    });
    let deadline = Instant::now() + TIMEOUT;
    registry.core.submit(&expired, deadline).await.unwrap();
    assert_eq!(registry.routes().list(), []);
    // Disconnected before the node notices, so it must not be registered again.
    registry.unregister(
        &Name::of_domain(DomainKey::prepared("goes.example")),
        RegistrationId(2),
    );
    // The next registration detects the expiry, and waits for the new incarnation.
    registry
        .register(registration("new.example", 3))
        .await
        .unwrap();

    let mut alive = registry.incarnation();
    let is_newer = |alive: &Option<Incarnation>| *alive > Some(first);
    let second = *timeout(TIMEOUT, alive.wait_for(is_newer))
        .await
        .unwrap()
        .unwrap();
    let mut held: Vec<_> = registry.routes().list();
    held.sort_by(|a, b| a.name.cmp(&b.name));
    let held: Vec<_> = held
        .iter()
        .map(|row| (row.name.domain.as_str(), Some(row.incarnation)))
        .collect();
    assert_eq!(held, [("new.example", second), ("stays.example", second)]);
    registry.leave().await;
}

/// A proposal that timed out but is committed later must not restore what its successor removed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contract_r5_changes_that_arrive_late_have_no_effect() {
    use crate::table::{RowChange, RowChanges};
    let dir = tempfile::tempdir().unwrap();
    let (registry, _services) = Registry::open(config(&dir)).await.unwrap();
    let incarnation = registry.join().await.unwrap();
    let name = Name::of_domain(DomainKey::prepared("a.example"));
    registry
        .register(registration("a.example", 1))
        .await
        .unwrap();
    registry.unregister(&name, RegistrationId(1));
    // Changes are applied in order, so this also waits for the unregistration.
    registry
        .register(registration("b.example", 2))
        .await
        .unwrap();

    let late = CommandBatch::from(TableCommand::Changes(RowChanges {
        node: registry.node_id(),
        incarnation,
        sequence: 1,
        changes: vec![RowChange::plain(NewRegistration {
            name,
            id: RegistrationId(1),
            hidden: false,
            internal: false,
            hold_ms: 0,
            claim: Claim::Shared,
        })],
    }));
    let deadline = Instant::now() + TIMEOUT;
    registry.core.submit(&late, deadline).await.unwrap();
    assert_eq!(registry.routes().lookup("a.example"), None);
    registry.leave().await;
}

/// Another node took an exclusive name during the partition. It keeps the name, and the returning
/// node reports a loss.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contract_r3_a_returning_node_does_not_take_an_exclusive_name_back() {
    use crate::table::{RowChange, RowChanges};
    let dir = tempfile::tempdir().unwrap();
    let (registry, _services) = Registry::open(config(&dir)).await.unwrap();
    let first = registry.join().await.unwrap();
    let mut losses = registry.losses();
    let name = Name::of_domain(DomainKey::prepared("a.example"));
    // A takeover is not repeated on re-registration.
    let taking = NewRegistration {
        claim: Claim::TakeOver,
        ..registration("a.example", 1)
    };
    registry.register(taking).await.unwrap();
    registry
        .register(registration("b.example", 2))
        .await
        .unwrap();

    let deadline = Instant::now() + TIMEOUT;
    let other = NodeId(99);
    let joined = CommandBatch::from(TableCommand::NodeJoined {
        node: other,
        name: "other".to_owned(),
        address: "127.0.0.1:2".to_owned(),
        boot: 1,
        hosts: BTreeSet::new(),
        secret: Default::default(),
        version: crate::ClusterVersion::CURRENT,
    });
    let incarnation = registry.core.submit(&joined, deadline).await.unwrap();
    let expired = TableCommand::NodeExpired {
        node: registry.node_id(),
        incarnation: first,
    };
    let taken = TableCommand::Changes(RowChanges {
        node: other,
        incarnation: Incarnation(incarnation),
        sequence: 1,
        changes: vec![RowChange::plain(NewRegistration {
            name: name.clone(),
            id: RegistrationId(7),
            hidden: false,
            internal: false,
            hold_ms: 0,
            claim: Claim::Exclusive,
        })],
    });
    // In separate entries, as when the lease expires first.
    for command in [expired, taken] {
        let batch = CommandBatch::from(command);
        registry.core.submit(&batch, deadline).await.unwrap();
    }
    // The next proposal detects the expiry.
    registry
        .register(registration("c.example", 3))
        .await
        .unwrap();
    let loss = timeout(TIMEOUT, losses.recv()).await.unwrap().unwrap();
    assert_eq!(
        (loss.node, loss.registration),
        (registry.node_id(), RegistrationId(1))
    );
    assert!(!registry.holds(&name, RegistrationId(1)));
    let holders = registry.routes().lookup("a.example").unwrap();
    assert_eq!(holders.len(), 1);
    assert_eq!(holders[0].node, other);
    assert!(registry.routes().lookup("b.example").is_some());
    registry.leave().await;
}

#[tokio::test]
async fn a_raft_panic_is_reported_as_fatal() {
    let (metrics, watched) = watch::channel(RaftMetrics::new_initial(1));
    drop(metrics);
    assert_eq!(wait_for_raft_exit(watched).await, Fatal::Panicked);

    let (metrics, watched) = watch::channel(RaftMetrics::new_initial(1));
    metrics.send_modify(|metrics| metrics.running_state = Err(Fatal::Stopped));
    drop(metrics);
    assert_eq!(wait_for_raft_exit(watched).await, Fatal::Stopped);
}

/// Without a quorum, a read fails at once, even after a hint at a leader that is gone.
#[tokio::test]
async fn contract_r7_a_failed_leader_hint_is_not_trusted_again() {
    let dir = tempfile::tempdir().unwrap();
    let (registry, _services) = Registry::open(config(&dir)).await.unwrap();
    let core = &registry.core;
    core.quorum.until_lost().await;
    core.hint_leader(&pb::Member {
        id: 2,
        name: "n2".to_owned(),
        address: "127.0.0.1:1".to_owned(),
    });
    let reading = core.read_index(Instant::now() + TIMEOUT);
    let read = timeout(Duration::from_secs(5), reading).await;
    assert_eq!(read, Ok(Err(SubmitError::NoQuorum)));
    registry.shutdown().await;
}

#[tokio::test]
async fn a_drain_is_tracked_only_while_a_client_waits() {
    let dir = tempfile::tempdir().unwrap();
    let (registry, _services) = Registry::open(config(&dir)).await.unwrap();
    registry.join().await.unwrap();
    let component = registration("a.example", 1);
    registry.register(component).await.unwrap();
    let (watcher, mut progress) = mpsc::channel(1);
    let changing = registry.cluster_service();
    let draining = tokio::spawn(async move { changing.drain_node("n1", &watcher).await });
    assert_eq!(progress.recv().await.unwrap().unwrap().remaining, 1);
    drop(progress);
    let drained = timeout(Duration::from_secs(5), draining).await;
    let drained = drained.expect("nobody waits").unwrap();
    assert_eq!(drained.unwrap_err().code(), Code::Cancelled);
    registry.leave().await;
}
