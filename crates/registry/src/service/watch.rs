//! The `Watch` stream: a shared snapshot of the table, then its changes, with heartbeats that
//! report how stale this node is.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::Status;

use super::convert;
use super::filter::RowFilter;
use super::response_queue::ResponseQueue;
use crate::cluster::{NoQuorum, ReadCoalescer};
use crate::pb::registry as pb;
use crate::raft::{OutOfRange, Replica, ReplicaState};
use crate::table::{Delta, FullRow};
use crate::tasks::BackgroundTasks;

type WatchItem = Result<pb::WatchResponse, Status>;

/// Rows per snapshot message. Each stalled watcher keeps one message buffered.
const SNAPSHOT_ROWS: usize = 200;
/// Maximum wait for log entries that another node has already applied.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Streams the changes after `revision`. For revision 0, a snapshot of the table comes first.
///
/// A watcher that reads too slowly gets an error. Nothing is buffered per watcher: all share the
/// snapshots and the history.
pub(super) fn watch(
    replica: &Arc<Replica>,
    snapshots: &SnapshotCache,
    responses: &ResponseQueue,
    freshness_check: &FreshnessCheck,
    revision: u64,
    filter: Arc<RowFilter>,
) -> Result<BoxStream<'static, WatchItem>, Status> {
    let (snapshot, after) = if revision == 0 {
        let snapshot = snapshots.take(replica);
        let after = snapshot.revision;
        (
            Some(messages(snapshot, responses.clone(), Arc::clone(&filter))),
            after,
        )
    } else {
        (None, revision)
    };
    let watcher = WatchCursor::new(replica, after, freshness_check.subscribe(), filter)
        .map_err(out_of_range)?;
    let changes = stream::try_unfold(
        (watcher, responses.clone()),
        |(mut watcher, responses)| async {
            Ok(Some((
                watcher.next(&responses).await?,
                (watcher, responses),
            )))
        },
    );
    let cluster_id = freshness_check.cluster_id();
    let all = stream::iter(snapshot).flatten().chain(changes);
    Ok(all
        .map_ok(move |message| pb::WatchResponse {
            cluster_id,
            ..message
        })
        .boxed())
}

/// Brings the table up to date, and at least to `revision`: a watcher that comes from another node
/// may have seen more than this one has applied (contract A1). Only a quorum read can show that the
/// revision does not exist.
pub(super) async fn catch_up(
    replica: &Replica,
    freshness_check: &FreshnessCheck,
    revision: u64,
) -> Result<(), Status> {
    // A node that has applied nothing must not present its table as empty.
    let wanted = revision.max(1);
    let mut applied = replica.applied();
    let _ = timeout(
        CATCH_UP_TIMEOUT,
        applied.wait_for(|applied| *applied >= wanted),
    )
    .await;
    let is_current = freshness_check.confirm().await;
    match replica.read(ReplicaState::revision) {
        own if is_current || own >= wanted => Ok(()),
        own => Err(Status::unavailable(format!(
            "this node is behind, at revision {own}, and cannot catch up now; watch another node from the same revision"
        ))),
    }
}

/// The messages of a snapshot, at least one. Each is built on demand.
fn messages(
    snapshot: Arc<TableSnapshot>,
    responses: ResponseQueue,
    filter: Arc<RowFilter>,
) -> impl Stream<Item = WatchItem> + Send + 'static {
    let pieces = stream::unfold(Some(0), move |next| {
        let (snapshot, responses) = (Arc::clone(&snapshot), responses.clone());
        let filter = Arc::clone(&filter);
        async move {
            let start = next?;
            let (revision, length) = (snapshot.revision, snapshot.length);
            let rows = move || snapshot.rows(start, &filter);
            let rows = match responses.build(rows).await {
                Ok(Some(rows)) => rows,
                Ok(None) => return Some((Err(too_slow()), None)),
                Err(status) => return Some((Err(status), None)),
            };
            let next = Some(start + SNAPSHOT_ROWS).filter(|end| *end < length);
            let message = pb::WatchResponse {
                revision,
                changes: rows,
                snapshot_end: next.is_none(),
                ..pb::WatchResponse::default()
            };
            Some((Ok(message), next))
        }
    });
    pieces.try_filter(|it| std::future::ready(it.snapshot_end || !it.changes.is_empty()))
}

