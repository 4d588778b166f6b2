use std::collections::BTreeSet;

use futures::{FutureExt, Stream};
use openraft::{CommittedLeaderId, LogId};
use tokio::time::sleep;
use tonic::Code;

use super::snapshots::{MAX_SNAPSHOTS, SNAPSHOT_ROWS};
use super::*;
use crate::cluster::{NoQuorum, ReadCoalescer};
use crate::raft::{MAX_HISTORY_CHANGES, MAX_HISTORY_DELTAS};
use crate::table::{CommandBatch, Name, RowChange, RowChanges, TableCommand};
use crate::tasks::BackgroundTasks;
use crate::{Claim, DomainKey, Incarnation, NewRegistration, NodeId, RegistrationId};

const NODE: NodeId = NodeId(1);
/// Log index at which the node joins in [`replica`].
const JOINED: u64 = 1;

fn apply(replica: &Replica, index: u64, command: TableCommand) {
    let log_id = LogId::new(CommittedLeaderId::new(1, 1), index);
    replica.apply(log_id, None, Some(&CommandBatch::from(command)));
}

fn replica() -> Arc<Replica> {
    let replica = Arc::new(Replica::new());
    let joined = TableCommand::NodeJoined {
        node: NODE,
        name: "n1".to_owned(),
        address: "127.0.0.1:1".to_owned(),
        boot: 1,
        hosts: BTreeSet::new(),
        secret: Default::default(),
        version: crate::ClusterVersion::CURRENT,
    };
    apply(&replica, JOINED, joined);
    replica
}

fn watch(replica: &Arc<Replica>, revision: u64) -> Result<BoxStream<'static, WatchItem>, Status> {
    watch_with(replica, &SnapshotCache::default(), &cut_off(), revision)
}

fn watch_with(
    replica: &Arc<Replica>,
    snapshots: &SnapshotCache,
    freshness: &FreshnessCheck,
    revision: u64,
) -> Result<BoxStream<'static, WatchItem>, Status> {
    let responses = ResponseQueue::default();
    super::watch(
        replica,
        snapshots,
        &responses,
        freshness,
        revision,
        Arc::default(),
    )
}

fn freshness_check(leader: impl Fn() -> Result<u64, NoQuorum> + Send + 'static) -> FreshnessCheck {
    let tasks = BackgroundTasks::default();
    let ask = move || std::future::ready(leader());
    FreshnessCheck::new(
        ReadCoalescer::new(ask, Duration::ZERO, &tasks),
        || 7,
        &tasks,
    )
}

fn cut_off() -> FreshnessCheck {
    freshness_check(|| Err(NoQuorum))
}

/// Registers `d<index>.example` at log index `index`.
fn register(replica: &Replica, index: u64) {
    register_some(replica, index, [format!("d{index}.example")]);
}

/// Registers `domains` at log index `index`.
fn register_some(replica: &Replica, index: u64, domains: impl IntoIterator<Item = String>) {
    let change = |domain: String| {
        RowChange::plain(NewRegistration {
            name: Name::of_domain(DomainKey::prepared(domain)),
            id: RegistrationId(index),
            hidden: false,
            internal: false,
            hold_ms: 0,
            claim: Claim::Shared,
        })
    };
    let changes = RowChanges {
        node: NODE,
        incarnation: Incarnation(JOINED),
        sequence: index,
        changes: domains.into_iter().map(change).collect(),
    };
    apply(replica, index, TableCommand::Changes(changes));
}

async fn next(stream: &mut (impl Stream<Item = WatchItem> + Unpin)) -> (u64, Vec<String>, bool) {
    let message = stream.next().await.unwrap().unwrap();
    let domains = message
        .changes
        .into_iter()
        .map(|change| {
            let sign = match change.kind() {
                pb::change::Kind::Added => '+',
                _ => '-',
            };
            format!("{sign}{}", change.component.unwrap().domain)
        })
        .collect();
    (message.revision, domains, message.snapshot_end)
}

#[tokio::test]
async fn contract_a1_a_watch_shows_the_table_and_then_every_change() {
    let replica = replica();
    register(&replica, 2);
    let mut stream = watch(&replica, 0).ok().unwrap();
    register(&replica, 3);
    let left = TableCommand::NodeLeft {
        node: NODE,
        incarnation: Incarnation(JOINED),
    };
    apply(&replica, 4, left);
    let added = |domain: &str| vec![format!("+{domain}")];
    assert_eq!(next(&mut stream).await, (2, added("d2.example"), true));
    assert_eq!(next(&mut stream).await, (3, added("d3.example"), false));
    let removed = ["-d2.example", "-d3.example"].map(str::to_owned).to_vec();
    assert_eq!(next(&mut stream).await, (4, removed, false));
}

