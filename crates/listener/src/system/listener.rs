//! A listening socket, real or simulated.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use super::kernel::{self, ListenOptions};
use super::simulated_io::budgeted;
use super::simulator::{SimulatedListener, SocketOption, simulator};
use super::stream::TcpStream;

/// A listening socket. Its methods behave and fail like those of Tokio's type.
#[derive(Debug)]
pub enum TcpListener {
    /// A socket of the operating system.
    Real(tokio::net::TcpListener),
    /// A socket of a simulator, with the options that its connections inherit.
    Simulated(Arc<dyn SimulatedListener>, Vec<SocketOption>),
}

impl TcpListener {
    /// Listens on `address` with Tokio's default options.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        match simulator() {
            None => tokio::net::TcpListener::bind(address).await.map(Self::Real),
            Some(simulator) => simulator.listen(address).map(Self::simulated),
        }
    }

    /// Listens on `address`. On the real system, `bind` creates the socket.
    pub fn bind_with(
        address: SocketAddr,
        bind: impl FnOnce() -> io::Result<tokio::net::TcpListener>,
    ) -> io::Result<Self> {
        match simulator() {
            None => bind().map(Self::Real),
            Some(simulator) => simulator.listen(address).map(Self::simulated),
        }
    }

    fn simulated(listener: Arc<dyn SimulatedListener>) -> Self {
        Self::Simulated(listener, Vec::new())
    }

    /// Listens on `address`. A simulator ignores the options, except for the inherited ones.
    pub(crate) fn listen(address: SocketAddr, options: ListenOptions) -> io::Result<Self> {
        let Some(simulator) = simulator() else {
            return kernel::listen(address, options).map(Self::Real);
        };
        Ok(Self::Simulated(
            simulator.listen(address)?,
            options.inherited.into(),
        ))
    }

    /// The next connection, and the address that it comes from. Cancel safe.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match self {
            Self::Real(listener) => {
                let (stream, peer) = listener.accept().await?;
                Ok((TcpStream::Real(stream), peer))
            }
            Self::Simulated(listener, inherited) => {
                let (stream, peer) =
                    poll_fn(|cx| budgeted(cx, |cx| listener.poll_accept(cx))).await;
                inherited.iter().for_each(|option| stream.set(*option));
                Ok((TcpStream::Simulated(stream), peer))
            }
        }
    }

    /// The bound address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Real(listener) => listener.local_addr(),
            Self::Simulated(listener, _) => Ok(listener.local_addr()),
        }
    }

    /// Registers the socket with the current runtime instead of the one that bound it.
    pub fn move_to_this_runtime(self) -> io::Result<Self> {
        match self {
            Self::Real(listener) => {
                tokio::net::TcpListener::from_std(listener.into_std()?).map(Self::Real)
            }
            Self::Simulated(..) => Ok(self),
        }
    }

    /// Changes the backlog and the inherited options.
    pub(crate) fn configure(&mut self, options: ListenOptions) -> io::Result<()> {
        match self {
            Self::Real(listener) => kernel::configure(listener, options)?,
            Self::Simulated(_, inherited) => *inherited = options.inherited.into(),
        }
        Ok(())
    }
}

impl From<tokio::net::TcpListener> for TcpListener {
    fn from(listener: tokio::net::TcpListener) -> Self {
        Self::Real(listener)
    }
}
