//! The `Cluster` API. Any node accepts an operator's change, and forwards it to the leader or the
//! target node until it is done.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};

use super::status::StatusCollector;
use crate::cluster::Core;
use crate::leader::MembershipManager;
use crate::pb::cluster::{ChangeProgress, cluster_server};
use crate::pb::peer::change_request::Change;
use crate::pb::{cluster as pb, peer};
use crate::registrations::Reconciler;

/// Serves `switchyard.cluster.v1.Cluster`.
#[derive(Clone)]
pub(crate) struct ClusterService {
    pub(crate) core: Core,
    pub(crate) observer: StatusCollector,
    pub(crate) membership: MembershipManager,
    pub(crate) names: Reconciler,
}

/// Progress messages buffered per change. The change waits while the buffer is full.
const PROGRESS_CAPACITY: usize = 4;

type ProgressStream = ReceiverStream<Result<ChangeProgress, Status>>;

impl ClusterService {
    fn start(&self, change: Change) -> Response<ProgressStream> {
        self.spawn_change(|this, sender| async move { this.change(change, &sender).await })
    }

    /// Spawns a change and streams its progress. If the stream is dropped, the change stops after
    /// its current step.
    fn spawn_change<F>(
        &self,
        change: impl FnOnce(Self, ProgressSender) -> F,
    ) -> Response<ProgressStream>
    where
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let (progress, receiver) = mpsc::channel(PROGRESS_CAPACITY);
        let change = change(self.clone(), progress.clone());
        self.core.tasks.spawn(async move {
            if let Err(status) = change.await {
                let _ = progress.send(Err(status)).await;
            }
        });
        Response::new(ReceiverStream::new(receiver))
    }
}

#[tonic::async_trait]
impl cluster_server::Cluster for ClusterService {
    type AddStream = ProgressStream;
    type RemoveStream = ProgressStream;
    type PromoteStream = ProgressStream;
    type DrainStream = ProgressStream;
    type UndrainStream = ProgressStream;

    async fn status(
        &self,
        _request: Request<pb::StatusRequest>,
    ) -> Result<Response<pb::StatusResponse>, Status> {
        Ok(Response::new(self.observer.describe().await))
    }

    async fn add(
        &self,
        request: Request<pb::AddRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let pb::AddRequest { node, address } = request.into_inner();
        let name = node;
        Ok(self.start(Change::Add(peer::AddNode { name, address })))
    }

    async fn remove(
        &self,
        request: Request<pb::RemoveRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let node = request.into_inner().node;
        Ok(self.start(Change::Remove(peer::RemoveNode { node })))
    }

    async fn promote(
        &self,
        request: Request<pb::PromoteRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let node = request.into_inner().node;
        Ok(self.start(Change::Promote(peer::PromoteNode { node })))
    }

    async fn drain(
        &self,
        request: Request<pb::DrainRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let node = request.into_inner().node;
        Ok(self.spawn_change(|this, sender| async move { this.drain_node(&node, &sender).await }))
    }

    async fn undrain(
        &self,
        request: Request<pb::UndrainRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let node = request.into_inner().node;
        Ok(
            self.spawn_change(
                |this, sender| async move { this.undrain_node(&node, &sender).await },
            ),
        )
    }
}

/// Sends progress to the client that requested a change.
pub(crate) type ProgressSender = mpsc::Sender<Result<ChangeProgress, Status>>;

/// Limit for a membership change. A drain has none: it waits for its components.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum wait for one step.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Appended to the message of a removal (contract G1).
const ROTATE_SECRET_HINT: &str =
    "; it still knows the cluster secret and could join under another name: rotate the secret";

impl ClusterService {
    /// Repeats the leader's step until the change is done, refused or timed out.
    pub(crate) async fn change(
        &self,
        change: Change,
        sender: &ProgressSender,
    ) -> Result<(), Status> {
        self.check_membership()?;
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        let mut reported = String::new();
        while !sender.is_closed() {
            let reason = match step(&self.membership, change.clone()).await {
                Ok(mut response) if response.done => {
                    if matches!(change, Change::Remove(_))
                        && self.core.config.dialer.uses_cluster_secret()
                    {
                        response.message += ROTATE_SECRET_HINT;
                    }
                    return send_progress(sender, response.message, true, 0).await;
                }
                Ok(response) => response.message,
                Err(status) if is_final(status.code()) => return Err(status),
                Err(status) => status.message().to_owned(),
            };
            if Instant::now() >= deadline {
                return Err(Status::unavailable(reason));
            }
            if reason != reported {
                send_progress(sender, reason.clone(), false, 0).await?;
                reported = reason;
            }
            sleep(RETRY_DELAY).await;
        }
        Err(cancelled())
    }

