//! Internals for the fuzz targets (docs/internals/testing.md) and the corpus tests.
//!
//! This is not public API and may change in any release.

use std::net::SocketAddr;

pub use crate::component::ComponentStream;
pub use crate::connector::ConnectorDriver;
use crate::port::proxy_protocol;
pub use crate::server::{
    IncomingAction, IncomingNegotiation, OutgoingAction, OutgoingNegotiation, ServerFeatures,
    StreamPurpose,
};
use crate::xmpp::jid;
pub use crate::xmpp::{CloseFrame, StreamError, Tree, XmppStreamId};

/// The maximum size of a PROXY protocol header, in bytes.
pub const MAX_PROXY_HEADER: usize = proxy_protocol::MAX_V2;

/// Parses the PROXY header at the start of `bytes`, and returns its length and source address.
/// `None` if it is incomplete.
///
/// # Errors
///
/// With a description, if `bytes` cannot be the start of a valid header.
pub fn proxy_header(bytes: &[u8]) -> Result<Option<(usize, Option<SocketAddr>)>, String> {
    let header = proxy_protocol::read(bytes).map_err(|fault| fault.to_string())?;
    Ok(header.map(|header| (header.len, header.source)))
}

/// The domain of the JID `raw`, if the fast path for plain JIDs accepts it.
#[must_use]
pub fn plain_domain(raw: &[u8]) -> Option<&[u8]> {
    jid::plain_domain(raw)
}
