//! The HTTP server: `/healthz`, `/readyz` and `/metrics`, for probes and Prometheus (contract A4).

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{ConnectInfo, State};
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use serde::Serialize;
use switchyard_listener::system::{TcpListener, TcpStream};
use switchyard_listener::{ConnectionLimiter, accept_on};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::process::with_repeatable_date;
use crate::task::spawn;
use crate::telemetry::metrics::{MetricsRegistry, TextFormat};

/// Maximum lifetime of a connection, from accept to the last byte of its single response. Bounds
/// how long a client that is idle or does not read can occupy a slot.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// The data behind the built-in endpoints.
#[derive(Clone)]
pub(crate) struct HttpState {
    /// Called for each `/readyz` request.
    pub(crate) readiness: Arc<dyn Fn() -> Readiness + Send + Sync>,
    /// Encoded for each `/metrics` request.
    pub(crate) metrics: Arc<MetricsRegistry>,
}

/// A bound HTTP port.
#[derive(Debug)]
pub(crate) struct HttpServer {
    listener: TcpListener,
    connection_timeout: Duration,
    /// Routes in addition to the probes and metrics.
    extra_routes: Router,
}

impl HttpServer {
    /// Wraps a bound listener. No connection is accepted until [`Self::serve`].
    pub(crate) fn new(listener: TcpListener) -> Self {
        Self {
            listener,
            connection_timeout: CONNECTION_TIMEOUT,
            extra_routes: Router::new(),
        }
    }

    /// Adds `extra_routes`. Their requests carry the client's address as [`ConnectInfo`].
    pub(crate) fn with_routes(self, extra_routes: Router) -> Self {
        let extra_routes = self.extra_routes.merge(extra_routes);
        Self {
            extra_routes,
            ..self
        }
    }

    /// Returns the bound address.
    pub(crate) fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves until `shutdown`, then returns without waiting for clients. Above `max_connections`,
    /// each new connection evicts an old one: see [`ConnectionLimiter`].
    ///
    /// # Errors
    ///
    /// Fails if the listener cannot be registered with the current runtime.
    pub(crate) async fn serve(
        mut self,
        state: HttpState,
        max_connections: usize,
        shutdown: CancellationToken,
    ) -> std::io::Result<()> {
        // The listener may have been bound on another runtime, which can stop earlier.
        self.listener = self.listener.move_to_this_runtime()?;
        let pages = Router::new()
            .route("/healthz", get(healthz))
            .route("/readyz", get(readyz))
            .route("/metrics", get(metrics))
            .with_state(state)
            .merge(self.extra_routes.clone());
        let serving = self.accept(
            with_repeatable_date(pages),
            ConnectionLimiter::new("HTTP", max_connections),
        );
        shutdown.run_until_cancelled(serving).await;
        Ok(())
    }

    async fn accept(self, pages: Router, limiter: Arc<ConnectionLimiter>) {
        loop {
            let (stream, address) = accept_on(&self.listener, || ()).await;
            let permit = limiter.admit(address.ip()).await;
            let serving = serve_one(stream, address, pages.clone(), self.connection_timeout);
            spawn(async move {
                tokio::select! {
                    // A pending response is sent before an eviction.
                    biased;
                    () = serving => {}
                    () = permit.evicted() => {}
                }
            });
        }
    }
}

/// Serves one request and closes the connection.
async fn serve_one(
    stream: TcpStream,
    client: SocketAddr,
    pages: Router,
    connection_timeout: Duration,
) {
    let pages = TowerToHyperService::new(pages);
    let pages = service_fn(move |mut request| {
        request.extensions_mut().insert(ConnectInfo(client));
        pages.call(request)
    });
    let mut http = http1::Builder::new();
    let serving = http
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), pages);
    match timeout(connection_timeout, serving).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "HTTP connection failed"),
        Err(_) => tracing::debug!("HTTP connection not over in time"),
    }
}

/// The liveness probe, which succeeds whenever the process responds.
async fn healthz() -> &'static str {
    "ok\n"
}

async fn readyz(State(state): State<HttpState>) -> Readiness {
    (state.readiness)()
}

async fn metrics(State(state): State<HttpState>, headers: HeaderMap) -> Response {
    let accept = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok());
    let format = TextFormat::accepted(accept.unwrap_or_default());
    match state.metrics.encode(format) {
        Ok(page) => ([(CONTENT_TYPE, format.content_type())], page).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

impl fmt::Debug for HttpState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpState").finish_non_exhaustive()
    }
}

