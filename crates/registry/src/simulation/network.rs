//! Adapts turmoil's simulated network to the dialer and to tonic.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::Stream;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::timeout;
use tonic::transport::server::Connected;
use turmoil::net::{TcpListener, TcpStream};

use crate::Caller;
use crate::dialer::{Dialer, PeerAddress, PeerStream};
use crate::keepalive::{PEER_SILENCE, Watchdog};

/// Where every node listens.
pub(super) const PORT: u16 = 7000;

/// Connects through the simulated network.
#[derive(Debug)]
pub(super) struct SimulatedDialer {
    /// Simulates a certificate for each node, with its host name.
    pub(super) has_certificates: bool,
}

impl Dialer for SimulatedDialer {
    fn dial(&self, peer: &PeerAddress) -> BoxFuture<'static, io::Result<Box<dyn PeerStream>>> {
        let address = peer.address.clone();
        let found = address.split(':').next();
        let is_another = peer.name.is_some() && peer.name.as_deref() != found;
        if self.has_certificates && is_another {
            let error = format!("{address} is not {:?}", peer.name);
            return Box::pin(async move { Err(io::Error::other(error)) });
        }
        Box::pin(async move {
            let stream = timeout(Duration::from_secs(1), TcpStream::connect(address)).await??;
            Ok(Box::new(Watchdog::new(stream, PEER_SILENCE)) as Box<dyn PeerStream>)
        })
    }

    fn proves_names(&self) -> bool {
        self.has_certificates
    }
}

/// An accepted connection, with the traits that tonic needs.
pub(super) struct Accepted(TcpStream, Caller);

/// The connections that arrive at [`PORT`] of the current host.
pub(super) async fn incoming(
    has_certificates: bool,
) -> io::Result<impl Stream<Item = io::Result<Accepted>>> {
    let listener = TcpListener::bind(("0.0.0.0", PORT)).await?;
    Ok(futures::stream::unfold(
        listener,
        move |listener| async move {
            let accepted = listener.accept().await;
            let accepted = accepted.map(|(stream, address)| {
                let host = turmoil::reverse_lookup(address.ip());
                let names = host.filter(|_| has_certificates);
                let caller = Caller {
                    address: Some(address),
                    names: names.map(|name| [name].into()),
                };
                Accepted(stream, caller)
            });
            Some((accepted, listener))
        },
    ))
}

impl Connected for Accepted {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.1.clone()
    }
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