fn out_of_range(reason: OutOfRange) -> Status {
    Status::out_of_range(match reason {
        OutOfRange::TooOld => {
            "this node no longer retains the revision; if no other node does, watch again from 0"
        }
        OutOfRange::Future => "this cluster has never had the revision; watch again from 0",
    })
}

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// The position of one watch. Yields missed deltas from the history, then live deltas and
/// heartbeats.
struct WatchCursor {
    replica: Arc<Replica>,
    filter: Arc<RowFilter>,
    /// Everything up to this revision has been sent.
    sent: u64,
    /// `deltas` carries the changes after this revision.
    subscribed: u64,
    deltas: broadcast::Receiver<Arc<Delta>>,
    freshness: watch::Receiver<Freshness>,
    /// Everything that was committed before this time has been sent.
    current_at: Option<Instant>,
    /// Set when the watcher next reads, so that a slow reader gets more than heartbeats.
    next_heartbeat: Option<Instant>,
}

impl WatchCursor {
    /// A cursor for a watcher that has seen everything up to revision `sent`.
    fn new(
        replica: &Arc<Replica>,
        sent: u64,
        freshness: watch::Receiver<Freshness>,
        filter: Arc<RowFilter>,
    ) -> Result<Self, OutOfRange> {
        let (subscribed, deltas) = replica.subscribe_after(sent)?;
        Ok(Self {
            replica: Arc::clone(replica),
            filter,
            sent,
            subscribed,
            deltas,
            freshness,
            current_at: None,
            next_heartbeat: None,
        })
    }

    /// The next message. An error ends the stream.
    async fn next(&mut self, responses: &ResponseQueue) -> Result<pb::WatchResponse, Status> {
        let due = *self
            .next_heartbeat
            .get_or_insert_with(|| Instant::now() + HEARTBEAT_INTERVAL);
        while Instant::now() < due {
            let Ok(delta) = timeout_at(due, self.next_delta()).await else {
                break;
            };
            let delta = delta?;
            self.advance(delta.revision)?;
            let filter = Arc::clone(&self.filter);
            // A delta can be large: it has all components of a node that died.
            let response = move || convert::watch_response(&delta, &filter);
            if let Some(response) = responses.build(response).await? {
                return Ok(response);
            }
        }
        self.heartbeat()
    }

    /// Cancel safe.
    async fn next_delta(&mut self) -> Result<Arc<Delta>, Status> {
        if self.sent < self.subscribed {
            let mut missed = self.replica.history(self.sent, 1).ok_or_else(too_slow)?;
            match missed.pop_if(|delta| delta.revision <= self.subscribed) {
                Some(delta) => return Ok(delta),
                None => self.advance(self.subscribed)?,
            }
        }
        self.deltas.recv().await.map_err(|_lagged| too_slow())
    }

    fn heartbeat(&mut self) -> Result<pb::WatchResponse, Status> {
        // Read the revision first: a delta is in the channel by the time that the table shows it.
        let revision = self.replica.read(ReplicaState::revision);
        if self.sent >= self.subscribed && self.deltas.is_empty() {
            self.advance(revision)?;
        }
        self.next_heartbeat = None;
        let millis = |at: Instant| at.elapsed().as_millis().try_into().unwrap_or(u64::MAX);
        Ok(pb::WatchResponse {
            revision: self.sent,
            heartbeat: Some(pb::Heartbeat {
                has_quorum: self.freshness.borrow().has_quorum,
                staleness_ms: self.current_at.map(millis),
            }),
            ..pb::WatchResponse::default()
        })
    }

