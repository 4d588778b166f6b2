//! A TLS session that two tasks share: one reads, one writes.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;
use tokio_rustls::rustls::ProtocolVersion;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_util::io::{InspectReader, InspectWriter};

use crate::system::{SocketRef, TcpStream};

type TlsSession = TlsStream<CountingSocket>;

/// The read half of a TLS session.
pub(crate) struct TlsReadHalf(Arc<Mutex<TlsSession>>);

/// The write half of a TLS session. Written bytes may stay buffered until it is flushed.
pub(crate) struct TlsWriteHalf {
    session: Arc<Mutex<TlsSession>>,
    counts: SocketCounts,
}

/// A TCP stream that counts its bytes. The counts distinguish a stalled peer from a slow one.
pub(crate) type CountingSocket = InspectReader<InspectWriter<TcpStream, Counter>, Counter>;

type Counter = Box<dyn FnMut(&[u8]) + Send>;

/// The bytes below TLS.
#[derive(Default)]
pub(crate) struct SocketCounts {
    taken: Arc<AtomicU64>,
    received: Arc<AtomicU64>,
}

pub(crate) fn counting_socket(tcp: TcpStream, counts: &SocketCounts) -> CountingSocket {
    let counter = |count: &Arc<AtomicU64>| -> Counter {
        let count = Arc::clone(count);
        Box::new(move |bytes| {
            count.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        })
    };
    let writing = InspectWriter::new(tcp, counter(&counts.taken));
    InspectReader::new(writing, counter(&counts.received))
}

/// Splits `session` into halves that share a lock. The lock is held for one poll at a time, never
/// across an `await`.
pub(crate) fn split_session(
    session: TlsSession,
    counts: SocketCounts,
) -> (TlsReadHalf, TlsWriteHalf) {
    let session = Arc::new(Mutex::new(session));
    let reading = TlsReadHalf(Arc::clone(&session));
    (reading, TlsWriteHalf { session, counts })
}

// === impl TlsReadHalf ===

impl TlsReadHalf {
    /// Calls `f` with the underlying TCP stream.
    pub(super) fn ask_tcp<T>(&self, f: impl FnOnce(SocketRef<'_>) -> T) -> T {
        f(self.0.lock().get_ref().0.get_ref().get_ref().socket())
    }

    /// Passes the available plaintext to `take`, which returns how much it consumed. The slice is
    /// empty at EOF. The session holds the bytes until then, so a waiting reader needs no buffer.
    #[allow(
        clippy::needless_pass_by_ref_mut,
        reason = "two tasks that read would take bytes from each other"
    )]
    pub(crate) fn poll_take(
        &self,
        cx: &mut Context<'_>,
        take: impl FnOnce(&[u8]) -> usize,
    ) -> Poll<io::Result<usize>> {
        let mut session = self.0.lock();
        let arrived = ready!(Pin::new(&mut *session).poll_fill_buf(cx));
        let taken = take(ignore_unexpected_eof(arrived)?);
        Pin::new(&mut *session).consume(taken);
        Poll::Ready(Ok(taken))
    }
}

impl AsyncRead for TlsReadHalf {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_take(cx, |arrived| {
            let taken = arrived.len().min(buf.remaining());
            buf.put_slice(arrived.get(..taken).unwrap_or_default());
            taken
        })
        .map_ok(|_| ())
    }
}

/// Many components close their socket without `close_notify`. That cannot truncate data unnoticed,
/// because a stream has an end tag and an incomplete stanza is discarded.
fn ignore_unexpected_eof(arrived: io::Result<&[u8]>) -> io::Result<&[u8]> {
    match arrived {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(&[]),
        arrived => arrived,
    }
}

// === impl TlsWriteHalf ===

impl TlsWriteHalf {
    /// The bytes that the kernel has accepted, including TLS overhead.
    pub(crate) fn taken(&self) -> u64 {
        self.counts.taken.load(Ordering::Relaxed)
    }

    pub(super) const fn received(&self) -> &Arc<AtomicU64> {
        &self.counts.received
    }

    /// The peer's certificate chain, leaf first.
    pub(super) fn peer_certificates(&self) -> Vec<CertificateDer<'static>> {
        let session = self.session();
        let chain = session.get_ref().1.peer_certificates();
        chain.map(<[_]>::to_vec).unwrap_or_default()
    }

    pub(super) fn version(&self) -> Option<&'static str> {
        match self.session().get_ref().1.protocol_version()? {
            ProtocolVersion::TLSv1_2 => Some("1.2"),
            ProtocolVersion::TLSv1_3 => Some("1.3"),
            _ => None,
        }
    }

    /// Calls `f` with the underlying TCP stream.
    pub(super) fn ask_tcp<T>(&self, f: impl FnOnce(SocketRef<'_>) -> T) -> T {
        f(self.session().get_ref().0.get_ref().get_ref().socket())
    }

    fn session(&self) -> MutexGuard<'_, TlsSession> {
        self.session.lock()
    }
}

impl AsyncWrite for TlsWriteHalf {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.session()).poll_write(cx, bytes)
    }

    /// Small slices are joined before encryption, so one record holds many stanzas.
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.session()).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.session()).poll_flush(cx)
    }

    /// Sends `close_notify`, and shuts down the write side of the socket.
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.session()).poll_shutdown(cx)
    }
}
