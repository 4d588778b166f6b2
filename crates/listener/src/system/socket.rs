//! The options and the state of a connection, apart from its data.

use std::io;
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll};

use socket2::{SockRef, Socket};

use super::kernel;
use super::simulated_io::budgeted;
use super::simulator::{SimulatedStream, SocketOption};
use super::tcp_info::TcpInfo;

/// The socket under a stream, or under one of its halves.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SocketRef<'a> {
    Real(&'a tokio::net::TcpStream),
    Simulated(&'a Arc<dyn SimulatedStream>),
}

impl SocketRef<'_> {
    pub(crate) fn set(self, option: SocketOption) -> io::Result<()> {
        match self {
            Self::Real(socket) => kernel::set(&SockRef::from(socket), option),
            Self::Simulated(socket) => {
                socket.set(option);
                Ok(())
            }
        }
    }

    pub(crate) fn info(self) -> io::Result<TcpInfo> {
        match self {
            Self::Real(socket) => TcpInfo::of(socket),
            Self::Simulated(socket) => Ok(socket.info()),
        }
    }

    pub(crate) fn unread(self) -> usize {
        match self {
            Self::Real(socket) => kernel::unread(socket),
            Self::Simulated(socket) => socket.unread(),
        }
    }

    pub(crate) fn is_hung_up(self) -> bool {
        match self {
            Self::Real(socket) => kernel::is_hung_up(socket),
            Self::Simulated(socket) => socket.is_hung_up(),
        }
    }

    pub(crate) fn peer_addr(self) -> io::Result<SocketAddr> {
        match self {
            Self::Real(socket) => socket.peer_addr(),
            Self::Simulated(socket) => socket.peer_addr(),
        }
    }

    /// Ready when there may be input.
    #[inline]
    pub(crate) fn poll_read_ready(self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Real(socket) => socket.poll_read_ready(cx),
            Self::Simulated(socket) => budgeted(cx, |cx| socket.poll_readable(cx)).map(Ok),
        }
    }

    /// Ready when a write would not block under the current [`SocketOption::MaxUnsent`].
    pub(crate) fn poll_writable(self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Real(socket) => kernel::poll_writable(socket, cx),
            Self::Simulated(socket) => budgeted(cx, |cx| socket.poll_writable(cx)).map(Ok),
        }
    }

    /// Fails if no file descriptor is available.
    pub(crate) fn duplicate(self) -> io::Result<DuplicateSocket> {
        match self {
            Self::Real(socket) => SockRef::from(socket).try_clone().map(DuplicateSocket::Real),
            Self::Simulated(socket) => Ok(DuplicateSocket::Simulated(Arc::clone(socket))),
        }
    }
}

/// A second descriptor of a connection. It keeps the socket open after the stream is dropped.
#[derive(Debug)]
pub(crate) enum DuplicateSocket {
    Real(Socket),
    Simulated(Arc<dyn SimulatedStream>),
}

impl DuplicateSocket {
    pub(crate) fn set(&self, option: SocketOption) -> io::Result<()> {
        match self {
            Self::Real(socket) => kernel::set(socket, option),
            Self::Simulated(socket) => SocketRef::Simulated(socket).set(option),
        }
    }

    pub(crate) fn info(&self) -> io::Result<TcpInfo> {
        match self {
            Self::Real(socket) => TcpInfo::of(socket),
            Self::Simulated(socket) => Ok(socket.info()),
        }
    }

    pub(crate) fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        match self {
            Self::Real(socket) => socket.shutdown(how),
            Self::Simulated(socket) => socket.shutdown(how),
        }
    }
}