    fn advance(&mut self, revision: u64) -> Result<(), Status> {
        if self.replica.has_gap_after(self.sent) {
            return Err(Status::unavailable(
                "this node was far behind, and has skipped changes; watch another node from the last revision seen",
            ));
        }
        self.sent = revision;
        if let Some((confirmed, at)) = self.freshness.borrow().confirmed
            && confirmed <= revision
        {
            self.current_at = Some(at);
        }
        Ok(())
    }
}

/// The error for a watcher that has fallen behind the retained history.
fn too_slow() -> Status {
    Status::resource_exhausted(
        "the watcher reads too slowly; watch again from the last revision seen",
    )
}

/// The maximum number of table copies, however many watchers read them.
const MAX_SNAPSHOTS: usize = 4;

/// The table copies that watchers are reading (contract G3).
#[derive(Debug, Default)]
pub(super) struct SnapshotCache {
    /// Oldest first.
    in_use: Mutex<Vec<Weak<TableSnapshot>>>,
}

/// The table at one revision.
#[derive(Debug)]
struct TableSnapshot {
    revision: u64,
    /// The total number of rows.
    length: usize,
    /// Dropped once the history no longer reaches back to `revision`, because a reader could not
    /// continue from there.
    rows: RwLock<Option<Vec<FullRow>>>,
}

impl SnapshotCache {
    /// A snapshot of the current table. At the limit, returns the latest existing one, and the
    /// history supplies the rest.
    fn take(&self, replica: &Replica) -> Arc<TableSnapshot> {
        let mut in_use = self.in_use.lock();
        let mut alive = Vec::with_capacity(MAX_SNAPSHOTS);
        for snapshot in in_use.iter().filter_map(Weak::upgrade) {
            match replica.history(snapshot.revision, 0) {
                Some(_) => alive.push(snapshot),
                None => *snapshot.rows.write() = None,
            }
        }
        let is_latest =
            |last: &&Arc<TableSnapshot>| last.revision == replica.read(ReplicaState::revision);
        if let Some(last) = alive
            .last()
            .filter(|last| alive.len() == MAX_SNAPSHOTS || is_latest(last))
        {
            return Arc::clone(last);
        }
        let taken = Arc::new(replica.read(TableSnapshot::new));
        alive.push(Arc::clone(&taken));
        *in_use = alive.iter().map(Arc::downgrade).collect();
        taken
    }
}

#[cfg(test)]
impl SnapshotCache {
    /// The number of snapshots in use.
    fn alive(&self) -> usize {
        let in_use = self.in_use.lock();
        in_use.iter().filter_map(Weak::upgrade).count()
    }
}

impl TableSnapshot {
    fn new(state: &ReplicaState) -> Self {
        let table = &state.table;
        let rows = table
            .components()
            .flat_map(|(name, rows)| rows.iter().map(move |row| (name, row)));
        let rows: Vec<_> = rows.map(|(name, row)| table.full_row(name, row)).collect();
        Self {
            revision: state.revision(),
            length: rows.len(),
            rows: RwLock::new(Some(rows)),
        }
    }

    /// The matching rows among [`SNAPSHOT_ROWS`] from index `start`. `None` if the rows were dropped.
    fn rows(&self, start: usize, filter: &RowFilter) -> Option<Vec<pb::Change>> {
        let rows = self.rows.read();
        let rows = rows.as_ref()?.iter().skip(start).take(SNAPSHOT_ROWS);
        let added = |row| convert::change(pb::change::Kind::Added, row, filter);
        Some(rows.filter_map(added).collect())
    }
}

/// The pause between two quorum reads.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Measures the staleness of the local table for all watchers, with periodic quorum reads. Idle
/// while there are no watchers.
#[derive(Clone)]
pub(crate) struct FreshnessCheck {
    confirmation: ReadCoalescer<Result<u64, NoQuorum>>,
    freshness: watch::Sender<Freshness>,
    cluster_id: Arc<dyn Fn() -> u64 + Send + Sync>,
}

/// The result of the latest quorum reads.
#[derive(Debug, Clone, Copy, Default)]
struct Freshness {
    /// The last read succeeded.
    has_quorum: bool,
    /// A revision, and a time before which it includes every commit.
    confirmed: Option<(u64, Instant)>,
}

