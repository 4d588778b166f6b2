//! Keeps the network libraries on the sockets, names and clock of the process.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use axum::Router;
use axum::http::header::DATE;
use axum::middleware::map_response;
use axum::response::Response;
use futures::future::BoxFuture;
use switchyard_listener::internal::system::{SocketOption, TcpStream, simulator};
use switchyard_registry::keepalive::{PEER_SILENCE, SocketState, Watchdog};
use switchyard_registry::{Dialer, PeerAddress, PeerStream};

/// Connects without TLS. The registry's own dialer knows only real sockets.
#[derive(Debug)]
pub(crate) struct PlainDialer;

impl Dialer for PlainDialer {
    fn dial(&self, peer: &PeerAddress) -> BoxFuture<'static, io::Result<Box<dyn PeerStream>>> {
        let address = peer.address.clone();
        Box::pin(async move { Ok(Box::new(connect(address).await?) as Box<dyn PeerStream>) })
    }
}

/// Connects to other nodes without TLS.
#[derive(Debug)]
pub(crate) struct PlainPeerDialer;

impl Dialer for PlainPeerDialer {
    fn dial(&self, peer: &PeerAddress) -> BoxFuture<'static, io::Result<Box<dyn PeerStream>>> {
        Box::pin(connect_to_peer(peer.address.clone()))
    }
}

/// Opens a TCP connection to another node.
pub(crate) async fn connect_to_peer(address: String) -> io::Result<Box<dyn PeerStream>> {
    let stream = connect(address).await?;
    Ok(Box::new(watched(stream, PEER_SILENCE)))
}

/// Ends `stream` once its peer has been silent for `limit`.
pub(crate) fn watched(stream: TcpStream, limit: Duration) -> Watchdog<TcpStream> {
    let inspect = |stream: &TcpStream| SocketState {
        unread: stream.unread(),
        backlog_at: (stream.info().ok()).and_then(|it| it.has_unsent.then_some(it.acknowledged)),
    };
    // The kernel would otherwise go on sending the rest, beside the next connection.
    let abort = |stream: &TcpStream| {
        if stream.info().is_ok_and(|info| !info.is_drained) {
            let _already_closed = stream.set(SocketOption::ResetOnClose);
        }
    };
    Watchdog::new(stream, limit).with_socket(inspect, abort)
}

async fn connect(address: String) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    // Messages are small and latency-sensitive.
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// The addresses of `host` in the simulated DNS, or `None` in a real process.
pub(crate) fn simulated_addresses(host: &str) -> Option<Vec<IpAddr>> {
    Some(simulator()?.resolve(host.trim_end_matches('.')))
}

/// Fixes the `Date` header of a simulated server. hyper takes it from the real clock, and each new
/// value changes the size of an HTTP/2 response.
pub(crate) fn with_repeatable_date(routes: Router) -> Router {
    if simulator().is_none() {
        return routes;
    }
    routes.layer(map_response(async |response: Response| {
        ([(DATE, "Thu, 01 Jan 1970 00:00:00 GMT")], response)
    }))
}

/// The address for connecting to a local socket bound to `address`. An unspecified IP becomes
/// loopback.
pub(crate) fn connect_address(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, address.port())
}
