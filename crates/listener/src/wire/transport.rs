//! The transport of a stream: a TCP connection, with or without TLS.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::task::{Context, Waker};

use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{self, ClientConfig, InvalidMessage, ServerConfig};
use tokio_rustls::{TlsConnector, TlsStream};
use tokio_util::either::Either;

use super::tls_halves::{
    CountingSocket, SocketCounts, TlsReadHalf, TlsWriteHalf, counting_socket, split_session,
};
use crate::meter::Meter;
use crate::system::{OwnedReadHalf, OwnedWriteHalf, SocketOption, SocketRef, TcpStream};
use crate::tls::{self, explain};

/// Both directions of a connection.
pub(crate) struct Transport {
    pub(crate) reading: ReadHalf,
    pub(crate) writing: WriteHalf,
}

/// The read half of a connection: plain TCP (left) or TLS (right).
pub(crate) type ReadHalf = Either<OwnedReadHalf, TlsReadHalf>;

/// The write half of a connection: plain TCP (left) or TLS (right).
pub(crate) type WriteHalf = Either<OwnedWriteHalf, TlsWriteHalf>;

// === impl Transport ===

impl Transport {
    /// Plain TCP.
    pub(crate) fn tcp(socket: TcpStream) -> Self {
        let (reading, writing) = socket.into_split();
        Self {
            reading: Either::Left(reading),
            writing: Either::Left(writing),
        }
    }

    /// Performs the server side of a TLS handshake. No TLS bytes may have been read from `socket`.
    /// `source` is the client's address: see [`tls::accept`]. The error holds the socket if an
    /// alert was written to it.
    pub(crate) async fn tls(
        socket: TcpStream,
        source: IpAddr,
        config: &Arc<ServerConfig>,
        deadline: Instant,
    ) -> Result<Self, TlsFailure> {
        let counts = SocketCounts::default();
        let accepting = tls::accept(config, source, counting_socket(socket, &counts));
        Self::from_handshake(timeout_at(deadline, accepting).await, counts)
    }

    /// Performs the client side of a TLS handshake with the server `name`.
    pub(crate) async fn dial_tls(
        socket: TcpStream,
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
        deadline: Instant,
    ) -> Result<Self, TlsFailure> {
        let counts = SocketCounts::default();
        let connecting = TlsConnector::from(config).connect(name, counting_socket(socket, &counts));
        Self::from_handshake(
            timeout_at(deadline, connecting.into_fallible()).await,
            counts,
        )
    }

    fn from_handshake<S: Into<TlsStream<CountingSocket>>>(
        outcome: Result<Result<S, (io::Error, CountingSocket)>, Elapsed>,
        counts: SocketCounts,
    ) -> Result<Self, TlsFailure> {
        match outcome {
            Ok(Ok(session)) => {
                let (reading, writing) = split_session(session.into(), counts);
                Ok(Self {
                    reading: Either::Right(reading),
                    writing: Either::Right(writing),
                })
            }
            Ok(Err((error, socket))) => {
                Err(TlsFailure::new(error, socket.into_inner().into_inner()))
            }
            Err(_) => Err(TlsFailure::TimedOut),
        }
    }

    /// The peer's certificate chain, which may be empty.
    pub(crate) fn peer_certificates(&self) -> Vec<CertificateDer<'static>> {
        match &self.writing {
            Either::Left(_) => Vec::new(),
            Either::Right(half) => half.peer_certificates(),
        }
    }

    /// The TLS version, or `None` for plain TCP.
    pub(crate) fn tls_version(&self) -> Option<&'static str> {
        match &self.writing {
            Either::Left(_) => None,
            Either::Right(half) => half.version(),
        }
    }

    /// With TLS, the count of bytes that were read from the socket. On a slow line, it grows for
    /// seconds before a record is complete.
    pub(crate) const fn tls_input(&self) -> Option<&Arc<AtomicU64>> {
        match &self.writing {
            Either::Left(_) => None,
            Either::Right(half) => Some(half.received()),
        }
    }

    /// Records the peer's address and the TLS version of an outgoing connection in `meter`.
    pub(crate) fn note_dialled(&self, meter: &Meter) {
        let peer = with_tcp(&self.writing, |tcp| tcp.peer_addr());
        let address = peer.map(|peer| peer.to_string()).unwrap_or_default();
        meter.connected(address, self.tls_version());
    }

    /// Stops the kernel from growing the receive buffer beyond about `bytes`.
    pub(crate) fn limit_receive_buffer(&self, bytes: usize) {
        let limit = SocketOption::ReceiveBuffer(bytes);
        if let Err(error) = with_tcp(&self.writing, |tcp| tcp.set(limit)) {
            tracing::debug!(%error, "Receive buffer not limited");
        }
    }

    /// Turns off the delayed acknowledgements that a negotiation has turned on. They make Nagle's
    /// algorithm hold a script's last stanzas back, and its kernel discards those if it closes over
    /// an unread ping.
    pub(crate) fn acknowledge_promptly(&self) {
        let _best_effort = with_tcp(&self.writing, |tcp| tcp.set(SocketOption::QuickAck));
    }

    /// The TCP connection, unless it carries TLS.
    pub(crate) fn into_tcp(self) -> Option<TcpStream> {
        match (self.reading, self.writing) {
            (Either::Left(reading), Either::Left(writing)) => reading.reunite(writing),
            _ => None,
        }
    }
}

