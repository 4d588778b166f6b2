//! Keeps the network libraries on the sockets, names and clock of the process.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use axum::Router;
use axum::http::header::DATE;
use axum::middleware::map_response;
use axum::response::Response;
use futures::future::BoxFuture;
use switchyard_listener::system::{SocketOption, TcpStream, dial, lookup_host, simulator};
use switchyard_registry::keepalive::{PEER_SILENCE, SocketState, Watchdog};
use switchyard_registry::{Dialer, PeerAddress, PeerStream};

use crate::timers::{API_CONNECT_TIMEOUT, PEER_CONNECT_TIMEOUT};

/// Connects to an API without TLS.
#[derive(Debug)]
pub(crate) struct PlainDialer;

impl Dialer for PlainDialer {
    fn dial(&self, server: &PeerAddress) -> BoxFuture<'static, io::Result<Box<dyn PeerStream>>> {
        let connecting = connect(server.address.clone(), API_CONNECT_TIMEOUT);
        Box::pin(async { Ok(Box::new(connecting.await?) as Box<dyn PeerStream>) })
    }
}

/// Connects to other nodes without TLS.
#[derive(Debug)]
pub(crate) struct PlainPeerDialer;

impl Dialer for PlainPeerDialer {
    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<String>>> {
        let address = address.to_owned();
        Box::pin(async move {
            let found = lookup_host(&address).await?;
            Ok(found.iter().map(ToString::to_string).collect())
        })
    }

    fn dial(&self, peer: &PeerAddress) -> BoxFuture<'static, io::Result<Box<dyn PeerStream>>> {
        let connecting = connect(peer.address.clone(), PEER_CONNECT_TIMEOUT);
        Box::pin(async {
            let stream = connecting.await?;
            Ok(Box::new(watched(stream, PEER_SILENCE)) as Box<dyn PeerStream>)
        })
    }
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

async fn connect(address: String, limit: Duration) -> io::Result<TcpStream> {
    let stream = dial(address, limit).await?;
    // Messages are small and latency-sensitive.
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// The addresses of `host` in the simulated DNS, or `None` in a real process.
pub(crate) async fn simulated_addresses(host: &str) -> Option<io::Result<Vec<IpAddr>>> {
    let lookup = simulator()?.resolve(host.trim_end_matches('.'));
    Some(lookup.await)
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
