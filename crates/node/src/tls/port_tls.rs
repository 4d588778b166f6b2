//! A port's reloadable TLS configuration, and the effect of a reload on open connections.

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::{CertificateError, CommonState, Error, ServerConfig};

use super::explain;

/// HTTP/2, as gRPC uses it (RFC 9113 §3.2).
pub(super) const ALPN: &[u8] = b"h2";

/// Follows reloads of a port's configuration. New connections use the current value, and open ones
/// are verified against it.
pub(crate) type LivePortTls = watch::Receiver<PortTls>;

/// The TLS configuration of a port.
#[derive(Clone)]
pub(crate) struct PortTls {
    pub(crate) server: Arc<ServerConfig>,
    /// Verifies client certificates. `None` if none is requested.
    pub(crate) clients: Option<Arc<dyn ClientCertVerifier>>,
    /// Whether clients are verified with the cluster secret.
    pub(super) trusts_secret: bool,
}

/// Resolves when a reload invalidates the peer's certificate in `session`, so that a revocation also
/// affects open connections. The value of `tls` that accepted it must be marked as seen.
pub(super) fn revocation(tls: LivePortTls, session: &CommonState) -> BoxFuture<'static, io::Error> {
    let chain = session.peer_certificates().unwrap_or_default();
    Box::pin(until_revoked(tls, chain.to_vec()))
}

/// Verifies `chain` after each reload, unless it is empty. It uses the time of its first poll, so
/// that expiry alone closes no connection.
async fn until_revoked(mut tls: LivePortTls, chain: Vec<CertificateDer<'static>>) -> io::Error {
    let now = UnixTime::now();
    if let Some((own, issuers)) = chain.split_first() {
        while tls.changed().await.is_ok() {
            let port = tls.borrow_and_update().clone();
            let clients = port.clients.as_ref();
            let verified = clients.map(|clients| clients.verify_client_cert(own, issuers, now));
            if let Some(Err(error)) = verified {
                let reason = match error {
                    Error::InvalidCertificate(CertificateError::UnknownIssuer) if port.trusts_secret => {
                        "its cluster secret or CA has been removed here; a peer with the current secret reconnects".to_owned()
                    }
                    error => explain(&io::Error::other(error)),
                };
                tracing::warn!(
                    event = "certificate_distrusted",
                    reason,
                    "Connection closed: the peer's certificate is no longer trusted"
                );
                return io::Error::new(io::ErrorKind::PermissionDenied, reason);
            }
        }
    }
    std::future::pending().await
}
