//! A login that leaves the socket raw, and parses as little as possible.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use memchr::memmem;
use switchyard_tests::client::HEADER;
use switchyard_tests::{SECRET, handshake};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// An upper bound on the input before the first stanza.
const MAX_PREAMBLE: usize = 4096;

/// Authenticates as `domain` with the fixture's password, on a new connection.
/// Returns the time from `<handshake>` sent to `<handshake/>` received.
pub(crate) async fn authenticate(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    domain: &str,
) -> Result<Duration> {
    let header = format!("{HEADER} to='{domain}'>");
    stream.write_all(header.as_bytes()).await?;
    let mut bytes = Vec::with_capacity(MAX_PREAMBLE);
    let header = read_tag(stream, b"<stream:stream", &mut bytes).await?;
    let id = header
        .split_once("id=")
        .and_then(|(_, rest)| rest.get(1..)?.split(['\'', '"']).next())
        .with_context(|| format!("no id in the stream header {header}"))?;
    let asked = Instant::now();
    stream.write_all(handshake(id, SECRET).as_bytes()).await?;
    let response = read_tag(stream, b"<", &mut bytes).await?;
    ensure!(
        response.starts_with("<handshake"),
        "{domain} was refused: {response}{}",
        String::from_utf8_lossy(&bytes)
    );
    Ok(asked.elapsed())
}

/// Reads the next tag that begins with `start`. The input after it stays in `bytes`.
async fn read_tag(
    stream: &mut (impl AsyncRead + Unpin),
    start: &[u8],
    bytes: &mut Vec<u8>,
) -> Result<String> {
    loop {
        if let Some(from) = memmem::find(bytes, start)
            && let Some(length) = memchr::memchr(b'>', &bytes[from..])
        {
            let tag = String::from_utf8_lossy(&bytes[from..=from + length]).into_owned();
            bytes.drain(..=from + length);
            return Ok(tag);
        }
        let text = String::from_utf8_lossy(bytes);
        ensure!(bytes.len() < MAX_PREAMBLE, "too long an answer: {text}");
        let read = stream.read_buf(bytes).await?;
        let text = String::from_utf8_lossy(bytes);
        ensure!(read > 0, "the connection ended after {text:?}");
    }
}
