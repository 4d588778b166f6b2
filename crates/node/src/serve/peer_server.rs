//! The gRPC server on `cluster.listen`, and its limits for callers that are not members.

use std::time::Duration;

use anyhow::Context;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use futures::TryStreamExt;
use switchyard_listener::system::TcpListener;
use switchyard_registry::keepalive::{Heartbeats, PEER_SILENCE};
use switchyard_registry::{Caller, PeerGate};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::service::Routes;
use tonic::transport::Server;

use crate::peer;
use crate::process::with_repeatable_date;
use crate::tls::{
    GrpcPortLimits, LivePortTls, StayUnauthenticated, authenticate_on_success, incoming,
};

/// Serves peers (Raft, leases, links) until `stop`, over TLS if configured.
///
/// # Errors
///
/// When the server ends for another reason.
pub(super) async fn serve(
    listener: TcpListener,
    tls: Option<LivePortTls>,
    limits: GrpcPortLimits,
    services: Routes,
    gate: PeerGate,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let incoming = incoming(listener, tls, limits, PEER_SILENCE, "peers").map_ok(Heartbeats::new);
    let routes = authenticate_on_success(guard(services, gate));
    peer::configure_server(Server::builder())
        .add_routes(with_repeatable_date(routes.into_axum_router()).into())
        .serve_with_incoming_shutdown(incoming, stop.cancelled_owned())
        .await
        .context("the server for peers failed")
}

/// The largest request of a non-member, which only needs to send a hello or a join request.
const MAX_NON_MEMBER_BYTES: usize = 16 * 1024;
/// How long a non-member may take to send its request body.
const NON_MEMBER_TIMEOUT: Duration = Duration::from_secs(2);
/// The services with streams or with messages of any size. Only members may call them, because a
/// five-byte gRPC header makes the server allocate the announced length.
const UNBOUNDED_SERVICES: [&str; 3] = [
    "/switchyard.peer.v1.Calls/",
    "/switchyard.peer.v1.Link/",
    "/switchyard.peer.v1.Raft/",
];

/// Limits the size and duration of requests from callers that `gate` does not know. The services
/// still authorise each call themselves.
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
        return match gate.knows_after_discovery(&caller).await {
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
    response.extensions_mut().insert(StayUnauthenticated);
    response
}