    /// Drains a node, given by name or id, and waits until its components have disconnected.
    pub(crate) async fn drain_node(
        &self,
        node: &str,
        sender: &ProgressSender,
    ) -> Result<(), Status> {
        self.check_membership()?;
        let mut reported = None;
        let mut before = None;
        while !sender.is_closed() {
            let peer::DrainResponse {
                remaining,
                was_drained,
            } = self.drain_step(node).await?;
            let is_first = before.is_none();
            let already = *before.get_or_insert(if was_drained { "already " } else { "" });
            // Poll at least twice, to see a component that was accepted just as the drain began.
            if remaining == 0 && (was_drained || !is_first) {
                let message =
                    format!("{node} is {already}drained: no component is connected to it");
                return send_progress(sender, message, true, 0).await;
            }
            if remaining > 0 && reported != Some(remaining) {
                let message = format!("{node}: components still connected: {remaining}");
                send_progress(sender, message, false, remaining).await?;
                reported = Some(remaining);
            }
            sleep(RETRY_DELAY).await;
        }
        Err(cancelled())
    }

    /// Puts a node, given by name or id, back into service.
    async fn undrain_node(&self, node: &str, sender: &ProgressSender) -> Result<(), Status> {
        self.check_membership()?;
        let response = self.undrain_step(self.locate(node)?).await;
        let response = response.map_err(|status| not_undrained(node, &status))?;
        let message = match response.was_drained {
            true => format!("{node} is in service again: its ports are open"),
            false => format!("{node} is already in service: it is not drained"),
        };
        send_progress(sender, message, true, 0).await
    }

    async fn undrain_step(&self, id: u64) -> Result<peer::UndrainResponse, Status> {
        if id == self.core.id().0 {
            return self.core.drain.undrain().await;
        }
        let header = Some(self.core.identity.header(id));
        let mut client = self.core.member_client(id)?;
        let call = timeout(
            STEP_TIMEOUT,
            client.undrain(peer::UndrainRequest { header }),
        )
        .await;
        let response = call.map_err(|_| Status::deadline_exceeded("request timed out"))?;
        Ok(response?.into_inner())
    }

    /// Refuses changes on a node that has not joined a cluster yet.
    fn check_membership(&self) -> Result<(), Status> {
        match self.core.members().first() {
            Some(_) => Ok(()),
            None => Err(Status::failed_precondition(format!(
                "{} belongs to no cluster yet: query a member of the cluster (--api)",
                self.core.config.node
            ))),
        }
    }

    async fn drain_step(&self, node: &str) -> Result<peer::DrainResponse, Status> {
        let id = self.locate(node)?;
        if id == self.core.id().0 {
            return Ok(self.core.drain.drain(self.names.count()));
        }
        let header = Some(self.core.identity.header(id));
        let mut client = self.core.member_client(id)?;
        let call = timeout(STEP_TIMEOUT, client.drain(peer::DrainRequest { header })).await;
        let response = call.unwrap_or_else(|_| Err(Status::deadline_exceeded("request timed out")));
        let response = response.map_err(|status| {
            Status::unavailable(format!(
                "{node} does not answer: {}; if it is stopped, there is nothing to drain",
                status.message()
            ))
        })?;
        Ok(response.into_inner())
    }

    /// The id of a member.
    fn locate(&self, node: &str) -> Result<u64, Status> {
        let roster = self.membership.roster();
        roster
            .find(node)
            .ok_or_else(|| Status::not_found(roster.unknown(node)))
    }
}

/// Has the leader execute one step of `change`.
async fn step(
    membership: &MembershipManager,
    change: Change,
) -> Result<peer::ChangeResponse, Status> {
    let core = &membership.core;
    if core.leader().is_none() {
        return Err(Status::unavailable(format!(
            "no leader is known: {}",
            core.why_no_quorum()
        )));
    }
    let local = membership.step(core.id(), change.clone());
    core.call_leader(STEP_TIMEOUT, local, |mut client, header| async move {
        let request = peer::ChangeRequest {
            header: Some(header),
            change: Some(change),
        };
        Ok(client.change(request).await?.into_inner())
    })
    .await
}

fn not_undrained(node: &str, status: &Status) -> Status {
    let reason = status.message();
    match status.code() {
        Code::Aborted => Status::failed_precondition(format!("{node} is still drained: {reason}")),
        _ => Status::unavailable(format!(
            "{node} does not answer: {reason}; if it is stopped, start it, which also undrains it"
        )),
    }
}

/// True if the change itself was refused. Other errors are retried.
fn is_final(code: Code) -> bool {
    matches!(
        code,
        Code::NotFound | Code::FailedPrecondition | Code::InvalidArgument | Code::PermissionDenied
    )
}

/// Fails if the client has gone.
async fn send_progress(
    sender: &ProgressSender,
    message: String,
    done: bool,
    remaining: u64,
) -> Result<(), Status> {
    let progress = ChangeProgress {
        message,
        done,
        remaining,
    };
    let reported = sender.send(Ok(progress)).await;
    reported.map_err(|_| cancelled())
}

fn cancelled() -> Status {
    Status::cancelled("the client cancelled the request")
}
