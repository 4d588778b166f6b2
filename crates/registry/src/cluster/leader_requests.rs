//! The one way to ask the leader, and to go on asking until one has answered.
//!
//! How a node puts something into the log, wherever the leader is.
//!
//! How a node learns what it must have applied before it answers for the whole cluster.

use std::time::Duration;

use openraft::error::{CheckIsLeaderError, RaftError};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::core::{AppendError, Core, Leader, not_the_leader};
use crate::pb::peer as pb;
use crate::pb::peer::membership_client::MembershipClient;
use crate::table::Batch;

/// Why a batch was not put into the log, as far as that is known.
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

/// One attempt has failed; another may not.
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

/// Longest wait for one attempt: a leader that has been cut off never answers.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(50);

impl Core {
    /// Asks the leader: by `local` where that is this node; elsewhere by `remote`, which is given a client and
    /// the header that the leader expects, and has `limit` for it.
    ///
    /// # Errors
    ///
    /// Those of `local` and `remote`; `UNAVAILABLE` while no leader is known, `DEADLINE_EXCEEDED` when it does not
    /// answer.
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
        let (id, address) = match self.leader() {
            None => return Err(Status::unavailable("no leader is known").into()),
            Some(Leader::Me) => return local.await,
            Some(Leader::Other { id, address }) => (id, address),
        };
        let client = self.client_of(id, &address)?;
        match timeout(limit, remote(client, self.identity.header(id))).await {
            Ok(response) => Ok(response?),
            Err(_) => Err(Status::deadline_exceeded("the leader does not answer").into()),
        }
    }

    /// Repeats `attempt`, which is told how long it may take, until it succeeds or has failed for good.
    ///
    /// # Errors
    ///
    /// `NoQuorum` at the deadline, and as soon as nobody can expect an answer.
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
            // Outlives a quorum that was lost: a hint says that others have a leader.
            let hinted = self.hint.lock().as_ref().map(|hint| hint.id);
            let outcome = tokio::select! {
                biased;
                outcome = attempt(remaining.min(ATTEMPT_TIMEOUT)) => outcome,
                () = self.quorum.until_lost(), if hinted.is_none() => return Err(SubmitError::NoQuorum),
            };
            match outcome {
                Ok(response) => return Ok(response),
                Err(RequestFailure::Permanent(error)) => return Err(error),
                Err(RequestFailure::Retryable(reason)) => {
                    // Else it would be believed for as long as there is no quorum. A hint that has come since then
                    // stays.
                    self.hint.lock().take_if(|hint| Some(hint.id) == hinted);
                    tracing::debug!(reason, "The leader has not answered yet");
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}

impl Core {
    /// Puts `batch` into the log, wherever the leader is, and waits until this node has applied
    /// it. Returns its log index.
    ///
    /// Repeats until `deadline`: the batch must have no effect when it is applied again.
    pub(crate) async fn submit(
        &self,
        batch: &Batch,
        deadline: Instant,
    ) -> Result<u64, SubmitError> {
        let index = self.retry_until(deadline, |limit| self.propose(batch, limit));
        self.wait_applied(index.await?, deadline).await
    }

    async fn propose(&self, batch: &Batch, limit: Duration) -> Result<u64, RequestFailure> {
        let local = self.propose_local(batch, limit);
        self.call_leader(limit, local, |mut client, header| async move {
            let request = pb::ProposeRequest {
                header: Some(header),
                batch: Some(batch.into()),
            };
            Ok(client.propose(request).await?.into_inner().index)
        })
        .await
    }

    async fn propose_local(&self, batch: &Batch, limit: Duration) -> Result<u64, RequestFailure> {
        match timeout(limit, self.write(batch.clone())).await {
            Err(_) => Err(RequestFailure::Retryable("commit timed out".to_owned())),
            Ok(Ok(index)) => Ok(index),
            Ok(Err(AppendError::Raft(RaftError::Fatal(fatal)))) => Err(RequestFailure::Permanent(
                SubmitError::Stopped(fatal.to_string()),
            )),
            Ok(Err(error)) => Err(tonic::Status::from(error).into()),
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
    /// The log index that a linearizable read must have seen; proves that this node leads.
    pub(crate) async fn read_index_local(&self, limit: Duration) -> Result<u64, Status> {
        match timeout(limit, self.raft.ensure_linearizable()).await {
            Err(_) => Err(Status::unavailable("no cluster quorum")),
            Ok(Ok(log_id)) => Ok(log_id.map_or(0, |log_id| log_id.index)),
            Ok(Err(RaftError::APIError(CheckIsLeaderError::ForwardToLeader(_)))) => {
                Err(not_the_leader())
            }
            Ok(Err(error)) => Err(Status::unavailable(error.to_string())),
        }
    }

    /// Reads as [`Self::read_index_local`], from the leader wherever it is, and waits until this
    /// node has applied the log that far.
    pub(crate) async fn read_index(&self, deadline: Instant) -> Result<u64, SubmitError> {
        let index = self.retry_until(deadline, |limit| async move {
            let index = self.try_read_index(limit).await;
            index.map_err(|status| match status.code() {
                // This node was removed, and the leader has said so.
                Code::PermissionDenied => status.into(),
                _ => RequestFailure::Retryable(status.message().to_owned()),
            })
        });
        self.wait_applied(index.await?, deadline).await
    }

    async fn try_read_index(&self, limit: Duration) -> Result<u64, Status> {
        let local = self.read_index_local(limit);
        self.call_leader(limit, local, |mut client, header| async move {
            let header = Some(header);
            let response = client.read_index(pb::ReadIndexRequest { header }).await?;
            Ok(response.into_inner().index)
        })
        .await
    }
}