impl FreshnessCheck {
    /// Spawns the periodic check on `tasks`.
    pub(crate) fn new(
        confirmation: ReadCoalescer<Result<u64, NoQuorum>>,
        cluster_id: impl Fn() -> u64 + Send + Sync + 'static,
        tasks: &BackgroundTasks,
    ) -> Self {
        let freshness_check = Self {
            confirmation,
            freshness: watch::Sender::default(),
            cluster_id: Arc::new(cluster_id),
        };
        tasks.spawn(freshness_check.clone().run());
        freshness_check
    }

    /// Brings the table up to date with a quorum read. Returns false without a quorum.
    async fn confirm(&self) -> bool {
        let started = Instant::now();
        let revision = self.confirmation.confirm().await.ok();
        self.freshness.send_modify(|freshness| {
            freshness.has_quorum = revision.is_some();
            freshness.confirmed = freshness
                .confirmed
                .max(revision.map(|revision| (revision, started)));
        });
        revision.is_some()
    }

    /// The checks run while any receiver exists.
    fn subscribe(&self) -> watch::Receiver<Freshness> {
        self.freshness.subscribe()
    }

    /// The id of the cluster that the revisions belong to.
    pub(super) fn cluster_id(&self) -> u64 {
        (self.cluster_id)()
    }

    async fn run(self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            if !self.freshness.is_closed() {
                self.confirm().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use futures::FutureExt;
    use openraft::{CommittedLeaderId, LogId};
    use tonic::Code;

    use super::*;
    use crate::raft::{MAX_HISTORY_CHANGES, MAX_HISTORY_DELTAS};
    use crate::table::{CommandBatch, Name, RowChange, RowChanges, TableCommand};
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

    fn watch(
        replica: &Arc<Replica>,
        revision: u64,
    ) -> Result<BoxStream<'static, WatchItem>, Status> {
        let snapshots = SnapshotCache::default();
        super::watch(
            replica,
            &snapshots,
            &ResponseQueue::default(),
            &cut_off(),
            revision,
            Arc::default(),
        )
    }

    fn freshness_check(
        leader: impl Fn() -> Result<u64, NoQuorum> + Send + 'static,
    ) -> FreshnessCheck {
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

    async fn next(
        stream: &mut (impl Stream<Item = WatchItem> + Unpin),
    ) -> (u64, Vec<String>, bool) {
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
        let (snapshots, responses) = (SnapshotCache::default(), ResponseQueue::default());
        let mut stream = super::watch(
            &replica,
            &snapshots,
            &responses,
            &freshness_check,
            JOINED,
            Arc::default(),
        )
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
        let (snapshots, responses) = (SnapshotCache::default(), ResponseQueue::default());
        let domains = (0..=SNAPSHOT_ROWS).map(|number| format!("d{number}.example"));
        register_some(&replica, JOINED + 1, domains);
        let mut watchers = Vec::new();
        for index in JOINED + 2..JOINED + 12 {
            let mut watcher = super::watch(
                &replica,
                &snapshots,
                &responses,
                &cut_off(),
                0,
                Arc::default(),
            )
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
        let (snapshots, responses) = (SnapshotCache::default(), ResponseQueue::default());
        let domains = (0..=SNAPSHOT_ROWS).map(|number| format!("d{number}.example"));
        register_some(&replica, JOINED + 1, domains);
        let mut slow = super::watch(
            &replica,
            &snapshots,
            &responses,
            &cut_off(),
            0,
            Arc::default(),
        )
        .ok()
        .unwrap();
        next(&mut slow).await;
        for index in JOINED + 2..JOINED + 3 + MAX_HISTORY_DELTAS as u64 {
            register(&replica, index);
        }
        let _later = super::watch(
            &replica,
            &snapshots,
            &responses,
            &cut_off(),
            0,
            Arc::default(),
        )
        .ok()
        .unwrap();
        let ended = slow.next().await.unwrap().unwrap_err();
        assert_eq!(ended.code(), Code::ResourceExhausted);
    }
}
