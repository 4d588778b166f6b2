//! The `Watch` stream: a snapshot of the table, then its changes, with heartbeats that report how
//! stale this node is.

mod freshness;
mod snapshots;
#[cfg(test)]
mod tests;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, Sleep, sleep, timeout};
use tonic::Status;

use self::freshness::Freshness;
pub(crate) use self::freshness::FreshnessCheck;
pub(super) use self::snapshots::SnapshotCache;
use self::snapshots::{WatchItem, messages, too_slow};
use super::convert;
use super::filter::RowFilter;
use super::response_queue::ResponseQueue;
use crate::pb::registry as pb;
use crate::raft::{OutOfRange, Replica, ReplicaState};
use crate::table::Delta;

/// A delta with more changes waits for its turn among the large responses.
const SMALL_DELTA: usize = 16;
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
    next_heartbeat: Option<Pin<Box<Sleep>>>,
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
        let start = || Box::pin(sleep(HEARTBEAT_INTERVAL));
        let mut due = self.next_heartbeat.take().unwrap_or_else(start);
        loop {
            let delta = tokio::select! {
                biased;
                () = &mut due => return self.heartbeat(),
                delta = self.next_delta() => delta?,
            };
            self.advance(delta.revision)?;
            let (filter, is_small) = (Arc::clone(&self.filter), delta.changes.len() <= SMALL_DELTA);
            let convert = move || convert::watch_response(&delta, &filter);
            let response = match is_small {
                true => convert(),
                false => responses.build(convert).await?,
            };
            if let Some(response) = response {
                self.next_heartbeat = Some(due);
                return Ok(response);
            }
        }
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
