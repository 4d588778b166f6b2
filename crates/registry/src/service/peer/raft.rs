//! The `Raft` peer service: replication, votes and snapshots.

use bytes::{Bytes, BytesMut};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest};
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};

use super::gate::PeerGate;
use crate::NodeId;
use crate::caller::Caller;
use crate::cluster::Core;
use crate::pb::peer as pb;
use crate::pb::peer::raft_server;
use crate::raft::disk::{SnapshotContent, run_blocking};
use crate::raft::wire::{
    LogInconsistency, Permission, check_request, check_response, is_consecutive,
};
use crate::raft::{LogEntry, RaftSnapshot, Vote};

/// Validates the Raft calls of peers, and passes them to openraft.
#[derive(Clone)]
pub(crate) struct RaftService {
    pub(super) core: Core,
    pub(super) gate: PeerGate,
}

/// The role in which a voter sends a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SenderRole {
    /// Its vote is committed.
    Leader,
    Candidate,
}

/// The maximum size of a received snapshot, in bytes.
const MAX_SNAPSHOT: u64 = 1 << 30;

impl RaftService {
    /// Stops the node. openraft, here and on the leader, sees the call as undelivered.
    fn refuse(&self, contradiction: LogInconsistency) -> Status {
        let reason = contradiction.to_string();
        self.core.fail(reason.clone());
        Status::data_loss(reason)
    }

    /// Checks that the sender is a voter and that `vote` is its own, and returns its id. A node
    /// that has no cluster yet adopts the sender's.
    async fn check(
        &self,
        caller: &Caller,
        header: Option<pb::Header>,
        vote: Option<pb::Vote>,
        role: SenderRole,
    ) -> Result<NodeId, Status> {
        let from = self.core.identity.check_before_adopting(header)?;
        let vote = vote.ok_or_else(|| invalid("the request has no vote"))?;
        if vote.candidate != from.0 || vote.committed != (role == SenderRole::Leader) {
            return Err(invalid("the vote is not that of the sender"));
        }
        self.gate.check_voter(caller, from).await?;
        self.core.clearance.until(Permission::Respond).await;
        self.check_removed(from, vote)?;
        self.core.check_disk()?;
        self.core.identity.check_or_adopt(header).await
    }

    /// Refuses a removed voter, which may not know of its removal yet. An established leader is
    /// exempt: it leads until the membership without it is committed, and it must learn of a later
    /// vote, or it would keep leading without a majority.
    fn check_removed(&self, from: NodeId, vote: pb::Vote) -> Result<(), Status> {
        let is_removed = self.core.is_removed(from);
        let is_known =
            || vote.committed && self.core.raft.metrics().borrow().vote >= Vote::from(vote);
        match is_removed && !is_known() {
            true => Err(Status::permission_denied(format!(
                "node {from} was removed from the cluster"
            ))),
            false => Ok(()),
        }
    }

    /// Reads a whole snapshot. Rejects one that is corrupt or from another cluster, because
    /// openraft treats a failed install as a storage failure.
    async fn receive(
        &self,
        size: u64,
        mut chunks: Streaming<pb::SnapshotChunk>,
        check_sender: impl Fn() -> Result<(), Status>,
    ) -> Result<RaftSnapshot, Status> {
        if size > MAX_SNAPSHOT {
            return Err(Status::resource_exhausted("the snapshot is too large"));
        }
        let mut bytes = BytesMut::new();
        while let Some(chunk) = self.next(&mut chunks).await? {
            check_sender()?;
            if (bytes.len() + chunk.data.len()) as u64 > size {
                return Err(invalid("the snapshot is longer than announced"));
            }
            bytes.extend_from_slice(&chunk.data);
        }
        let bytes = bytes.freeze();
        let decoded = run_blocking(&*self.core.environment, {
            let bytes = bytes.clone();
            move || SnapshotContent::decode(&bytes)
        });
        let content = decoded
            .await
            .map_err(|error| Status::internal(error.to_string()))?
            .map_err(invalid)?;
        self.core.identity.check_cluster(content.cluster)?;
        Ok(RaftSnapshot {
            meta: content.meta(),
            snapshot: Box::<Bytes>::new(bytes),
        })
    }

    async fn next(
        &self,
        chunks: &mut Streaming<pb::SnapshotChunk>,
    ) -> Result<Option<pb::SnapshotChunk>, Status> {
        let timed_out =
            |_| Status::deadline_exceeded("timed out waiting for the rest of the snapshot");
        timeout(self.core.config.timings.snapshot, chunks.message())
            .await
            .map_err(timed_out)?
    }
}

