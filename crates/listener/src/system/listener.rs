//! A listening socket, real or simulated.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use super::kernel::{self, ListenOptions};
use super::simulated_io::budgeted;
use super::simulator::{SimulatedListener, simulator};
use super::stream::TcpStream;

/// A listening socket. Its methods behave and fail like those of Tokio's type.
#[derive(Debug)]
pub enum TcpListener {
    /// A socket of the operating system.
    Real(tokio::net::TcpListener),
    /// A socket of a simulator.
    Simulated(Arc<dyn SimulatedListener>),
}

impl TcpListener {
    /// Listens on `address` with Tokio's default options.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        match simulator() {
            None => tokio::net::TcpListener::bind(address).await.map(Self::Real),
            Some(simulator) => simulator.listen(address).map(Self::Simulated),
        }
    }

    /// Listens on `address`. On the real system, `bind` creates the socket.
    pub fn bind_with(
        address: SocketAddr,
        bind: impl FnOnce() -> io::Result<tokio::net::TcpListener>,
    ) -> io::Result<Self> {
        match simulator() {
            None => bind().map(Self::Real),
            Some(simulator) => simulator.listen(address).map(Self::Simulated),
        }
    }

    /// Listens on `address`. A simulator ignores the options.
    pub(crate) fn listen(address: SocketAddr, options: ListenOptions) -> io::Result<Self> {
        Self::bind_with(address, || kernel::listen(address, options))
    }

    /// The next connection, and the address that it comes from. Cancel safe.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match self {
            Self::Real(listener) => {
                let (stream, peer) = listener.accept().await?;
                Ok((TcpStream::Real(stream), peer))
            }
            Self::Simulated(listener) => {
                let (stream, peer) =
                    poll_fn(|cx| budgeted(cx, |cx| listener.poll_accept(cx))).await;
                Ok((TcpStream::Simulated(stream), peer))
            }
        }
    }

    /// The bound address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Real(listener) => listener.local_addr(),
            Self::Simulated(listener) => Ok(listener.local_addr()),
        }
    }

    /// Registers the socket with the current runtime instead of the one that bound it.
    pub fn move_to_this_runtime(self) -> io::Result<Self> {
        match self {
            Self::Real(listener) => {
                tokio::net::TcpListener::from_std(listener.into_std()?).map(Self::Real)
            }
            Self::Simulated(_) => Ok(self),
        }
    }

    pub(crate) fn set_backlog(&self, backlog: u32) -> io::Result<()> {
        match self {
            Self::Real(listener) => kernel::set_backlog(listener, backlog),
            Self::Simulated(_) => Ok(()),
        }
    }
}

impl From<tokio::net::TcpListener> for TcpListener {
    fn from(listener: tokio::net::TcpListener) -> Self {
        Self::Real(listener)
    }
}
