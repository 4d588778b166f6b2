//! Interrupts the install of a received snapshot at every step.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use openraft::raft::AppendEntriesRequest;
use openraft::{CommittedLeaderId, EntryPayload};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::service::RoutesBuilder;
use tonic::transport::{Endpoint, Server};

use super::{DataDir, OpenError, OsEnvironment, RegistryEnvironment, failing_disk, snapshot};
use crate::cluster::Core;
use crate::pb::peer as pb;
use crate::pb::peer::raft_client::RaftClient;
use crate::raft::ReplicaState;
use crate::raft::type_config::{
    LogEntry, LogId, RaftMember, RaftMembership, RaftSnapshot, StoredMembership, Vote,
};
use crate::raft::wire::Permission;
use crate::registry_test::{config, registration};
use crate::{ClusterId, Config, Registry};

const CLUSTER: u64 = 5;
const LEADER: u64 = 7;
/// What [`Disk::random`] yields.
const NODE: u64 = 9;
const TIMEOUT: Duration = Duration::from_secs(30);

/// Does all work on the test's thread, where [`failing_disk`] counts the steps.
#[derive(Debug)]
struct Disk;

impl RegistryEnvironment for Disk {
    fn random(&self) -> io::Result<u64> {
        Ok(NODE << 16)
    }

    fn check_disk(&self) -> io::Result<()> {
        failing_disk::before_write()
    }

    fn has_threads(&self) -> bool {
        false
    }
}

/// A directory in memory where possible, because hundreds of runs would wait for their syncs.
fn new_dir() -> TempDir {
    TempDir::new_in("/dev/shm")
        .or_else(|_| TempDir::new())
        .unwrap()
}

fn log_id(index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(1, LEADER), index)
}

fn vote() -> Vote {
    Vote::new_committed(1, LEADER)
}

fn snapshot_at(index: u64) -> RaftSnapshot {
    let ids = [LEADER, NODE];
    let members = BTreeMap::from(ids.map(|id| (id, RaftMember::default())));
    let membership = RaftMembership::new(vec![BTreeSet::from(ids)], members);
    let state = ReplicaState {
        applied: Some(log_id(index)),
        membership: StoredMembership::new(Some(log_id(1)), membership),
        ..ReplicaState::default()
    };
    let (meta, bytes) = snapshot::encode(CLUSTER, &state);
    let snapshot = Box::new(bytes);
    RaftSnapshot { meta, snapshot }
}

/// Sends a first snapshot, an entry, a second snapshot and an entry, until one of them fails. The
/// log is scrubbed after each entry.
async fn replicate(core: &Core, acknowledged: &mut Option<LogId>) -> Option<()> {
    core.identity.adopt(ClusterId(CLUSTER)).await.ok()?;
    for index in [10, 20] {
        let installed = core.raft.install_full_snapshot(vote(), snapshot_at(index));
        installed.await.ok()?;
        *acknowledged = Some(log_id(index));
        let appended = core.raft.append_entries(AppendEntriesRequest {
            vote: vote(),
            prev_log_id: Some(log_id(index)),
            entries: vec![LogEntry {
                log_id: log_id(index + 1),
                payload: EntryPayload::Blank,
            }],
            leader_commit: Some(log_id(index)),
        });
        assert!(appended.await.ok()?.is_success());
        *acknowledged = Some(log_id(index + 1));
        core.store
            .scrub(&core.config.data_dir, Arc::new(Disk))
            .await
            .ok()?;
    }
    Some(())
}

/// Runs a follower in `dir`. Returns the last entry that it has acknowledged.
async fn follow(dir: &TempDir) -> Result<Option<LogId>, OpenError> {
    let (core, mut acknowledged) = (Core::open(config(dir), Arc::new(Disk)).await?, None);
    let replicated = timeout(TIMEOUT, replicate(&core, &mut acknowledged)).await;
    replicated.expect("a failure must stop Raft");
    let _ = core.raft.shutdown().await;
    core.store.close().await;
    Ok(acknowledged)
}

