//! A port's reloadable TLS configuration, and the stream wrapper that applies a reload to open
//! connections.

use std::io;
use std::io::IoSlice;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::{CertificateError, Error, ServerConfig};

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

/// A TLS stream that fails when a reload invalidates the peer's certificate, so that a revocation
/// also affects open connections.
pub(super) struct Revocable<S> {
    stream: S,
    /// Resolves with the reason when the connection must close. `None` after it has resolved.
    revoked: Option<BoxFuture<'static, io::Error>>,
}

impl<S> Revocable<S> {
    /// The value of `tls` that accepted `chain` must be marked as seen. A missing or empty chain is
    /// never verified again.
    pub(super) fn new(
        stream: S,
        tls: watch::Receiver<PortTls>,
        chain: Option<&[CertificateDer<'_>]>,
    ) -> Self {
        let chain = chain.unwrap_or_default().iter();
        let chain = chain.map(|certificate| certificate.clone().into_owned());
        Self {
            stream,
            revoked: Some(Box::pin(until_revoked(tls, chain.collect()))),
        }
    }
}

/// Verifies `chain` after each reload. It uses the time of its first poll, so that expiry alone
/// closes no connection.
async fn until_revoked(
    mut tls: watch::Receiver<PortTls>,
    chain: Vec<CertificateDer<'static>>,
) -> io::Error {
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

impl<S: AsyncRead + Unpin> AsyncRead for Revocable<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, revoked } = &mut *self;
        let Some(revoked) = revoked else {
            return Poll::Ready(Err(io::ErrorKind::PermissionDenied.into()));
        };
        let polled = Pin::new(stream).poll_read(cx, buffer);
        // Tokio's cooperative scheduling makes reads return `Pending` regularly, even under load.
        if polled.is_pending()
            && let Poll::Ready(error) = revoked.as_mut().poll(cx)
        {
            self.revoked = None;
            return Poll::Ready(Err(error));
        }
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Revocable<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
