//! Reads the PROXY protocol header from a socket.

use std::io;
use std::net::SocketAddr;

use tokio::io::AsyncReadExt;

use super::proxy_protocol::{self, MAX_V2, ProxyFault};
use crate::system::TcpStream;

/// Why the PROXY header could not be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProxyReadError {
    /// The input is not a valid header.
    #[error(transparent)]
    Refused(#[from] ProxyFault),
    /// The connection broke.
    #[error(transparent)]
    Lost(#[from] io::Error),
}

/// Reads the PROXY header and returns the client's address, if it has one.
///
/// Input is peeked, and only the header's bytes are consumed, because the rest may belong to TLS.
/// Dropping the future loses nothing of value: the connection is useless without its header.
pub(crate) async fn read(socket: &mut TcpStream) -> Result<Option<SocketAddr>, ProxyReadError> {
    let mut header = Vec::new();
    loop {
        socket.readable().await?;
        let taken = header.len();
        // Peek no further than the longest header.
        header.resize(MAX_V2, 0);
        let seen = match socket.peek(&mut header[taken..]).await? {
            0 => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            more => taken + more,
        };
        let found = proxy_protocol::read(&header[..seen])?;
        let end = found.map_or(seen, |found| found.len);
        socket.read_exact(&mut header[taken..end]).await?;
        if let Some(found) = found {
            return Ok(found.source);
        }
        header.truncate(end);
    }
}