fn open(dir: &TempDir) -> DataDir {
    DataDir::open(dir.path(), "test", "n1", Arc::new(Disk)).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_follower_starts_again_after_a_failure_or_kill_at_every_write_sync_and_rename() {
    failing_disk::fail(0..0);
    assert_eq!(follow(&new_dir()).await.unwrap(), Some(log_id(21)));
    let steps = failing_disk::fail(0..0);
    let mut outcomes = BTreeSet::new();
    // After a kill, no later step reaches the disk either.
    for failing in (0..steps).flat_map(|step| [step..step + 1, step..usize::MAX]) {
        let dir = new_dir();
        failing_disk::fail(failing.clone());
        let acknowledged = follow(&dir).await.ok().flatten();
        outcomes.insert(acknowledged);

        failing_disk::fail(0..0);
        let log = open(&dir).log;
        assert!(
            log.last() >= acknowledged && log.lost().is_none(),
            "{failing:?}: {log:?}"
        );
        assert!(acknowledged.is_none() || log.read_vote().unwrap() == Some(vote()));
        drop(log);
        assert_eq!(follow(&dir).await.unwrap(), Some(log_id(21)), "{failing:?}");
    }
    assert_eq!(outcomes.len(), 5, "{steps} steps");
}

/// A follower of 0.4.0 that has purged its log for a snapshot at 30, and has not stored that.
async fn purged_too_early() -> TempDir {
    let dir = new_dir();
    follow(&dir).await.unwrap();
    open(&dir).log.purge(log_id(30)).unwrap();
    dir
}

#[tokio::test]
async fn a_log_that_was_purged_too_early_opens_with_any_part_of_the_snapshot() {
    let received = *snapshot_at(30).snapshot;
    for has_older in [true, false] {
        for length in [
            None,
            Some(0),
            Some(received.len() - 1),
            Some(received.len()),
        ] {
            let dir = purged_too_early().await;
            if !has_older {
                fs::remove_file(dir.path().join("snapshot")).unwrap();
            }
            if let Some(length) = length {
                fs::write(dir.path().join("snapshot.new"), &received[..length]).unwrap();
            }
            // The second start finds what the first has repaired.
            for _ in 0..2 {
                let core = Core::open(config(&dir), Arc::new(Disk)).await.unwrap();
                let is_complete = length == Some(received.len());
                let applied = if is_complete {
                    30
                } else {
                    20 * u64::from(has_older)
                };
                assert_eq!(core.replica.read(ReplicaState::revision), applied);
                assert_eq!(core.raft.metrics().borrow().vote, vote());
                assert_eq!(core.is_electable().await, is_complete);
                core.raft.shutdown().await.unwrap();
                core.store.close().await;
            }
        }
    }
}

/// Opens a registry, and serves its peers on `listener`.
async fn serve(config: Config, listener: &std::net::TcpListener) -> (Registry, impl Sized + use<>) {
    let (registry, services) = Registry::open(config).await.unwrap();
    let mut routes = RoutesBuilder::default();
    services.add_to(&mut routes);
    let listener = TcpListener::from_std(listener.try_clone().unwrap()).unwrap();
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let server = Server::builder().add_routes(routes.routes());
    tokio::spawn(
        server.serve_with_incoming_shutdown(TcpListenerStream::new(listener), async {
            let _ = stopped.await;
        }),
    );
    (registry, stop)
}

async fn listen() -> (std::net::TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener.into_std().unwrap(), address)
}

#[tokio::test]
async fn a_node_that_has_lost_entries_votes_only_for_a_candidate_that_has_them() {
    let (dir, (listener, address)) = (purged_too_early().await, listen().await);
    let (registry, _server) = serve(config(&dir), &listener).await;
    // Joining would do this, once the node has found no copy of itself.
    registry.core.clearance.grant(Permission::Respond);
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    let ask = async |last| {
        let request = pb::VoteRequest {
            header: Some(pb::Header {
                cluster_id: CLUSTER,
                from: LEADER,
                to: NODE,
            }),
            vote: Some(Vote::new(2, LEADER).into()),
            last_log_id: Some(log_id(last).into()),
        };
        let response = RaftClient::new(endpoint.connect_lazy()).vote(request).await;
        response.is_ok_and(|response| response.into_inner().granted)
    };
    let granted = async {
        // No vote is granted while the last leader's lease runs.
        loop {
            assert!(!ask(29).await);
            if ask(30).await {
                break;
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TIMEOUT, granted).await.unwrap();
    assert!(!ask(29).await);
    registry.shutdown().await;
}

#[tokio::test]
async fn a_node_that_has_lost_entries_catches_up_with_the_same_leader() {
    for has_older in [true, false] {
        let (dirs, ports) = (
            [(); 2].map(|()| new_dir()),
            [listen().await, listen().await],
        );
        let [mut first, mut second] = [0, 1].map(|at| Config {
            advertise: ports[at].1.clone(),
            voters: 1,
            ..config(&dirs[at])
        });
        (first.node, second.seeds) = ("n0".to_owned(), Some(vec![first.advertise.clone()]));
        (
            first.timings.snapshot_entries,
            second.timings.snapshot_entries,
        ) = (4, 4);
        let (leader, _server) = serve(first, &ports[0].0).await;
        leader.join().await.unwrap();
        let (follower, server) = serve(second.clone(), &ports[1].0).await;
        follower.join().await.unwrap();
        for id in 1..8 {
            follower
                .register(registration(&format!("{id}.test"), id))
                .await
                .unwrap();
        }
        follower.shutdown().await;
        drop(server);
        let behind = leader.revision();
        let purged = || {
            leader
                .core
                .raft
                .metrics()
                .borrow()
                .purged
                .filter(|it| it.index > behind)
        };
        let mut ids = 100..;
        let purged = loop {
            let id = ids.next().unwrap();
            leader
                .register(registration(&format!("{id}.test"), id))
                .await
                .unwrap();
            if let Some(purged) = purged() {
                break purged;
            }
        };
        let mut dir = DataDir::open(dirs[1].path(), "test", "n1", Arc::new(OsEnvironment)).unwrap();
        dir.log.purge(purged).unwrap();
        drop(dir);
        if !has_older {
            fs::remove_file(dirs[1].path().join("snapshot")).unwrap();
        }

        let (follower, _server) = serve(second, &ports[1].0).await;
        timeout(TIMEOUT, follower.join()).await.unwrap().unwrap();
        assert!(follower.routes().lookup("100.test").is_some());
        assert!(follower.core.is_electable().await && follower.core.fatal.borrow().is_none());
        follower.shutdown().await;
        leader.shutdown().await;
    }
}

#[tokio::test]
async fn a_snapshot_that_is_missing_for_another_reason_is_still_refused() {
    let dir = new_dir();
    follow(&dir).await.unwrap();
    fs::remove_file(dir.path().join("snapshot")).unwrap();
    assert!(matches!(
        follow(&dir).await,
        Err(OpenError::Corrupted { .. })
    ));
}
