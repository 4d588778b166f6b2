use std::sync::Arc;

use tokio::sync::watch;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;

/// How a port speaks TLS from the next connection on, and whether those that are open go on.
pub(crate) type LiveServer = watch::Receiver<PortTls>;

/// How a port speaks TLS.
#[derive(Clone)]
pub(crate) struct PortTls {
    pub(crate) server: Arc<ServerConfig>,
    /// What verifies certificates of the other side; `None`: nobody is asked for one.
    pub(crate) clients: Option<Arc<dyn ClientCertVerifier>>,
    /// Whether the other side is verified by the cluster secret.
    pub(super) trusts_secret: bool,
}

/// HTTP/2, as gRPC uses it (RFC 9113 §3.2).
pub(super) const ALPN: &[u8] = b"h2";
