//! Keeps the network libraries on the sockets, names and clock of the process.

use std::io;
use std::net::IpAddr;

use axum::Router;
use axum::http::header::DATE;
use axum::middleware::map_response;
use axum::response::Response;
use futures::future::BoxFuture;
use switchyard_listener::internal::system::{TcpStream, simulator};
use switchyard_registry::{Dialer, PeerAddress, PeerStream};

/// Connects without TLS. The registry's own dialer knows only real sockets.
#[derive(Debug)]
pub(crate) struct PlainDialer;

impl Dialer for PlainDialer {
    fn dial(&self, peer: &PeerAddress) -> BoxFuture<'static, io::Result<Box<dyn PeerStream>>> {
        let address = peer.address.clone();
        Box::pin(async move {
            let stream = TcpStream::connect(address).await?;
            // Messages are small and latency-sensitive.
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Box<dyn PeerStream>)
        })
    }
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
