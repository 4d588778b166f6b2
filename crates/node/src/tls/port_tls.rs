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

/// A connection in TLS that ends when a reload makes the other side's certificate worthless: what was
/// revoked must not go on over what was opened before.
pub(super) struct Revocable<S> {
    stream: S,
    /// Ready, with the reason, when the connection must end; none: it must already.
    revoked: Option<BoxFuture<'static, io::Error>>,
}

impl<S> Revocable<S> {
    /// `tls` has been seen as it was when the certificates in `chain` were accepted; a chain of none
    /// proves nothing, and is not looked at again.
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

/// Verifies `chain` after each reload, as of now: that it expires meanwhile ends no connection.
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
        // tokio sees to it that there is nothing to read now and then, however much is sent.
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