#[tonic::async_trait]
impl raft_server::Raft for RaftService {
    async fn append_entries(
        &self,
        request: Request<pb::AppendEntriesRequest>,
    ) -> Result<Response<pb::AppendEntriesResponse>, Status> {
        use pb::append_entries_response::{Conflict, Outcome, PartialSuccess, Success};
        let caller = Caller::of(request.extensions());
        let request = request.into_inner();
        self.check(&caller, request.header, request.vote, SenderRole::Leader)
            .await?;
        let entries = request.entries.into_iter().map(LogEntry::try_from);
        let rpc = AppendEntriesRequest {
            vote: vote(request.vote)?,
            prev_log_id: request.previous.map(Into::into),
            entries: entries.collect::<Result<_, _>>().map_err(invalid)?,
            leader_commit: request.committed.map(Into::into),
        };
        if !is_consecutive(&rpc) {
            return Err(Status::aborted("the entries leave a hole in the log"));
        }
        let applied = self.core.replica.read(|state| state.applied);
        check_request(&rpc, applied).map_err(|found| self.refuse(found))?;
        let previous = rpc.prev_log_id;
        let response = self.core.raft.append_entries(rpc).await.map_err(stopped)?;
        check_response(&response, previous, request.acknowledged).map_err(|found| {
            match self.core.store.is_excused(request.acknowledged) {
                true => Status::unavailable("it waits for a snapshot"),
                false => self.refuse(found),
            }
        })?;
        let outcome = match response {
            AppendEntriesResponse::Success => Outcome::Success(Success {}),
            AppendEntriesResponse::PartialSuccess(matching) => Outcome::Partial(PartialSuccess {
                matching: matching.map(Into::into),
            }),
            AppendEntriesResponse::Conflict => Outcome::Conflict(Conflict {}),
            AppendEntriesResponse::HigherVote(vote) => Outcome::HigherVote(vote.into()),
        };
        Ok(Response::new(pb::AppendEntriesResponse {
            outcome: Some(outcome),
        }))
    }

    async fn vote(
        &self,
        request: Request<pb::VoteRequest>,
    ) -> Result<Response<pb::VoteResponse>, Status> {
        let caller = Caller::of(request.extensions());
        let request = request.into_inner();
        self.check(&caller, request.header, request.vote, SenderRole::Candidate)
            .await?;
        let rpc = VoteRequest {
            vote: vote(request.vote)?,
            last_log_id: request.last_log_id.map(Into::into),
        };
        if self.core.store.lacks_lost_entries(rpc.last_log_id) {
            return Err(Status::unavailable("the candidate lacks committed entries"));
        }
        let response = self.core.raft.vote(rpc).await.map_err(stopped)?;
        Ok(Response::new(pb::VoteResponse {
            vote: Some(response.vote.into()),
            granted: response.vote_granted,
            last_log_id: response.last_log_id.map(Into::into),
        }))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotChunk>>,
    ) -> Result<Response<pb::InstallSnapshotResponse>, Status> {
        let caller = Caller::of(request.extensions());
        let mut chunks = request.into_inner();
        let first = self.next(&mut chunks).await?;
        let head = first
            .and_then(|chunk| chunk.head)
            .ok_or_else(|| invalid("the first chunk has no head"))?;
        let check = || self.check(&caller, head.header, head.vote, SenderRole::Leader);
        let from = check().await?;
        let sent = vote(head.vote)?;
        let check_sender = || self.check_removed(from, sent.into());
        let snapshot = self.receive(head.size, chunks, check_sender).await?;
        // The voters may have changed during the transfer.
        check().await?;
        let response = self.core.raft.install_full_snapshot(sent, snapshot).await;
        Ok(Response::new(pb::InstallSnapshotResponse {
            vote: Some(response.map_err(stopped)?.vote.into()),
        }))
    }
}

fn vote(vote: Option<pb::Vote>) -> Result<Vote, Status> {
    vote.map(Into::into)
        .ok_or_else(|| invalid("the request has no vote"))
}

fn invalid(error: impl ToString) -> Status {
    Status::invalid_argument(error.to_string())
}

/// These calls fail only after openraft has stopped.
fn stopped(error: impl ToString) -> Status {
    Status::unavailable(error.to_string())
}
