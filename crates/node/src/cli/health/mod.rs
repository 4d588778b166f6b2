//! `switchyard health`, and the uplink check that it shares with `cluster status`.

mod container;

use std::io;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use axum::body::Body;
use futures::StreamExt;
use hyper::Request;
use hyper::client::conn::http1;
use hyper::header::{CONNECTION, HOST};
use hyper_util::rt::TokioIo;
use switchyard_listener::Domain;
use switchyard_listener::system::{TcpStream, dial};
use switchyard_listener::tls::{TrustAnchors, provider, server_name};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;

use super::api_client::{ApiAddress, ApiClient, block_on};
use super::api_target;
use super::args::{CliCommand, HealthArgs};
use super::connect::{self, ConnectArgs};
use super::exit::CommandError;
use super::output::print;
use crate::admin::status::proto::CheckRequest;
use crate::admin::status::proto::status_client::StatusClient;
use crate::admin::traffic::proto::{Remote, RemotesRequest};
use crate::admin::verdict::{DomainState, Fault, uplinks_in};
use crate::config;
use crate::config::{HostPort, NodeConfig};
use crate::process::connect_address;

/// Checks whether a node or a connector is ready, or whether a domain is reachable.
pub(crate) fn run(args: &HealthArgs) -> Result<(), CommandError> {
    let domain = args.domain.as_ref();
    let running = args.container.then(container::main_command).flatten();
    match (running, &args.config) {
        (Some(CliCommand::Connect(connector)), _) => check_connector(&connector, domain),
        (Some(CliCommand::Serve(node)), _) => check_node(&node.config, domain),
        (_, Some(file)) => check_node(file, domain),
        (_, None) => Ok(block_on(check_any(&args.http, domain))?),
    }
}

fn check_connector(args: &ConnectArgs, domain: Option<&Domain>) -> Result<(), CommandError> {
    if domain.is_some() {
        let error = anyhow!("--domain needs a node, and this container runs a connector");
        return Err(CommandError::Option(error));
    }
    if let Some(http) = args.http.filter(|it| it.port() != 0) {
        return Ok(block_on(check_http(&connect_address(http).into(), None))?);
    }
    connect::check_nodes(args)?;
    Ok(print("ready\n")?)
}

fn check_node(file: &Path, domain: Option<&Domain>) -> Result<(), CommandError> {
    let config = config::load(file)?.config;
    Ok(match &config.http {
        Some(http) => block_on(check_http(&connect_address(http.listen).into(), domain)),
        None => block_on(check_api(&config, domain)),
    }?)
}

/// Checks a node that has no `[http]` section through its gRPC API.
async fn check_api(config: &NodeConfig, domain: Option<&Domain>) -> anyhow::Result<()> {
    let api = &config.api;
    if api.access.has_credentials() && api.access.tokens.is_empty() {
        bail!(
            "the configuration has no [http] section, and the API needs a client certificate: \
             add [http], which listens on loopback by default"
        );
    }
    let client = ApiClient::connect(api_target::local(api)?).await?;
    if let Some(domain) = domain {
        return check_domain_via_api(&client, domain).await;
    }
    match client.is_serving().await? {
        true => print("ready\n"),
        false => bail!("not ready (add [http] to the configuration to see the reason)"),
    }
}

async fn check_domain_via_api(client: &ApiClient, domain: &Domain) -> anyhow::Result<()> {
    let (mut checks, domain) = (StatusClient::new(client.channel()), domain.to_string());
    let status = client.call(checks.check(CheckRequest { domain })).await?;
    match status.level() {
        DomainState::Ok | DomainState::Warning => print("ready\n"),
        DomainState::Unknown | DomainState::Down => {
            bail!("not ready: {}", status.problems.join("; "))
        }
    }
}

/// Succeeds at the first node that is ready.
async fn check_any(addresses: &[ApiAddress], domain: Option<&Domain>) -> anyhow::Result<()> {
    if let [address] = addresses {
        return check_http(address, domain).await;
    }
    let mut reasons = String::new();
    for address in addresses {
        match check_http(address, domain).await {
            Ok(()) => return Ok(()),
            Err(error) => reasons.push_str(&format!("\n  {address}: {}", error.root_cause())),
        }
    }
    match domain {
        Some(domain) => bail!("no node in --http can reach {domain}:{reasons}"),
        None => bail!("no node in --http is ready:{reasons}"),
    }
}

async fn check_http(address: &ApiAddress, domain: Option<&Domain>) -> anyhow::Result<()> {
    let path = domain.map_or_else(
        || "/readyz".to_owned(),
        |it| format!("/readyz/{}", encode(it)),
    );
    let response = get(address.clone(), &path)
        .await
        .with_context(|| {
            format!(
                "cannot get {address}{path} (check that the node runs and has [http], or pass --config FILE)"
            )
        })?;
    let body = response.body.trim();
    match (response.status, domain) {
        (200, _) => print("ready\n")?,
        (503, _) => bail!("not ready: {}", reasons(body).as_deref().unwrap_or(body)),
        (status, _) => bail!("{address}{path} answers with status {status}"),
    }
    Ok(())
}

