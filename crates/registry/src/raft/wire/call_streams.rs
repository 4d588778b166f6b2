//! Makes frequent calls on streams that stay open, which saves the headers and most writes of each.
//!
//! A stream carries one call at a time, so a call is cancelled and times out as a unary one does.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Response, Status, Streaming};

use crate::pb::peer as pb;
use crate::pb::peer::calls_client::CallsClient;
use crate::pb::peer::membership_client::MembershipClient;
use crate::pb::peer::raft_client::RaftClient;

/// Replication and a check of the leadership can call a peer at the same time.
const MAX_IDLE: usize = 2;

/// A request that has a stream in the `Calls` service. It must be idempotent.
pub(crate) trait Call: Clone + Send + 'static {
    type Response: Send + std::fmt::Debug;

    fn unary(
        self,
        channel: Channel,
    ) -> impl Future<Output = Result<Response<Self::Response>, Status>> + Send;

    fn open(
        client: CallsClient<Channel>,
        requests: ReceiverStream<Self>,
    ) -> impl Future<Output = Result<Response<Streaming<Self::Response>>, Status>> + Send;
}

/// The idle streams for one kind of call, by peer.
///
/// A peer has an entry once a unary call to it has succeeded. It is `None` for a node of 0.4.0.
#[derive(Debug)]
pub(crate) struct CallStreams<C: Call>(Mutex<BTreeMap<u64, Option<Vec<CallStream<C>>>>>);

#[derive(Debug)]
struct CallStream<C: Call>(mpsc::Sender<C>, Streaming<C::Response>);

impl<C: Call> Default for CallStreams<C> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<C: Call> CallStreams<C> {
    /// Sends `request` to `peer`. If its stream fails, the result is that of a unary call.
    pub(crate) async fn call(
        &self,
        peer: u64,
        channel: Channel,
        request: C,
    ) -> Result<Response<C::Response>, Status> {
        let idle = self
            .0
            .lock()
            .get_mut(&peer)
            .and_then(|it| Some(it.as_mut()?.pop()));
        if let Some(idle) = idle {
            match CallStream::call(idle, &channel, request.clone()).await {
                Ok((stream, response)) => {
                    if let Some(Some(idle)) = self.0.lock().get_mut(&peer) {
                        idle.extend((idle.len() < MAX_IDLE).then_some(stream));
                    }
                    return Ok(Response::new(response));
                }
                Err(status) if status.code() == Code::Unimplemented => {
                    _ = self.0.lock().insert(peer, None)
                }
                Err(_) => _ = self.0.lock().remove(&peer),
            }
        }
        let response = request.unary(channel).await;
        match response {
            Ok(_) => _ = self.0.lock().entry(peer).or_insert(Some(Vec::new())),
            Err(_) => _ = self.0.lock().remove(&peer),
        }
        response
    }
}

impl<C: Call> CallStream<C> {
    async fn call(
        idle: Option<Self>,
        channel: &Channel,
        request: C,
    ) -> Result<(Self, C::Response), Status> {
        let ended = || Status::unavailable("the stream has ended");
        let mut stream = match idle {
            Some(stream) => {
                stream.0.try_send(request).map_err(|_| ended())?;
                stream
            }
            None => {
                let (requests, queue) = mpsc::channel(1);
                requests.try_send(request).map_err(|_| ended())?;
                let client = CallsClient::new(channel.clone());
                Self(requests, C::open(client, queue.into()).await?.into_inner())
            }
        };
        let response = stream.1.message().await?.ok_or_else(ended)?;
        Ok((stream, response))
    }
}

macro_rules! call {
    ($request:ident => $response:ident, $client:ident::$unary:ident, $open:ident) => {
        impl Call for pb::$request {
            type Response = pb::$response;

            async fn unary(self, channel: Channel) -> Result<Response<Self::Response>, Status> {
                $client::new(channel).$unary(self).await
            }

            async fn open(
                mut client: CallsClient<Channel>,
                requests: ReceiverStream<Self>,
            ) -> Result<Response<Streaming<Self::Response>>, Status> {
                client.$open(requests).await
            }
        }
    };
}

call!(AppendEntriesRequest => AppendEntriesResponse, RaftClient::append_entries, stream_append_entries);
call!(ProposeRequest => ProposeResponse, MembershipClient::propose, stream_propose);
call!(ReadIndexRequest => ReadIndexResponse, MembershipClient::read_index, stream_read_index);
