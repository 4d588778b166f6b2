use std::convert::Infallible;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures::StreamExt;
use switchyard_registry::{API_DESCRIPTOR_SET, API_SERVICES, LONGEST_QUESTION};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tonic::service::RoutesBuilder;
use tonic::transport::Server;
use tonic_health::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::server::{HealthReporter, health_reporter};

use super::readiness::ServiceState;
use crate::admin::traffic::proto::DESCRIPTOR_SET;
use crate::admin::traffic::proto::traffic_server::SERVICE_NAME as TRAFFIC;
use crate::api_access::{CALLS_OF_CONNECTION, Gate, guard};
use crate::tls::{LiveServer, MostConnections, incoming, let_in, welcome};

/// A client that says nothing for so long is asked whether it lives...
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
/// ...and disconnected if it does not answer within this: a `Watch` may be silent for ever.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// Streams that HTTP/2 lets a connection have: more than calls, so that one too many is refused in
/// words. A client that is told of a limit waits in silence.
const MAX_STREAMS: u32 = 2 * CALLS_OF_CONNECTION as u32;
/// What a client may send ahead, in bytes: questions are short. The least that HTTP/2 begins with.
const WINDOW: u32 = 65_535;

/// Serves `services`, health and reflection to operators and programs (contract A1) until `stop`, in TLS if
/// there is any, to those whom `gate` lets pass.
///
/// # Errors
///
/// When the server ends for another reason.
pub(super) async fn serve(
    listener: TcpListener,
    tls: Option<LiveServer>,
    limits: MostConnections,
    gate: Arc<Gate>,
    mut services: RoutesBuilder,
    state: ServiceState,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    // Bound by another runtime, which may end earlier.
    let listener = TcpListener::from_std(listener.into_std()?)?;
    let (health, health_service) = HealthFollower::new(state).await;
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(API_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    // A watch or a reflection stream may stay open for ever: the server does not wait for it.
    let reflection_error = "cannot describe the API";
    let reflection_v1 = reflection().build_v1().context(reflection_error)?;
    // grpcurl and others still ask for the older version.
    let reflection_v1alpha = reflection().build_v1alpha().context(reflection_error)?;
    services
        .add_service(health_service.max_decoding_message_size(LONGEST_QUESTION))
        .add_service(reflection_v1.max_decoding_message_size(LONGEST_QUESTION))
        .add_service(reflection_v1alpha.max_decoding_message_size(LONGEST_QUESTION));
    let incoming = incoming(listener, tls, limits, "API");
    let serving = Server::builder()
        .max_concurrent_streams(MAX_STREAMS)
        .initial_stream_window_size(WINDOW)
        .initial_connection_window_size(WINDOW)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .add_routes(welcome(guard(let_in(services.routes()), gate)))
        .serve_with_incoming_shutdown(incoming, stop.cancelled_owned());
    tokio::select! {
        served = serving => served.context("the API server failed"),
        never = health.run() => match never {},
    }
}

/// What gRPC's health protocol tells of the node as a whole.
const WHOLE_NODE: &str = "";

/// Keeps the health service in step with `/readyz`.
struct HealthFollower {
    reporter: HealthReporter,
    state: ServiceState,
}

impl HealthFollower {
    /// A health service that says that nothing is served until [`Self::run`] knows better.
    async fn new(state: ServiceState) -> (Self, HealthServer<impl Health>) {
        let (reporter, service) = health_reporter();
        let follower = Self { reporter, state };
        follower.set_status(false).await;
        (follower, service)
    }

    /// Never ends: the last that it says is that the node stops.
    async fn run(self) -> Infallible {
        let mut changes = pin!(self.state.changes());
        let mut last = false;
        loop {
            let ready = self.state.readiness().is_ready();
            // Who watches is told of changes only.
            if ready != last {
                self.set_status(ready).await;
                last = ready;
            }
            if changes.next().await.is_none() {
                return pending().await;
            }
        }
    }

    async fn set_status(&self, ready: bool) {
        let status = match ready {
            true => ServingStatus::Serving,
            false => ServingStatus::NotServing,
        };
        for service in API_SERVICES.into_iter().chain([TRAFFIC, WHOLE_NODE]) {
            self.reporter.set_service_status(service, status).await;
        }
    }
}
