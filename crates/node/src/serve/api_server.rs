//! The gRPC server on `api.listen`, with its health and reflection services.

use std::convert::Infallible;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures::StreamExt;
use switchyard_listener::system::TcpListener;
use switchyard_registry::cluster_api::domains_server::SERVICE_NAME as DOMAINS;
use switchyard_registry::keepalive::NO_PING_TIMEOUT;
use switchyard_registry::{API_DESCRIPTOR_SET, API_SERVICES, MAX_REQUEST_BYTES};
use tokio_util::sync::CancellationToken;
use tonic::service::RoutesBuilder;
use tonic::transport::Server;
use tonic_health::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::server::{HealthReporter, health_reporter};

use super::readiness::ServiceState;
use crate::admin::status::proto as status;
use crate::admin::traffic::proto::DESCRIPTOR_SET;
use crate::admin::traffic::proto::traffic_server::SERVICE_NAME as TRAFFIC;
use crate::api_access::{ApiGate, MAX_CALLS_PER_CONNECTION, guard};
use crate::events::proto as events;
use crate::process::with_repeatable_date;
use crate::tls::{
    GrpcPortLimits, LivePortTls, StreamSlots, authenticate_on_entry, authenticate_on_success,
    incoming,
};

/// An idle client gets an HTTP/2 ping after this long. A `Watch` may be idle indefinitely.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
/// A client that is silent for this long is disconnected.
const MAX_SILENCE: Duration = Duration::from_secs(50);

/// The HTTP/2 stream limit per connection. It exceeds the call limit, so that an excess call fails
/// with an error. At the HTTP/2 limit a client would wait silently.
const MAX_STREAMS: u32 = 2 * MAX_CALLS_PER_CONNECTION as u32;
/// The flow-control window in bytes. Requests are short, so HTTP/2's initial size is enough.
const WINDOW: u32 = 65_535;

/// Serves `services`, health and reflection (contract A1) until `stop`, over TLS if configured.
/// `gate` authorises each call.
///
/// # Errors
///
/// When the server ends for another reason.
pub(super) async fn serve(
    listener: TcpListener,
    tls: Option<LivePortTls>,
    (limits, slots): (GrpcPortLimits, Arc<StreamSlots>),
    gate: Arc<ApiGate>,
    mut services: RoutesBuilder,
    state: ServiceState,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    // Moves the socket to this runtime. The one that bound it may end earlier.
    let listener = listener.move_to_this_runtime()?;
    let (health, health_service) = HealthFollower::new(state).await;
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(API_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(events::DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(status::DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    // A watch or a reflection stream may stay open indefinitely, so shutdown does not wait for it.
    let reflection_error = "cannot describe the API";
    let reflection_v1 = reflection().build_v1().context(reflection_error)?;
    // grpcurl and other clients still use the older version.
    let reflection_v1alpha = reflection().build_v1alpha().context(reflection_error)?;
    services
        .add_service(health_service.max_decoding_message_size(MAX_REQUEST_BYTES))
        .add_service(reflection_v1.max_decoding_message_size(MAX_REQUEST_BYTES))
        .add_service(reflection_v1alpha.max_decoding_message_size(MAX_REQUEST_BYTES));
    let incoming = incoming(listener, tls, limits, MAX_SILENCE, "API");
    let routes =
        authenticate_on_success(guard(authenticate_on_entry(services.routes()), gate, slots));
    let serving = Server::builder()
        .max_concurrent_streams(MAX_STREAMS)
        .initial_stream_window_size(WINDOW)
        .initial_connection_window_size(WINDOW)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(NO_PING_TIMEOUT))
        .add_routes(with_repeatable_date(routes.into_axum_router()).into())
        .serve_with_incoming_shutdown(incoming, stop.cancelled_owned());
    tokio::select! {
        served = serving => served.context("the API server failed"),
        never = health.run() => match never {},
    }
}

/// The service name for the whole node in gRPC's health protocol.
const WHOLE_NODE: &str = "";

/// Keeps the health service in step with `/readyz`.
struct HealthFollower {
    reporter: HealthReporter,
    state: ServiceState,
}

impl HealthFollower {
    /// Creates a health service that reports `NOT_SERVING` until [`Self::run`] updates it.
    async fn new(state: ServiceState) -> (Self, HealthServer<impl Health>) {
        let (reporter, service) = health_reporter();
        let follower = Self { reporter, state };
        follower.set_status(false).await;
        (follower, service)
    }

    /// Publishes each change of readiness. Never returns.
    async fn run(self) -> Infallible {
        let mut changes = pin!(self.state.changes());
        let mut last = false;
        loop {
            let ready = self.state.readiness().is_ready();
            // Watchers are notified only of changes.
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
        for service in API_SERVICES.into_iter().chain([
            TRAFFIC,
            DOMAINS,
            status::status_server::SERVICE_NAME,
            events::events_server::SERVICE_NAME,
            WHOLE_NODE,
        ]) {
            self.reporter.set_service_status(service, status).await;
        }
    }
}
