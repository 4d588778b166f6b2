//! XEP-0114 streams on simulated sockets.

use std::net::SocketAddr;

use anyhow::Result;
use switchyard_listener::system::{OwnedReadHalf, OwnedWriteHalf, TcpStream};
use switchyard_tests::client::{self, AsyncReader};
pub(super) use switchyard_tests::client::{reason, response};

use crate::campaign::config::SERVED_HOST;
pub(super) use crate::uplink_acks::server::bounce;

pub(super) const MUC: &str = "http://jabber.org/protocol/muc";
pub(super) const PING: &str = "urn:xmpp:ping";
/// The localpart of the address that a fragile gateway crashes on.
pub(super) const POISON: &str = "poison";

pub(super) type Reader = AsyncReader<OwnedReadHalf>;

pub(super) async fn log_in(
    address: SocketAddr,
    domain: &str,
    secret: &str,
) -> Result<(Reader, OwnedWriteHalf)> {
    let socket = TcpStream::connect(address).await?;
    client::log_in(socket.into_split(), domain, secret).await
}

/// A ping for the node that `domain` is connected to.
pub(super) fn keepalive(domain: &str) -> String {
    format!(
        "<iq from='{domain}' to='{SERVED_HOST}' id='keepalive' type='get'><ping xmlns='{PING}'/></iq>"
    )
}
