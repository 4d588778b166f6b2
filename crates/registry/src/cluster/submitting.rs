//! How a node puts something into the log, wherever the leader is.

use std::time::Duration;

use openraft::error::RaftError;
use tokio::time::{Instant, timeout, timeout_at};

use super::ask_leader::{Attempt, SubmitError};
use super::core::{AppendError, Core};
use crate::pb::peer as pb;
use crate::table::Batch;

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
        let index = self.insist(deadline, |limit| self.propose(batch, limit));
        self.wait_applied(index.await?, deadline).await
    }

    async fn propose(&self, batch: &Batch, limit: Duration) -> Result<u64, Attempt> {
        let here = self.propose_here(batch, limit);
        self.ask_leader(limit, here, |mut client, header| async move {
            let request = pb::ProposeRequest {
                header: Some(header),
                batch: Some(batch.into()),
            };
            Ok(client.propose(request).await?.into_inner().index)
        })
        .await
    }

    async fn propose_here(&self, batch: &Batch, limit: Duration) -> Result<u64, Attempt> {
        match timeout(limit, self.write(batch.clone())).await {
            Err(_) => Err(Attempt::Again("commit timed out".to_owned())),
            Ok(Ok(index)) => Ok(index),
            Ok(Err(AppendError::Raft(RaftError::Fatal(fatal)))) => {
                Err(Attempt::Never(SubmitError::Stopped(fatal.to_string())))
            }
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
