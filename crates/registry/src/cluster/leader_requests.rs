//! Requests to the leader, local or remote, with retries: log writes and read indexes.

use std::time::Duration;

use futures::future::BoxFuture;
use openraft::error::{CheckIsLeaderError, RaftError};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::core::{Core, Leader, not_the_leader, write_status};
use crate::NodeId;
use crate::pb::peer as pb;
use crate::pb::peer::membership_client::MembershipClient;
use crate::raft::wire::{Permission, is_quorum};
use crate::raft::{LogId, Vote};
use crate::table::CommandBatch;
use crate::timers::QUORUM_ROUND_TIMEOUT;

/// Why a request to the leader failed. A submitted batch may still be committed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SubmitError {
    #[error("no cluster quorum")]
    NoQuorum,
    #[error("{0}")]
    Refused(String),
    #[error("the cluster does not know this node")]
    NotMember,
    #[error("raft has stopped: {0}")]
    Stopped(String),
}

/// Why one attempt failed, classified by whether a retry can help.
enum RequestFailure {
    Retryable(String),
    Permanent(SubmitError),
}

impl From<Status> for RequestFailure {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::PermissionDenied | Code::InvalidArgument => {
                Self::Permanent(SubmitError::Refused(status.message().to_owned()))
            }
            Code::NotFound => Self::Permanent(SubmitError::NotMember),
            _ => Self::Retryable(status.message().to_owned()),
        }
    }
}

const RETRY_DELAY: Duration = Duration::from_millis(50);

impl Core {
    /// Runs `local` if this node leads. Otherwise calls `remote` with a client for the leader and
    /// the request header, and waits at most `limit`.
    ///
    /// # Errors
    ///
    /// Those of `local` and `remote`; `UNAVAILABLE` while no leader is known; `DEADLINE_EXCEEDED`
    /// if the leader does not respond.
    pub(crate) async fn call_leader<T, E, F>(
        &self,
        limit: Duration,
        local: impl Future<Output = Result<T, E>>,
        remote: impl FnOnce(MembershipClient<Channel>, pb::Header) -> F,
    ) -> Result<T, E>
    where
        E: From<Status>,
        F: Future<Output = Result<T, Status>>,
    {
        let remote = |channel, header| remote(MembershipClient::new(channel), header);
        self.ask_leader(limit, local, remote).await
    }

    /// Like [`Self::call_leader`], with the connection in place of a client.
    async fn ask_leader<T, E: From<Status>, F: Future<Output = Result<T, Status>>>(
        &self,
        limit: Duration,
        local: impl Future<Output = Result<T, E>>,
        remote: impl FnOnce(Channel, pb::Header) -> F,
    ) -> Result<T, E> {
        let (id, address) = match self.leader() {
            None => return Err(Status::unavailable("no leader is known").into()),
            Some(Leader::Me) => return local.await,
            Some(Leader::Other { id, address }) => (id, address),
        };
        let channel = self.channel_named(id, self.name_of(id), &address)?;
        match timeout(limit, remote(channel, self.identity.header(id))).await {
            Ok(response) => Ok(response?),
            Err(_) => Err(Status::deadline_exceeded("the leader does not answer").into()),
        }
    }

