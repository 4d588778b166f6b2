use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::convert;
use super::long_answers::LongAnswers;
use super::pulse::Freshness;
use crate::pb::registry as pb;
use crate::raft::{OutOfRange, Replica, State};
use crate::table::Delta;

/// Time from one heartbeat to the next.
const HEARTBEAT: Duration = Duration::from_secs(2);

/// Where one watch stands: it gets what it has missed from the history, then deltas as they come, and heartbeats.
pub(super) struct Watcher {
    replica: Arc<Replica>,
    /// Everything up to this revision has been sent.
    sent: u64,
    /// `deltas` has what comes after this revision.
    subscribed: u64,
    deltas: broadcast::Receiver<Arc<Delta>>,
    freshness: watch::Receiver<Freshness>,
    /// Everything that was committed before this time has been sent.
    current_at: Option<Instant>,
    /// It is set when the watcher reads on: a slow reader must get more than heartbeats.
    next_heartbeat: Option<Instant>,
}

impl Watcher {
    /// One that has seen everything up to the revision `sent`.
    pub(super) fn new(
        replica: &Arc<Replica>,
        sent: u64,
        freshness: watch::Receiver<Freshness>,
    ) -> Result<Self, OutOfRange> {
        let (subscribed, deltas) = replica.subscribe_after(sent)?;
        Ok(Self {
            replica: Arc::clone(replica),
            sent,
            subscribed,
            deltas,
            freshness,
            current_at: None,
            next_heartbeat: None,
        })
    }

    /// The next message. None follows an error.
    pub(super) async fn next(
        &mut self,
        long_answers: &LongAnswers,
    ) -> Result<pb::WatchResponse, Status> {
        let due = *self
            .next_heartbeat
            .get_or_insert_with(|| Instant::now() + HEARTBEAT);
        while Instant::now() < due {
            let Ok(delta) = timeout_at(due, self.next_delta()).await else {
                break;
            };
            let delta = delta?;
            self.advance(delta.revision)?;
            // All components of a node that has died are one message.
            let response = move || convert::watch_response(&delta);
            if let Some(response) = long_answers.make(response).await? {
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
        // The revision is read first: a delta is in the channel by the time that the table shows it.
        let revision = self.replica.read(State::revision);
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

/// What ends a watch that is further behind than anything is kept.
pub(super) fn too_slow() -> Status {
    Status::resource_exhausted(
        "the watcher reads too slowly; watch again from the last revision seen",
    )
}