/// The bytes that TLS has passed to the kernel. `None` for plain TCP, where a completed write is
/// already in the kernel.
pub(super) fn socket_bytes_written(half: &WriteHalf) -> Option<u64> {
    match half {
        Either::Left(_) => None,
        Either::Right(half) => Some(half.taken()),
    }
}

/// Whether the peer has closed its side, even if input is unread. This asks the kernel, because the
/// runtime may not know yet.
pub(crate) fn is_hung_up(half: &WriteHalf) -> bool {
    with_tcp(half, |tcp| tcp.is_hung_up())
}

/// Whether the peer has reset the connection, even if input from before the reset is still
/// readable.
pub(crate) fn is_reset(half: &ReadHalf) -> bool {
    match half {
        Either::Left(half) => half.socket().peer_addr().is_err(),
        Either::Right(half) => half.ask_tcp(|tcp| tcp.peer_addr()).is_err(),
    }
}

/// Like [`is_hung_up`], for a reader.
pub(super) fn has_peer_closed(half: &ReadHalf) -> bool {
    match half {
        Either::Left(half) => half.socket().is_hung_up(),
        Either::Right(half) => half.ask_tcp(|tcp| tcp.is_hung_up()),
    }
}

/// Whether input has arrived that is not read yet.
pub(super) fn has_input(half: &ReadHalf) -> bool {
    match half {
        Either::Left(half) => half.socket().unread() > 0,
        Either::Right(half) => {
            let mut found = false;
            let _peeked = half.poll_take(&mut Context::from_waker(Waker::noop()), |arrived| {
                found = !arrived.is_empty();
                0
            });
            found
        }
    }
}

/// Calls `f` with the TCP connection under `half`.
pub(crate) fn with_tcp<T>(half: &WriteHalf, f: impl FnOnce(SocketRef<'_>) -> T) -> T {
    match half {
        Either::Left(half) => f(half.socket()),
        Either::Right(half) => half.ask_tcp(f),
    }
}

/// Why a TLS handshake failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsFailure {
    /// The peer closed the connection, or it broke.
    #[error("the connection was lost: {0}")]
    Lost(io::Error),
    /// The input is not TLS, but for example plain XML or HTTP.
    #[error("the data received is not TLS")]
    NotTls(TcpStream),
    /// There is no common version or cipher suite, or one side rejected a certificate.
    #[error("{}", explain(.0))]
    Refused(rustls::Error, TcpStream),
    /// The listener is stopping.
    #[error("the listener is stopping")]
    Stopped,
    /// The handshake took longer than `state_timeout`.
    #[error("the handshake timed out")]
    TimedOut,
}

// === impl TlsFailure ===

impl TlsFailure {
    /// Classifies a handshake error of tokio-rustls, which wraps that of rustls.
    pub(crate) fn new(error: io::Error, socket: TcpStream) -> Self {
        let found = error
            .get_ref()
            .and_then(|inner| inner.downcast_ref::<rustls::Error>());
        match found {
            Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
                Self::NotTls(socket)
            }
            Some(found) => Self::Refused(found.clone(), socket),
            None => Self::Lost(error),
        }
    }

    /// The socket, if an alert was written that the peer should be able to read.
    pub(crate) fn into_socket(self) -> Option<TcpStream> {
        match self {
            Self::NotTls(socket) | Self::Refused(_, socket) => Some(socket),
            Self::Lost(_) | Self::Stopped | Self::TimedOut => None,
        }
    }
}