#[tokio::test]
async fn contract_a1_a_watch_resumes_from_a_revision_while_it_is_known() {
    let replica = replica();
    for index in 2..MAX_HISTORY_DELTAS as u64 + 10 {
        register(&replica, index);
    }
    let last = MAX_HISTORY_DELTAS as u64 + 9;
    let mut stream = watch(&replica, last - 1).ok().unwrap();
    let domain = format!("+d{last}.example");
    assert_eq!(next(&mut stream).await, (last, vec![domain], false));
    let refusal = |revision| watch(&replica, revision).err().unwrap().code();
    assert_eq!(refusal(2), Code::OutOfRange);
    assert_eq!(refusal(last + 1), Code::OutOfRange);
    assert!(watch(&replica, last).is_ok());
}

#[tokio::test(start_paused = true)]
async fn contract_a1_a_watch_moves_to_a_node_that_is_a_little_behind() {
    let replica = replica();
    let (seen_remotely, behind) = (3, Arc::clone(&replica));
    let catching_up = tokio::spawn(async move {
        for index in [2, 3, 4] {
            sleep(CATCH_UP_TIMEOUT / 5).await;
            register(&behind, index);
            behind.announce_applied();
        }
    });
    catch_up(&replica, &cut_off(), seen_remotely).await.unwrap();
    let mut stream = watch(&replica, seen_remotely).ok().unwrap();
    catching_up.await.unwrap();
    assert_eq!(next(&mut stream).await.0, 4);
    // A partitioned node does not send watchers back to 0, and one without a table does not
    // show an empty one.
    for (replica, revision) in [(&*replica, 100), (&Replica::new(), 0)] {
        let refused = catch_up(replica, &cut_off(), revision).await.unwrap_err();
        assert_eq!(refused.code(), Code::Unavailable);
    }
    // An up-to-date node knows that the revision does not exist.
    catch_up(&replica, &freshness_check(|| Ok(4)), 100)
        .await
        .unwrap();
    assert_eq!(watch(&replica, 100).err().unwrap().code(), Code::OutOfRange);
}