/// Percent-encodes a path segment.
fn encode(domain: &Domain) -> String {
    let encode = |byte: u8| match byte {
        b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    domain.as_str().bytes().map(encode).collect()
}

/// The reasons of the unmet conditions in a readiness report.
fn reasons(body: &str) -> Option<String> {
    let report: serde_json::Value = serde_json::from_str(body).ok()?;
    let conditions = report.get("conditions")?.as_array()?.iter();
    let reasons: Vec<_> = conditions
        .filter_map(|it| it.get("reason")?.as_str())
        .collect();
    Some(reasons.join("; "))
}

const UPLINKS_TIMEOUT: Duration = Duration::from_secs(4);

/// The uplink warnings for `cluster status`. Empty if the node does not list its streams.
pub(super) async fn uplink_warnings(client: &ApiClient) -> Vec<String> {
    let mut traffic = client.traffic();
    match timeout(UPLINKS_TIMEOUT, traffic.remotes(RemotesRequest::default())).await {
        Ok(Ok(remotes)) => uplink_faults(&remotes.get_ref().streams),
        _ => Vec::new(),
    }
}

fn uplink_faults(streams: &[Remote]) -> Vec<String> {
    let mut uplinks = uplinks_in(streams);
    uplinks.retain(|(_, uplink)| uplink.symptom.is_fault());
    uplinks
        .iter()
        .map(|(domain, uplink)| Fault::Uplink(uplink).describe(domain))
        .collect()
}

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// In bytes.
const MAX_RESPONSE_LEN: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) body: String,
}

/// Sends a GET request for `path` to `address`.
///
/// # Errors
///
/// Fails on a timeout or an I/O error, or if the response is not HTTP.
pub(crate) async fn get(address: impl Into<ApiAddress>, path: &str) -> io::Result<Response> {
    let address = address.into();
    let stream = dial(&address.host, REQUEST_TIMEOUT).await?;
    let response = timeout(REQUEST_TIMEOUT, fetch(stream, address, path));
    response.await.map_err(|_| ErrorKind::TimedOut)?
}

async fn fetch(stream: TcpStream, address: ApiAddress, path: &str) -> io::Result<Response> {
    let host = &address.host;
    if !address.is_tls() {
        return exchange(stream, host, path).await;
    }
    // A node serves plain HTTP, so this is a TLS proxy in front of it.
    let anchors = TrustAnchors::from_system(rustls_native_certs::load_native_certs().certs);
    let client = ClientConfig::builder_with_provider(Arc::clone(provider()))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_root_certificates(Arc::clone(anchors.roots()))
        .with_no_client_auth();
    let name = server_name(&host.host()).ok_or(ErrorKind::InvalidInput)?;
    let stream = TlsConnector::from(Arc::new(client))
        .connect(name, stream)
        .await;
    let stream = stream.map_err(|error| {
        io::Error::other(format!(
            "TLS handshake failed: {error}; without a TLS proxy, use http://"
        ))
    })?;
    exchange(stream, host, path).await
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    address: &HostPort,
    path: &str,
) -> io::Result<Response> {
    let request = Request::get(path)
        .header(HOST, address.to_string())
        .header(CONNECTION, "close")
        .body(Body::empty())
        .map_err(io::Error::other)?;
    let not_http = |error| io::Error::other(format!("the answer is not HTTP: {error}"));
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream))
        .await
        .map_err(not_http)?;
    let response = async move {
        let response = sender.send_request(request).await.map_err(not_http)?;
        let (status, mut body) = (response.status().as_u16(), Vec::new());
        let mut chunks = Body::new(response.into_body()).into_data_stream();
        // An error only ends the body, because many TLS servers close without a close_notify alert.
        while body.len() < MAX_RESPONSE_LEN
            && let Some(Ok(chunk)) = chunks.next().await
        {
            body.extend_from_slice(&chunk);
        }
        let body = String::from_utf8_lossy(&body).into_owned();
        Ok(Response { status, body })
    };
    // The connection's errors reach the response.
    tokio::join!(response, connection).0
}

#[allow(clippy::disallowed_methods, reason = "these tests are not simulated")]
#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::net::TcpListener;
    use tokio_util::sync::CancellationToken;

    use super::get;
    use crate::admin::http::{HttpServer, HttpState, Readiness, ReadinessCheck};
    use crate::telemetry::metrics::MetricsRegistry;

    #[tokio::test]
    async fn contract_a4_endpoints_report_health_readiness_and_metrics() {
        let joined = Arc::new(std::sync::atomic::AtomicBool::new(false));
        let state = HttpState {
            readiness: {
                let joined = Arc::clone(&joined);
                Arc::new(move || {
                    let joined = joined.load(std::sync::atomic::Ordering::Relaxed);
                    Readiness::new(vec![
                        ReadinessCheck::met("listening"),
                        ReadinessCheck::check("joined", joined, "waiting for node2"),
                    ])
                })
            },
            metrics: Arc::new(MetricsRegistry::new()),
        };
        let port = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let server = HttpServer::new(port.into());
        let address = server.local_addr().unwrap();
        let shutdown = CancellationToken::new();
        let serving = tokio::spawn(server.serve(state, 8, shutdown.clone()));

        let health = get(address, "/healthz").await.unwrap();
        assert_eq!((health.status, health.body.as_str()), (200, "ok\n"));
        let unready = get(address, "/readyz").await.unwrap();
        let expected = "{\"ready\":false,\"conditions\":[{\"name\":\"listening\",\"met\":true},\
                        {\"name\":\"joined\",\"met\":false,\"reason\":\"waiting for node2\"}]}\n";
        assert_eq!((unready.status, unready.body.as_str()), (503, expected));
        joined.store(true, std::sync::atomic::Ordering::Relaxed);
        assert_eq!(get(address, "/readyz").await.unwrap().status, 200);
        let metrics = get(address, "/metrics").await.unwrap();
        assert!(metrics.body.contains("switchyard_build"), "{metrics:?}");
        assert_eq!(get(address, "/").await.unwrap().status, 404);

        shutdown.cancel();
        serving.await.unwrap().unwrap();
        assert!(get(address, "/healthz").await.is_err());
    }
}
