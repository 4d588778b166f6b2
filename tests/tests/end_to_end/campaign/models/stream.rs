//! XEP-0114 streams on simulated sockets.

use std::net::SocketAddr;

use anyhow::Result;
use switchyard_listener::system::{OwnedReadHalf, OwnedWriteHalf, TcpStream};
use switchyard_tests::Element;
use switchyard_tests::client::{self, AsyncReader};
pub(super) use switchyard_tests::client::{HEADER, reason, response};

pub(super) const MUC: &str = "http://jabber.org/protocol/muc";
/// The localpart of the address that a fragile gateway crashes on.
pub(super) const POISON: &str = "poison";

pub(super) type Reader = AsyncReader<OwnedReadHalf>;

pub(super) fn split(socket: TcpStream) -> (Reader, OwnedWriteHalf) {
    let (socket, writer) = socket.into_split();
    (Reader::new(socket), writer)
}

pub(super) async fn log_in(
    address: SocketAddr,
    domain: &str,
    secret: &str,
) -> Result<(Reader, OwnedWriteHalf)> {
    let socket = TcpStream::connect(address).await?;
    client::log_in(socket.into_split(), domain, secret).await
}

pub(super) fn bounce(request: &Element, condition: &str) -> String {
    let condition = format!("<{condition} xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/>");
    response(
        request,
        "error",
        &format!("<error type='cancel'>{condition}</error>"),
    )
}
