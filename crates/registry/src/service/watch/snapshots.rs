//! The copies of the table with which watches begin.

use std::sync::{Arc, Weak};

use futures::{Stream, TryStreamExt, stream};
use parking_lot::{Mutex, RwLock};
use tonic::Status;

use crate::pb::registry as pb;
use crate::raft::{Replica, ReplicaState};
use crate::service::convert;
use crate::service::filter::RowFilter;
use crate::service::response_queue::ResponseQueue;
use crate::table::FullRow;

pub(super) type WatchItem = Result<pb::WatchResponse, Status>;

/// Rows per snapshot message. Each stalled watcher keeps one message buffered.
pub(super) const SNAPSHOT_ROWS: usize = 200;
/// The maximum number of table copies, however many watchers read them.
pub(super) const MAX_SNAPSHOTS: usize = 4;

/// The table copies that watchers are reading (contract G3).
#[derive(Debug, Default)]
pub(crate) struct SnapshotCache {
    /// Oldest first.
    in_use: Mutex<Vec<Weak<TableSnapshot>>>,
}

/// The table at one revision.
#[derive(Debug)]
pub(super) struct TableSnapshot {
    pub(super) revision: u64,
    /// The total number of rows.
    length: usize,
    /// Dropped once the history no longer reaches back to `revision`, because a reader could not
    /// continue from there.
    rows: RwLock<Option<Vec<FullRow>>>,
}

impl SnapshotCache {
    /// A snapshot of the current table. At the limit, returns the latest existing one, and the
    /// history supplies the rest.
    pub(super) fn take(&self, replica: &Replica) -> Arc<TableSnapshot> {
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
    pub(super) fn alive(&self) -> usize {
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

/// The messages of a snapshot, at least one. Each is built on demand.
pub(super) fn messages(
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

/// The error for a watcher that has fallen behind the retained history.
pub(super) fn too_slow() -> Status {
    Status::resource_exhausted(
        "the watcher reads too slowly; watch again from the last revision seen",
    )
}
