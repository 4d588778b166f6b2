//! A TLS session that two tasks share: one reads, one writes.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;
use tokio_rustls::rustls::ProtocolVersion;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_util::io::InspectWriter;

type TlsSession = TlsStream<CountingSocket>;

/// The half that reads.
pub(crate) struct TlsReadHalf(Arc<Mutex<TlsSession>>);

/// The half that writes. What it has taken may wait in the session until it is flushed.
pub(crate) struct TlsWriteHalf {
    session: Arc<Mutex<TlsSession>>,
    taken: Arc<AtomicU64>,
}

/// A TCP connection that counts what the system has taken: by that a component which takes nothing
/// is told from one which is slow.
pub(crate) type CountingSocket = InspectWriter<TcpStream, Box<dyn FnMut(&[u8]) + Send>>;

/// Counts what `tcp` takes in `taken`.
pub(crate) fn counting_socket(tcp: TcpStream, taken: &Arc<AtomicU64>) -> CountingSocket {
    let taken = Arc::clone(taken);
    let count = move |bytes: &[u8]| {
        taken.fetch_add(bytes.len() as u64, Ordering::Relaxed);
    };
    InspectWriter::new(tcp, Box::new(count))
}

/// Both halves of `session`. No lock is held across an `await`: each is held for one poll.
pub(crate) fn split_session(
    session: TlsSession,
    taken: Arc<AtomicU64>,
) -> (TlsReadHalf, TlsWriteHalf) {
    let session = Arc::new(Mutex::new(session));
    let reading = TlsReadHalf(Arc::clone(&session));
    (reading, TlsWriteHalf { session, taken })
}

// === impl TlsReadHalf ===

impl TlsReadHalf {
    /// Asks the TCP connection below.
    pub(super) fn ask_tcp<T>(&self, f: impl FnOnce(&TcpStream) -> T) -> T {
        f(self.0.lock().get_ref().0.get_ref())
    }

    /// Hands what has arrived to `take`, which says how much of it it has taken; nothing at the end
    /// of the input. The session keeps the bytes until then: whoever waits needs no buffer.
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

/// Many a component closes its socket without a word of TLS. That cuts nothing off unnoticed: a
/// stream says itself where it ends, and a stanza that is not complete is none.
fn ignore_unexpected_eof(arrived: io::Result<&[u8]>) -> io::Result<&[u8]> {
    match arrived {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(&[]),
        arrived => arrived,
    }
}

// === impl TlsWriteHalf ===

impl TlsWriteHalf {
    /// Bytes that the system has taken, TLS's own included.
    pub(crate) fn taken(&self) -> u64 {
        self.taken.load(Ordering::Relaxed)
    }

    /// What the other side has shown: its own certificate first.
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

    /// Asks the TCP connection below.
    pub(super) fn ask_tcp<T>(&self, f: impl FnOnce(&TcpStream) -> T) -> T {
        f(self.session().get_ref().0.get_ref())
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

    /// Small slices are put together before they are encrypted: one record holds many stanzas.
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

    /// Says `close_notify`, and closes the write side of the socket.
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.session()).poll_shutdown(cx)
    }
}