    /// Repeats `attempt`, passing it a time limit, until it succeeds or fails permanently.
    ///
    /// # Errors
    ///
    /// `NoQuorum` at the deadline, or as soon as the quorum is lost and no leader is hinted.
    async fn retry_until<T, F>(
        &self,
        deadline: Instant,
        attempt: impl Fn(Duration) -> F,
    ) -> Result<T, SubmitError>
    where
        F: Future<Output = Result<T, RequestFailure>>,
    {
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if self.should_fail_fast() || remaining.is_zero() {
                return Err(SubmitError::NoQuorum);
            }
            // An attempt with a hint survives a lost quorum, because peers report a leader.
            let hinted = self.hint.lock().as_ref().map(|hint| hint.id);
            let leader = self.raft.server_metrics().borrow().current_leader;
            let outcome = tokio::select! {
                biased;
                outcome = attempt(remaining.min(QUORUM_ROUND_TIMEOUT)) => outcome,
                () = self.quorum.until_lost(), if hinted.is_none() => return Err(SubmitError::NoQuorum),
                // A frozen leader would use up the time that its successor needs.
                () = self.until_replaced(leader) => continue,
            };
            match outcome {
                Ok(response) => return Ok(response),
                Err(RequestFailure::Permanent(error)) => return Err(error),
                Err(RequestFailure::Retryable(reason)) => {
                    // Drop the failed hint, or it would be used for as long as there is no quorum.
                    // A newer hint stays.
                    self.hint.lock().take_if(|hint| Some(hint.id) == hinted);
                    tracing::debug!(reason, "The leader has not answered yet");
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Ready when this node knows of a leader other than `leader`.
    pub(crate) async fn until_replaced(&self, leader: Option<u64>) {
        let mut metrics = self.raft.server_metrics();
        let replaced = metrics.wait_for(|metrics| {
            metrics.current_leader.is_some() && metrics.current_leader != leader
        });
        if replaced.await.is_err() {
            std::future::pending().await
        }
    }
}

impl Core {
    /// Appends `batch` to the log through the leader, and waits until this node has applied it.
    /// Returns its log index.
    ///
    /// Retries until `deadline`, so the batch must be idempotent.
    pub(crate) fn submit<'a>(
        &'a self,
        batch: &'a CommandBatch,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<u64, SubmitError>> {
        Box::pin(async move {
            let index = self.retry_until(deadline, |limit| self.propose(batch, limit));
            self.wait_applied(index.await?, deadline).await
        })
    }

    async fn propose(&self, batch: &CommandBatch, limit: Duration) -> Result<u64, RequestFailure> {
        let local = self.propose_local(batch, limit);
        self.ask_leader(limit, local, |channel, header| async move {
            let request = pb::ProposeRequest {
                header: Some(header),
                batch: Some(batch.into()),
            };
            let response = self.proposals.call(header.to, channel, request).await?;
            Ok(response.into_inner().index)
        })
        .await
    }

    async fn propose_local(
        &self,
        batch: &CommandBatch,
        limit: Duration,
    ) -> Result<u64, RequestFailure> {
        match timeout(limit, self.write(batch.clone())).await {
            Err(_) => Err(RequestFailure::Retryable("commit timed out".to_owned())),
            Ok(Ok(index)) => Ok(index),
            Ok(Err(RaftError::Fatal(fatal))) => Err(RequestFailure::Permanent(
                SubmitError::Stopped(fatal.to_string()),
            )),
            Ok(Err(error)) => Err(write_status(error).into()),
        }
    }

    /// Waits until this node has applied the log up to `index`.
    pub(crate) async fn wait_applied(
        &self,
        index: u64,
        deadline: Instant,
    ) -> Result<u64, SubmitError> {
        let mut applied = self.replica.applied();
        match timeout_at(deadline, applied.wait_for(|applied| *applied >= index)).await {
            Ok(Ok(_)) => Ok(index),
            Ok(Err(_)) => Err(SubmitError::Stopped(
                "the component table is closed".to_owned(),
            )),
            Err(_) => Err(SubmitError::NoQuorum),
        }
    }
}

impl Core {
    /// Confirms with a quorum that this node leads. Returns the log index that a linearizable read
    /// must reflect.
    pub(crate) async fn read_index_local(&self, limit: Duration) -> Result<u64, Status> {
        self.confirm_with(self.early_commit.offered(), limit).await
    }

    /// Confirms with a quorum that this node leads, and returns its commit index.
    pub(crate) async fn confirm_leadership(&self, limit: Duration) -> Result<u64, Status> {
        self.confirm_with(None, limit).await
    }

    async fn confirm_with(&self, offered: Option<LogId>, limit: Duration) -> Result<u64, Status> {
        let confirmed = tokio::select! {
            biased;
            Some(index) = async {
                self.store.stall.until(self.config.timings.election_min).await;
                self.stalled_read_index()
            } => return Ok(index),
            confirmed = timeout(limit, self.raft.ensure_linearizable()) => confirmed,
        };
        match confirmed {
            Err(_) => Err(Status::unavailable("no cluster quorum")),
            Ok(Ok(log_id)) => Ok(self.index_to_read(log_id.max(offered))),
            Ok(Err(RaftError::APIError(CheckIsLeaderError::ForwardToLeader(_)))) => {
                Err(not_the_leader())
            }
            Ok(Err(error)) => Err(Status::unavailable(error.to_string())),
        }
    }

    /// Like [`Self::read_index_local`] without a heartbeat, for a read of `follower`, which has held
    /// `vote` since the read began. If the two nodes are a quorum and this one still leads with that
    /// vote, nobody else was elected before the read. `None` otherwise.
    pub(crate) async fn read_index_with(&self, follower: NodeId, vote: Vote) -> Option<u64> {
        let (own, offered) = (self.id().0, self.early_commit.offered());
        let committed = self.raft.with_raft_state(move |state| {
            let membership = state.membership_state.effective().membership();
            let leads = state.server_state.is_leader() && *state.vote_ref() == vote;
            let is_quorum = is_quorum(membership, [own, follower.0]);
            // Until a leader has committed an entry of its own, it does not know what is committed.
            let is_own = |entry: &LogId| entry.leader_id.term == vote.leader_id.term;
            state
                .committed
                .filter(|it| leads && is_quorum && is_own(it))
        });
        tokio::select! {
            biased;
            () = self.store.stall.until(self.config.timings.election_min) => None,
            committed = committed => Some(self.index_to_read(Some(committed.ok()??).max(offered))),
        }
    }

    /// A restarted leader can continue its term, with a commit index that lags behind its log.
    fn index_to_read(&self, committed: Option<LogId>) -> u64 {
        let log_id = committed.max(self.store.opened_at);
        log_id.map_or(0, |log_id| log_id.index)
    }

    /// Gets the leader's [`Self::read_index_local`], and waits until this node has applied the log
    /// up to it.
    pub(crate) async fn read_index(&self, deadline: Instant) -> Result<u64, SubmitError> {
        let index = self.retry_until(deadline, |limit| async move {
            let index = self.try_read_index(limit).await;
            index.map_err(|status| match status.code() {
                // The leader reports that this node was removed.
                Code::PermissionDenied => status.into(),
                _ => RequestFailure::Retryable(status.message().to_owned()),
            })
        });
        self.wait_applied(index.await?, deadline).await
    }

    async fn try_read_index(&self, limit: Duration) -> Result<u64, Status> {
        let local = self.read_index_local(limit);
        self.ask_leader(limit, local, |channel, header| async move {
            let may_vote = self.clearance.has(Permission::Respond);
            let request = pb::ReadIndexRequest {
                header: Some(header),
                vote: self.store.vote().filter(|_| may_vote).map(Into::into),
            };
            let response = self.reads.call(header.to, channel, request).await?;
            Ok(response.into_inner().index)
        })
        .await
    }
}
