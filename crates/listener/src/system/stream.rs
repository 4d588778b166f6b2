//! A TCP connection, real or simulated.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::simulated_io::{self, budgeted};
use super::simulator::{SimulatedStream, SocketOption, simulator};
use super::socket::SocketRef;
use super::tcp_info::TcpInfo;

/// A TCP connection. Its methods behave and fail like those of Tokio's type.
#[derive(Debug)]
pub enum TcpStream {
    /// A socket of the operating system.
    Real(tokio::net::TcpStream),
    /// A socket of a simulator.
    Simulated(Arc<dyn SimulatedStream>),
}

impl TcpStream {
    /// Connects to one address, without a time limit. The product calls `dial` instead.
    pub async fn connect(address: SocketAddr) -> io::Result<Self> {
        Ok(match simulator() {
            None => Self::Real(tokio::net::TcpStream::connect(address).await?),
            Some(simulator) => Self::Simulated(simulated_io::connect(&*simulator, address).await?),
        })
    }

    /// Turns Nagle's algorithm off or on. A simulator can only turn it off.
    pub fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        match self {
            Self::Real(stream) => stream.set_nodelay(nodelay),
            Self::Simulated(_) if nodelay => self.set(SocketOption::NoDelay),
            Self::Simulated(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// Changes an option. Other systems ignore the options that only Linux has.
    pub fn set(&self, option: SocketOption) -> io::Result<()> {
        self.socket().set(option)
    }

    /// The counters of the sending side.
    ///
    /// # Errors
    ///
    /// When the kernel does not count. A real socket that has written nothing looks the same.
    pub fn info(&self) -> io::Result<TcpInfo> {
        self.socket().info()
    }

    /// The bytes that have arrived and are not read yet.
    #[must_use]
    pub fn unread(&self) -> usize {
        self.socket().unread()
    }

    /// Whether the peer has closed its side or the connection has failed, even if input is unread.
    #[must_use]
    pub fn is_hung_up(&self) -> bool {
        self.socket().is_hung_up()
    }

    /// The address of the other end.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.socket().peer_addr()
    }

    /// The address of this end.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Real(stream) => stream.local_addr(),
            Self::Simulated(stream) => Ok(stream.local_addr()),
        }
    }

    /// Reads input, and leaves it in the socket.
    pub async fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Real(stream) => stream.peek(buffer).await,
            Self::Simulated(stream) => {
                let mut buffer = ReadBuf::new(buffer);
                poll_fn(|cx| budgeted(cx, |cx| stream.poll_peek(cx, &mut buffer))).await?;
                Ok(buffer.filled().len())
            }
        }
    }

    /// Waits until there may be input.
    pub async fn readable(&self) -> io::Result<()> {
        match self {
            Self::Real(stream) => stream.readable().await,
            Self::Simulated(_) => poll_fn(|cx| self.socket().poll_read_ready(cx)).await,
        }
    }

    #[inline]
    pub(crate) const fn socket(&self) -> SocketRef<'_> {
        match self {
            Self::Real(stream) => SocketRef::Real(stream),
            Self::Simulated(stream) => SocketRef::Simulated(stream),
        }
    }
}

impl From<tokio::net::TcpStream> for TcpStream {
    fn from(stream: tokio::net::TcpStream) -> Self {
        Self::Real(stream)
    }
}

impl AsyncRead for TcpStream {
    #[inline]
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Real(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::Simulated(stream) => simulated_io::poll_read(stream, cx, buffer),
        }
    }
}

impl AsyncWrite for TcpStream {
    #[inline]
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Real(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Simulated(stream) => simulated_io::poll_write(stream, cx, &[IoSlice::new(bytes)]),
        }
    }

    #[inline]
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Real(stream) => Pin::new(stream).poll_write_vectored(cx, parts),
            Self::Simulated(stream) => simulated_io::poll_write(stream, cx, parts),
        }
    }

    #[inline]
    fn is_write_vectored(&self) -> bool {
        true
    }

    #[inline]
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Real(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Simulated(stream) => Poll::Ready(simulated_io::shutdown(stream)),
        }
    }
}
