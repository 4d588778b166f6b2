//! How much a stranger may say to the port of peers before the registry has looked at who he is.

use std::time::Duration;

use anyhow::Context;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use switchyard_registry::{Caller, PeerGate};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::service::Routes;
use tonic::transport::Server;

use crate::peer::{self, Timings};
use crate::tls::{LiveServer, MostConnections, Stranger, incoming, welcome};

/// Serves peers (Raft, leases, links) until `stop`, in TLS if there is any.
///
/// # Errors
///
/// When the server ends for another reason.
pub(super) async fn serve(
    listener: TcpListener,
    tls: Option<LiveServer>,
    limits: MostConnections,
    services: Routes,
    gate: PeerGate,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let incoming = incoming(listener, tls, limits, "peers");
    peer::tune(Server::builder(), &Timings::default())
        .add_routes(welcome(guard(services, gate)))
        .serve_with_incoming_shutdown(incoming, stop.cancelled_owned())
        .await
        .context("the server for peers failed")
}

/// Octets of the longest request of a stranger: to say hello, or to ask to be taken in.
const MAX_NON_MEMBER_BYTES: usize = 16 * 1024;
/// How long he may take to say it. Whoever means it says it at once.
const NON_MEMBER_TIMEOUT: Duration = Duration::from_secs(2);
/// The services whose messages may be of any size: memory is set aside for one as soon as it is
/// announced, five octets in all.
const UNBOUNDED_SERVICES: [&str; 2] = ["/switchyard.peer.v1.Raft/", "/switchyard.peer.v1.Link/"];

/// `services`, which decide for themselves whom they hear, in front of which `gate` keeps strangers short.
fn guard(services: Routes, gate: PeerGate) -> Routes {
    let router = services.into_axum_router();
    router
        .layer(from_fn_with_state(gate, limit_non_members))
        .into()
}

async fn limit_non_members(State(gate): State<PeerGate>, request: Request, next: Next) -> Response {
    let caller = Caller::of(request.extensions());
    if gate.knows(&caller) {
        return next.run(request).await;
    }
    let path = request.uri().path();
    if UNBOUNDED_SERVICES
        .iter()
        .any(|service| path.starts_with(service))
    {
        return match gate.comes_to_know(&caller).await {
            true => next.run(request).await,
            false => Status::unavailable("the certificate belongs to no member known to this node")
                .into_http(),
        };
    }
    let (head, body) = request.into_parts();
    let mut response = match timeout(NON_MEMBER_TIMEOUT, to_bytes(body, MAX_NON_MEMBER_BYTES)).await
    {
        Ok(Ok(body)) => next.run(Request::from_parts(head, Body::from(body))).await,
        _ => Status::resource_exhausted("non-member request too large or too slow").into_http(),
    };
    response.extensions_mut().insert(Stranger);
    response
}
