//! The server side of the XEP-0114 handshake.

use std::io::Write;
use std::net::{TcpListener, TcpStream};

use anyhow::{Context, Result};
use switchyard_tests::{StreamReader, TIMEOUT, eventually};

/// Accepts the next component, with any password.
pub(super) fn accept(listener: &TcpListener) -> Result<TcpStream> {
    listener.set_nonblocking(true)?;
    let (mut socket, _) = eventually("a component to connect", TIMEOUT, || Ok(listener.accept()?))?;
    socket.set_nodelay(true)?;
    let mut reader = StreamReader::new(socket.try_clone()?.into());
    let header = format!(
        "<stream:stream xmlns='jabber:component:accept' \
         xmlns:stream='http://etherx.jabber.org/streams' from='{}' id='load'>",
        reader.header(TIMEOUT)?.attribute("to")
    );
    socket.write_all(header.as_bytes())?;
    reader.element(TIMEOUT)?.context("no handshake")?;
    socket.write_all(b"<handshake/>")?;
    Ok(socket)
}