/// The response of `/readyz`: whether this node or a domain is ready, and if not, why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Readiness {
    ready: bool,
    conditions: Vec<ReadinessCheck>,
}

/// One requirement for readiness, such as having joined the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct ReadinessCheck {
    name: &'static str,
    met: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

impl Readiness {
    /// Ready if all of `conditions` are met.
    pub(crate) fn new(conditions: Vec<ReadinessCheck>) -> Self {
        Self {
            ready: conditions.iter().all(|condition| condition.met),
            conditions,
        }
    }

    pub(crate) const fn is_ready(&self) -> bool {
        self.ready
    }

    /// Joins the reasons of all unmet conditions into one line.
    pub(crate) fn unmet_reasons(&self) -> String {
        let reasons = self
            .conditions
            .iter()
            .filter_map(|condition| condition.reason.as_deref());
        reasons.collect::<Vec<_>>().join("; ")
    }
}

impl IntoResponse for Readiness {
    fn into_response(self) -> Response {
        let status = match self.ready {
            true => StatusCode::OK,
            false => StatusCode::SERVICE_UNAVAILABLE,
        };
        match serde_json::to_string(&self) {
            Ok(body) => {
                let headers = [(CONTENT_TYPE, "application/json")];
                (status, headers, body + "\n").into_response()
            }
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
        }
    }
}

impl ReadinessCheck {
    pub(crate) const fn met(name: &'static str) -> Self {
        Self {
            name,
            met: true,
            reason: None,
        }
    }

    pub(crate) fn unmet(name: &'static str, reason: impl Into<String>) -> Self {
        Self {
            name,
            met: false,
            reason: Some(reason.into()),
        }
    }

    /// Builds a condition from `met`. `reason` is used only if it is false.
    pub(crate) fn check(name: &'static str, met: bool, reason: &str) -> Self {
        match met {
            true => Self::met(name),
            false => Self::unmet(name, reason),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    async fn server() -> HttpServer {
        HttpServer::new(TcpListener::bind(([127, 0, 0, 1], 0).into()).await.unwrap())
    }

    #[tokio::test]
    async fn contract_g4_idle_connections_do_not_block_requests() {
        let server = server().await;
        let address = server.local_addr().unwrap();
        let state = HttpState {
            readiness: Arc::new(|| Readiness::new(Vec::new())),
            metrics: Arc::new(MetricsRegistry::new()),
        };
        tokio::spawn(server.serve(state, 4, CancellationToken::new()));
        let mut silent = Vec::new();
        for _ in 0..100 {
            let mut connection = TcpStream::connect(address).await.unwrap();
            // An incomplete request.
            connection
                .write_all(b"GET /healthz HTTP/1.1\r\n")
                .await
                .unwrap();
            silent.push(connection);
        }
        let request = async {
            let mut client = TcpStream::connect(address).await.unwrap();
            client
                .write_all(b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n")
                .await
                .unwrap();
            let mut response = String::new();
            client.read_to_string(&mut response).await.unwrap();
            response
        };
        // Well below the connection timeout, so only eviction can have made room.
        let response = timeout(CONNECTION_TIMEOUT / 2, request).await.unwrap();
        assert!(
            response.starts_with("HTTP/1.1 200 ") && response.ends_with("ok\n"),
            "{response}"
        );
    }

    #[tokio::test]
    async fn contract_a4_a_silent_connection_ends() {
        let mut server = server().await;
        server.connection_timeout = Duration::from_millis(100);
        let address = server.local_addr().unwrap();
        let state = HttpState {
            readiness: Arc::new(|| Readiness::new(Vec::new())),
            metrics: Arc::new(MetricsRegistry::new()),
        };
        tokio::spawn(server.serve(state, 4, CancellationToken::new()));
        let mut silent = TcpStream::connect(address).await.unwrap();
        assert_eq!(silent.read(&mut [0]).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn metrics_come_in_the_format_that_is_accepted() {
        let state = HttpState {
            readiness: Arc::new(|| Readiness::new(Vec::new())),
            metrics: Arc::new(MetricsRegistry::new()),
        };
        for (accept, expected) in [
            ("*/*", TextFormat::Prometheus),
            ("application/openmetrics-text", TextFormat::OpenMetrics),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT, accept.parse().unwrap())]);
            let page = metrics(State(state.clone()), headers).await;
            assert_eq!(page.headers()[CONTENT_TYPE], expected.content_type());
        }
    }
}
