use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::changing::{Changing, Watcher};
use super::status::Observer;
use crate::pb::cluster as pb;
use crate::pb::cluster::cluster_server;
use crate::pb::peer;
use crate::pb::peer::change_request::Change;

/// Serves `switchyard.cluster.v1.Cluster`.
#[derive(Clone)]
pub(crate) struct ClusterService {
    observer: Observer,
    changing: Changing,
}

/// Answers under way to one change: few, and each is taken before the next is made.
const PROGRESS: usize = 4;

type Progress = ReceiverStream<Result<pb::ChangeProgress, Status>>;

impl ClusterService {
    pub(crate) fn new(observer: Observer, changing: Changing) -> Self {
        Self { observer, changing }
    }

    fn change(&self, change: Change) -> Response<Progress> {
        self.follow(|changing, watcher| async move { changing.change(change, &watcher).await })
    }

    /// Makes a change, and says meanwhile how it goes. It ends with the stream; the step that is
    /// under way then is finished.
    fn follow<F>(&self, change: impl FnOnce(Changing, Watcher) -> F) -> Response<Progress>
    where
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let (progress, answers) = mpsc::channel(PROGRESS);
        let change = change(self.changing.clone(), progress.clone());
        self.changing.core.tasks.spawn(async move {
            if let Err(status) = change.await {
                let _ = progress.send(Err(status)).await;
            }
        });
        Response::new(ReceiverStream::new(answers))
    }
}

#[tonic::async_trait]
impl cluster_server::Cluster for ClusterService {
    type AddStream = Progress;
    type RemoveStream = Progress;
    type PromoteStream = Progress;
    type DrainStream = Progress;
    type UndrainStream = Progress;

    async fn status(
        &self,
        _request: Request<pb::StatusRequest>,
    ) -> Result<Response<pb::StatusResponse>, Status> {
        Ok(Response::new(self.observer.describe().await))
    }

    async fn add(&self, request: Request<pb::AddRequest>) -> Result<Response<Progress>, Status> {
        let pb::AddRequest { node, address } = request.into_inner();
        let name = node;
        Ok(self.change(Change::Add(peer::AddNode { name, address })))
    }

    async fn remove(
        &self,
        request: Request<pb::RemoveRequest>,
    ) -> Result<Response<Progress>, Status> {
        let node = request.into_inner().node;
        Ok(self.change(Change::Remove(peer::RemoveNode { node })))
    }

    async fn promote(
        &self,
        request: Request<pb::PromoteRequest>,
    ) -> Result<Response<Progress>, Status> {
        let node = request.into_inner().node;
        Ok(self.change(Change::Promote(peer::PromoteNode { node })))
    }

    async fn drain(
        &self,
        request: Request<pb::DrainRequest>,
    ) -> Result<Response<Progress>, Status> {
        let node = request.into_inner().node;
        Ok(self.follow(|changing, watcher| async move { changing.drain(&node, &watcher).await }))
    }

    async fn undrain(
        &self,
        request: Request<pb::UndrainRequest>,
    ) -> Result<Response<Progress>, Status> {
        let node = request.into_inner().node;
        Ok(self.follow(|changing, watcher| async move { changing.undrain(&node, &watcher).await }))
    }
}
