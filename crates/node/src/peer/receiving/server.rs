use std::pin::Pin;
use std::time::Duration;

use futures::future::select;
use futures::{FutureExt, Stream, stream};
use switchyard_registry::{Caller, NodeId, PeerGate};
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};
use tracing::debug;

use super::incoming::Incoming;
use super::link_service::LinkService;
use super::receive_error::ReceiveError;
use super::relay::relay;
use crate::peer::hello::Refusal;
use crate::peer::proto::link_request::Frame;
use crate::peer::proto::{DetourRequest, DetourResponse, LinkRequest, LinkResponse};
use crate::peer::{PeersConfig, hello, proto};

/// How long a peer may take to say hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

impl LinkService {
    fn accept(
        &self,
        hello: &proto::Hello,
        requests: Streaming<LinkRequest>,
    ) -> Result<Incoming, Refusal> {
        let mut service = self.clone();
        let own = service.life.borrow_and_update().clone();
        let accepted = hello::check(hello, &self.config, own.as_ref())?;
        let (receiver, welcome) = self
            .receivers
            .open(hello, &accepted, &self.local)
            .map_err(|_: ReceiveError| Refusal::Superseded)?;
        let stream = (receiver, accepted.stream);
        let life = accepted.receiver;
        let removed = until_removed(self.config.gate.clone(), accepted.sender);
        let removed = Box::pin(removed);
        Ok(Incoming::new(
            service,
            accepted.sender,
            life,
            requests,
            stream,
            welcome,
            removed,
        ))
    }
}

#[tonic::async_trait]
impl proto::link_server::Link for LinkService {
    type OpenStream = Pin<Box<dyn Stream<Item = Result<LinkResponse, Status>> + Send>>;
    type DetourStream = Pin<Box<dyn Stream<Item = Result<DetourResponse, Status>> + Send>>;

    async fn open(
        &self,
        request: Request<Streaming<LinkRequest>>,
    ) -> Result<Response<Self::OpenStream>, Status> {
        let caller = Caller::of(request.extensions());
        let mut requests = request.into_inner();
        let first = first(&mut requests).await?;
        let Some(Frame::Hello(hello)) = first.and_then(|request| request.frame) else {
            return Err(Status::invalid_argument(
                "the first request must be a hello",
            ));
        };
        let sender = hello.sender.as_ref().map_or("", |sender| &sender.name);
        check_sender(&self.config, &caller, &hello)?;
        match self.accept(&hello, requests) {
            Ok(incoming) => {
                debug!(peer = sender, "Peer opened its link");
                Ok(Response::new(Box::pin(incoming.into_responses())))
            }
            Err(refusal) => {
                debug!(peer = sender, %refusal, "Refused a link");
                Err(refusal.into())
            }
        }
    }

    async fn detour(
        &self,
        request: Request<Streaming<DetourRequest>>,
    ) -> Result<Response<Self::DetourStream>, Status> {
        let caller = Caller::of(request.extensions());
        let mut requests = request.into_inner();
        let DetourRequest { from, to, .. } = first(&mut requests).await?.unwrap_or_default();
        if let Some(gate) = &self.config.gate {
            gate.check_member(&caller, NodeId(from))?;
        }
        if to == self.config.node.0 {
            return Ok(Response::new(Box::pin(stream::empty())));
        }
        let link = self.links.read().get(&NodeId(to)).cloned();
        let link = link.ok_or_else(|| Status::unavailable(format!("no link to node {to}")))?;
        let patience = self.config.timings.connect;
        let closed = self.closed.clone().cancelled_owned();
        let removed = until_removed(self.config.gate.clone(), NodeId(from));
        let end = select(Box::pin(closed), Box::pin(removed)).map(drop);
        let relayed = relay(link.address(), patience, requests, end);
        Ok(Response::new(Box::pin(relayed.await?)))
    }
}

/// What comes first on a stream, from whoever has opened it.
async fn first<T>(requests: &mut Streaming<T>) -> Result<Option<T>, Status> {
    timeout(HELLO_TIMEOUT, requests.message())
        .await
        .map_err(|_| Status::deadline_exceeded("no hello in time"))?
}

/// Ready when `sender` may send no longer.
async fn until_removed(gate: Option<PeerGate>, sender: NodeId) {
    match gate {
        Some(gate) => gate.until_removed(sender).await,
        None => std::future::pending().await,
    }
}

/// Sees that the sender is a member of the cluster, the one whose name and whose identity it gives
/// (contract G1): what it sends is written to components as it is.
pub(crate) fn check_sender(
    config: &PeersConfig,
    caller: &Caller,
    hello: &proto::Hello,
) -> Result<(), Status> {
    let Some(gate) = &config.gate else {
        return Ok(());
    };
    let sender = hello.sender.clone().unwrap_or_default();
    let name = gate.check_member(caller, NodeId(sender.id))?;
    if name != sender.name {
        return Err(Status::permission_denied(format!(
            "node {} is called {name}, not {}",
            sender.id, sender.name
        )));
    }
    Ok(())
}
