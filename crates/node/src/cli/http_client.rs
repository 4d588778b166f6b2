//! A minimal HTTP/1.1 client for a node's health endpoints.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::tls::{TrustAnchors, provider, server_name};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;

use super::api_client::ApiAddress;
use crate::config::HostPort;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// In bytes.
const MAX_RESPONSE_LEN: u64 = 1 << 20;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Response {
    pub(crate) status: u16,
    /// The raw body. Chunked encoding is not decoded, because nodes do not use it.
    pub(crate) body: String,
}

/// Sends a GET request for `path` to `address`.
///
/// # Errors
///
/// Fails on a timeout or an I/O error, or if the response is not HTTP.
pub(crate) async fn get(address: impl Into<ApiAddress>, path: &str) -> io::Result<Response> {
    let response = timeout(REQUEST_TIMEOUT, fetch(address.into(), path));
    let response = response.await.map_err(|_| ErrorKind::TimedOut)??;
    parse(&response).ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "the answer is not HTTP"))
}

async fn fetch(ApiAddress { host, is_tls }: ApiAddress, path: &str) -> io::Result<String> {
    let stream = TcpStream::connect(host.to_string()).await?;
    if !is_tls {
        return exchange(stream, &host, path).await;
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
    exchange(stream, &host, path).await
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    address: &HostPort,
    path: &str,
) -> io::Result<String> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    match stream
        .take(MAX_RESPONSE_LEN)
        .read_to_end(&mut response)
        .await
    {
        // Many TLS servers close without a close_notify alert.
        Err(error) if error.kind() != ErrorKind::UnexpectedEof => Err(error),
        _ => Ok(String::from_utf8_lossy(&response).into_owned()),
    }
}

fn parse(response: &str) -> Option<Response> {
    let (head, body) = response.split_once("\r\n\r\n")?;
    let status = head.strip_prefix("HTTP/1.")?.split(' ').nth(1)?;
    Some(Response {
        status: status.parse().ok()?,
        body: body.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::net::TcpListener;
    use tokio_util::sync::CancellationToken;

    use super::{Response, get, parse};
    use crate::admin::http::{HttpServer, HttpState, Readiness, ReadinessCheck};
    use crate::telemetry::metrics::MetricsRegistry;

    #[test]
    fn only_http_is_understood() {
        let ok = "HTTP/1.1 503 Service Unavailable\r\nx: y\r\n\r\nno";
        let expected = Response {
            status: 503,
            body: "no".to_owned(),
        };
        assert_eq!(parse(ok), Some(expected));
        assert_eq!(parse("<stream:stream>\r\n\r\n"), None);
        assert_eq!(parse("HTTP/1.1 200 OK"), None);
    }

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
        let server = HttpServer::new(port);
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