#[tokio::test(start_paused = true)]
async fn contract_a1_an_idle_watch_sends_heartbeats_with_its_staleness() {
    let (replica, start) = (replica(), Instant::now());
    let freshness_check = freshness_check(move || {
        (start.elapsed().as_millis() < 1500)
            .then_some(2)
            .ok_or(NoQuorum)
    });
    let snapshots = SnapshotCache::default();
    let mut stream = watch_with(&replica, &snapshots, &freshness_check, JOINED)
        .ok()
        .unwrap();
    // This entry changes nothing.
    replica.apply(LogId::new(CommittedLeaderId::new(1, 1), 2), None, None);
    stream.next().await;
    for staleness in [3000, 5000] {
        let message = stream.next().await.unwrap().unwrap();
        let expected = pb::Heartbeat {
            has_quorum: false,
            staleness_ms: Some(staleness),
        };
        assert_eq!(
            (message.revision, message.cluster_id, message.heartbeat),
            (2, 7, Some(expected))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn contract_a1_a_heartbeat_overtakes_no_change() {
    let replica = replica();
    (2..4).for_each(|index| register(&replica, index));
    let mut stream = watch(&replica, JOINED).ok().unwrap();
    (4..6).for_each(|index| register(&replica, index));
    for expected in (2..6).flat_map(|revision| [(revision, 1), (revision, 0)]) {
        let (revision, changes, _) = next(&mut stream).await;
        assert_eq!((revision, changes.len()), expected);
        sleep(Duration::from_secs(3)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn contract_a1_a_node_that_skips_entries_sends_its_watchers_elsewhere() {
    let replica = replica();
    let mut stream = watch(&replica, JOINED).ok().unwrap();
    let state = replica.read(ReplicaState::clone);
    let later = LogId::new(CommittedLeaderId::new(1, 1), 9);
    replica.install(state.table, Some(later), state.membership);
    assert_eq!(
        stream.next().await.unwrap().unwrap_err().code(),
        Code::Unavailable
    );
}

#[tokio::test]
async fn the_history_is_also_bounded_in_changes() {
    let replica = replica();
    let domains = |index| (0..1000).map(move |number| format!("d{number}.r{index}.example"));
    let last = JOINED + MAX_HISTORY_CHANGES as u64 / 1000 + 2;
    for index in JOINED + 1..=last {
        register_some(&replica, index, domains(index));
    }
    let refusal = watch(&replica, JOINED).err().unwrap().code();
    assert_eq!(refusal, Code::OutOfRange);
    let mut stream = watch(&replica, last - 2).ok().unwrap();
    assert_eq!(next(&mut stream).await.1.len(), 1000);

    // A single entry may exceed the limit. It is kept, so that current watchers can continue.
    let many = (0..=MAX_HISTORY_CHANGES).map(|number| format!("m{number}.example"));
    register_some(&replica, last + 1, many);
    assert!(watch(&replica, last).is_ok());
    assert!(watch(&replica, last - 1).is_err());
}

#[tokio::test]
async fn a_watcher_that_reads_too_slowly_is_ended() {
    let replica = replica();
    let stream = watch(&replica, JOINED).ok().unwrap();
    for index in 2..MAX_HISTORY_DELTAS as u64 + 10 {
        register(&replica, index);
    }
    drop(replica);
    let messages: Vec<WatchItem> = stream.collect().await;
    assert_eq!(messages.len(), 1);
    let code = messages[0].as_ref().unwrap_err().code();
    assert_eq!(code, Code::ResourceExhausted);
}

#[tokio::test]
async fn a_large_snapshot_comes_in_pieces_and_marks_its_end() {
    for rows in [0, 1, SNAPSHOT_ROWS, SNAPSHOT_ROWS + 1] {
        let replica = replica();
        let domains = (0..rows).map(|number| format!("d{number}.example"));
        register_some(&replica, JOINED + 1, domains);
        let snapshot = SnapshotCache::default().take(&replica);
        let messages =
            messages(snapshot, ResponseQueue::default(), Arc::default()).map(Result::unwrap);
        let messages: Vec<_> = messages.collect().await;
        let (last, others) = messages.split_last().unwrap();
        assert!(last.snapshot_end && others.iter().all(|message| !message.snapshot_end));
        let sent: usize = messages.iter().map(|message| message.changes.len()).sum();
        assert_eq!(sent, rows);
        assert!(messages.len() == 1 || !last.changes.is_empty());
    }
}

/// Watchers that stall while the table changes share a few copies of it. Each sees the table
/// and every later change exactly once.
#[tokio::test]
async fn contract_g3_watchers_share_a_few_copies_of_the_table() {
    let replica = replica();
    let snapshots = SnapshotCache::default();
    let domains = (0..=SNAPSHOT_ROWS).map(|number| format!("d{number}.example"));
    register_some(&replica, JOINED + 1, domains);
    let mut watchers = Vec::new();
    for index in JOINED + 2..JOINED + 12 {
        let mut watcher = watch_with(&replica, &snapshots, &cut_off(), 0)
            .ok()
            .unwrap();
        assert!(!next(&mut watcher).await.2);
        watchers.push(watcher);
        register_some(&replica, index, [format!("late{index}.example")]);
    }
    assert_eq!(snapshots.alive(), MAX_SNAPSHOTS);
    for watcher in &mut watchers {
        let mut seen = SNAPSHOT_ROWS;
        while seen < SNAPSHOT_ROWS + 11 {
            seen += next(watcher).await.1.len();
        }
        assert!(
            watcher.next().now_or_never().is_none(),
            "a change is doubled"
        );
    }
}

/// A watcher that falls behind the history while reading its snapshot does not keep the copy
/// alive.
#[tokio::test]
async fn contract_g3_a_snapshot_ends_with_the_history_behind_it() {
    let replica = replica();
    let snapshots = SnapshotCache::default();
    let domains = (0..=SNAPSHOT_ROWS).map(|number| format!("d{number}.example"));
    register_some(&replica, JOINED + 1, domains);
    let mut slow = watch_with(&replica, &snapshots, &cut_off(), 0)
        .ok()
        .unwrap();
    next(&mut slow).await;
    for index in JOINED + 2..JOINED + 3 + MAX_HISTORY_DELTAS as u64 {
        register(&replica, index);
    }
    let _later = watch_with(&replica, &snapshots, &cut_off(), 0)
        .ok()
        .unwrap();
    let ended = slow.next().await.unwrap().unwrap_err();
    assert_eq!(ended.code(), Code::ResourceExhausted);
}
