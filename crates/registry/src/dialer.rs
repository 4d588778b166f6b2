//! How the registry opens connections to its peers.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::{BoxFuture, ready};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::codegen::{Service, http};

use crate::keepalive::Heartbeats;
#[cfg(test)]
use crate::keepalive::{PEER_SILENCE, Watchdog};

/// A node to connect to.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct PeerAddress {
    /// Its address, `host:port`.
    pub address: String,
    /// The `node.name` expected at that address. `None` if unknown, as for a seed.
    pub name: Option<String>,
}

/// Opens connections to peers, with or without TLS.
///
/// The returned stream is passed directly to HTTP/2. The dialer limits the time of a connection
/// attempt itself, because that must not include the lookup of a host name. Only a
/// [`Watchdog`](crate::keepalive::Watchdog) in the stream ends a connection whose peer has vanished.
pub trait Dialer: fmt::Debug + Send + Sync {
    /// The `ip:port` of each address of `host:port`. The first call for a name takes as long as DNS
    /// does, and spares [`Self::dial`] that wait.
    ///
    /// # Errors
    ///
    /// The kind is `NotFound` only if DNS says that the name has no address.
    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<String>>> {
        Box::pin(ready(Ok(vec![address.to_owned()])))
    }

    /// Connects to a peer and, if the transport can, verifies its name.
    ///
    /// # Errors
    ///
    /// The error's message is logged next to the peer's name.
    fn dial(&self, peer: &PeerAddress) -> BoxFuture<'static, io::Result<Box<dyn PeerStream>>>;

    /// Like [`Self::dial`], but runs the handshake over an existing `stream`, such as a relay.
    ///
    /// # Errors
    ///
    /// Same as [`Self::dial`].
    fn speak(
        &self,
        stream: Box<dyn PeerStream>,
        _peer: &PeerAddress,
    ) -> BoxFuture<'static, io::Result<Box<dyn PeerStream>>> {
        Box::pin(ready(Ok(stream)))
    }

    /// Whether connecting to a named peer authenticates that name.
    fn proves_names(&self) -> bool {
        false
    }

    /// Whether peers authenticate by a secret that all nodes share, and that a removed node
    /// therefore still knows.
    fn uses_cluster_secret(&self) -> bool {
        false
    }

    /// The names in this node's own certificate.
    fn own_names(&self) -> Arc<[String]> {
        Arc::default()
    }
}

/// An ordered byte stream to a peer.
pub trait PeerStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> PeerStream for T {}

/// Plain TCP, for tests.
#[cfg(test)]
#[derive(Debug)]
pub(crate) struct TcpDialer;

#[cfg(test)]
impl Dialer for TcpDialer {
    fn dial(&self, peer: &PeerAddress) -> BoxFuture<'static, io::Result<Box<dyn PeerStream>>> {
        let address = peer.address.clone();
        Box::pin(async move {
            let stream = tokio::net::TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(Watchdog::new(stream, PEER_SILENCE)) as Box<dyn PeerStream>)
        })
    }
}

/// Connects a tonic channel to one peer, and reconnects it when needed.
#[derive(Debug, Clone)]
pub struct Connector {
    dialer: Arc<dyn Dialer>,
    peer: PeerAddress,
}

impl Connector {
    /// Creates a connector that dials `peer` and ignores the channel's URI.
    #[must_use]
    pub fn new(dialer: Arc<dyn Dialer>, peer: PeerAddress) -> Self {
        Self { dialer, peer }
    }
}

impl Service<http::Uri> for Connector {
    type Response = TokioIo<Heartbeats<Box<dyn PeerStream>>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Uri) -> Self::Future {
        let dialing = self.dialer.dial(&self.peer);
        Box::pin(async { Ok(TokioIo::new(Heartbeats::new(dialing.await?))) })
    }
}
