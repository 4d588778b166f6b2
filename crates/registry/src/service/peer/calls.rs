//! The `Calls` peer service, which passes each request of a stream to the handler of its unary call.

use std::sync::Arc;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tonic::{Request, Response, Status, Streaming};

use super::membership::MembershipService;
use super::raft::RaftService;
use crate::caller::Caller;
use crate::pb::peer as pb;
use crate::pb::peer::calls_server::Calls;
use crate::pb::peer::membership_server::Membership;
use crate::pb::peer::raft_server::Raft;

type Responses<T> = BoxStream<'static, Result<T, Status>>;

#[derive(Clone)]
pub(super) struct CallsService {
    pub(super) raft: RaftService,
    pub(super) membership: MembershipService,
}

/// The stream begins only if its first call succeeds, because that authenticates the connection.
async fn serve<S, Q, A, F>(
    service: &S,
    requests: Request<Streaming<Q>>,
    handle: impl Fn(Arc<S>, Request<Q>) -> F + Send + 'static,
) -> Result<Response<Responses<A>>, Status>
where
    S: Clone + Send + Sync + 'static,
    Q: Send + 'static,
    A: Send + 'static,
    F: Future<Output = Result<Response<A>, Status>> + Send + 'static,
{
    let (service, caller) = (Arc::new(service.clone()), Caller::of(requests.extensions()));
    let responses = requests.into_inner().and_then(move |message| {
        let mut request = Request::new(message);
        request.extensions_mut().insert(caller.clone());
        handle(Arc::clone(&service), request)
    });
    let mut responses = responses.map_ok(Response::into_inner).boxed();
    let first = responses.try_next().await?;
    Ok(Response::new(
        stream::iter(first.map(Ok)).chain(responses).boxed(),
    ))
}

#[tonic::async_trait]
impl Calls for CallsService {
    type StreamAppendEntriesStream = Responses<pb::AppendEntriesResponse>;
    type StreamProposeStream = Responses<pb::ProposeResponse>;
    type StreamReadIndexStream = Responses<pb::ReadIndexResponse>;

    async fn stream_append_entries(
        &self,
        requests: Request<Streaming<pb::AppendEntriesRequest>>,
    ) -> Result<Response<Self::StreamAppendEntriesStream>, Status> {
        serve(&self.raft, requests, |it, request| async move {
            it.append_entries(request).await
        })
        .await
    }

    async fn stream_propose(
        &self,
        requests: Request<Streaming<pb::ProposeRequest>>,
    ) -> Result<Response<Self::StreamProposeStream>, Status> {
        serve(&self.membership, requests, |it, request| async move {
            it.propose(request).await
        })
        .await
    }

    async fn stream_read_index(
        &self,
        requests: Request<Streaming<pb::ReadIndexRequest>>,
    ) -> Result<Response<Self::StreamReadIndexStream>, Status> {
        serve(&self.membership, requests, |it, request| async move {
            it.read_index(request).await
        })
        .await
    }
}
