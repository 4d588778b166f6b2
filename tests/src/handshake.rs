//! The XEP-0114 handshake, and an async login for the load generators, which use raw sockets.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use memchr::memmem;
use sha1::{Digest, Sha1};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// An upper bound on the input before the first stanza.
const MAX_PREAMBLE: usize = 4096;

/// The result of a successful handshake.
#[derive(Debug)]
pub struct Authenticated {
    /// From `<handshake>` sent to `<handshake/>` received: the registration is committed.
    pub registered_in: Duration,
    /// Input that followed `<handshake/>`: stanzas that were queued for the component.
    pub rest: Vec<u8>,
}

/// The element that proves `secret` on the stream `id`.
#[must_use]
pub fn handshake(id: &str, secret: &str) -> String {
    let digest = Sha1::digest(format!("{id}{secret}"));
    let hex: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("<handshake>{hex}</handshake>")
}

/// Authenticates as `domain` with the fixture's password, on a new connection.
///
/// # Errors
///
/// The connection ended, or the node refused.
pub async fn authenticate(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    domain: &str,
) -> Result<Authenticated> {
    let header = format!(
        "<stream:stream xmlns='jabber:component:accept' \
         xmlns:stream='http://etherx.jabber.org/streams' to='{domain}'>"
    );
    stream.write_all(header.as_bytes()).await?;
    let mut bytes = Vec::with_capacity(MAX_PREAMBLE);
    let header = read_tag(stream, b"<stream:stream", &mut bytes).await?;
    let id = header
        .split_once("id=")
        .and_then(|(_, rest)| rest.get(1..)?.split(['\'', '"']).next())
        .with_context(|| format!("no id in the stream header {header}"))?;
    let asked = Instant::now();
    stream
        .write_all(handshake(id, crate::SECRET).as_bytes())
        .await?;
    let response = read_tag(stream, b"<", &mut bytes).await?;
    ensure!(
        response.starts_with("<handshake"),
        "{domain} was refused: {response}{}",
        String::from_utf8_lossy(&bytes)
    );
    Ok(Authenticated {
        registered_in: asked.elapsed(),
        rest: bytes,
    })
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
