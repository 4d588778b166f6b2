//! Reads a stream from an async socket, real or simulated.

use anyhow::{Result, ensure};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::parser::{CHUNK, StreamParser};
use super::{Element, HEADER, handshake, reason};

/// The receiving half of a stream.
#[derive(Debug)]
pub struct AsyncReader<R> {
    socket: R,
    buffer: Vec<u8>,
    parser: StreamParser,
    has_returned_header: bool,
}

/// Authenticates as `domain` on a new connection. Returns once the component is registered.
///
/// # Errors
///
/// When the connection ends, or the server refuses.
pub async fn log_in<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
    (socket, mut writer): (R, W),
    domain: &str,
    secret: &str,
) -> Result<(AsyncReader<R>, W)> {
    let mut reader = AsyncReader::new(socket);
    let header = format!("{HEADER} to='{domain}'>");
    writer.write_all(header.as_bytes()).await?;
    let proof = handshake(reader.next().await?.attribute("id"), secret);
    writer.write_all(proof.as_bytes()).await?;
    let response = reader.next().await?;
    ensure!(response.name == "handshake", reason(&response));
    Ok((reader, writer))
}

impl<R: AsyncRead + Unpin> AsyncReader<R> {
    /// Reads what the other side sends over `socket`.
    pub fn new(socket: R) -> Self {
        Self {
            socket,
            buffer: vec![0; CHUNK],
            parser: StreamParser::new(),
            has_returned_header: false,
        }
    }

    /// Returns the stream's header, and then its elements. Cancel safe.
    ///
    /// # Errors
    ///
    /// When the stream or the connection has ended.
    ///
    /// # Panics
    ///
    /// On malformed XML, which a caller must not mistake for an injected fault.
    pub async fn next(&mut self) -> Result<Element> {
        loop {
            if !self.has_returned_header
                && let Some(header) = &self.parser.header
            {
                self.has_returned_header = true;
                return Ok(header.clone());
            }
            if let Some(element) = self.parser.complete.pop_front() {
                return Ok(element);
            }
            ensure!(!self.is_closed(), "the stream was closed");
            let count = self.socket.read(&mut self.buffer).await?;
            ensure!(count > 0, "the connection was closed");
            if let Err(error) = self.parser.parse(&self.buffer[..count]) {
                panic!("{error:#}");
            }
        }
    }

    /// Takes the remaining elements of the last read.
    pub fn take_parsed(&mut self) -> Vec<Element> {
        self.parser.complete.drain(..).collect()
    }

    /// Whether the stream's closing tag has arrived.
    pub fn is_closed(&self) -> bool {
        self.parser.ended
    }

    /// The socket, for setting its options.
    pub fn socket(&self) -> &R {
        &self.socket
    }
}
