//! A minimal XEP-0114 client for the demo's components.

use std::net::SocketAddr;

use anyhow::{Context, bail};
use bytes::{Buf, BytesMut};
use switchyard_listener::system::{OwnedReadHalf, OwnedWriteHalf, dial};
use switchyard_listener::xml::{Framer, Limits, Outcome, StreamHeader};
use switchyard_listener::{HostHandshake, Secret, Stanza, Tree};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::timers::API_CONNECT_TIMEOUT;

/// The read half of a connection that [`connect`] has opened.
#[derive(Debug)]
pub(crate) struct StanzaReader {
    stream: OwnedReadHalf,
    framer: Framer,
    buffer: BytesMut,
    /// The length of the stanzas returned last, which are still at the start of `buffer`.
    taken: usize,
}

/// Connects as a component and completes the XEP-0114 handshake.
pub(crate) async fn connect(
    address: SocketAddr,
    domain: &str,
    password: &str,
) -> anyhow::Result<(StanzaReader, OwnedWriteHalf)> {
    let connecting = dial(address, API_CONNECT_TIMEOUT).await;
    let stream = connecting.with_context(|| format!("cannot connect to {address}"))?;
    stream.set_nodelay(true)?;
    let (read, mut write) = stream.into_split();
    let mut incoming = StanzaReader {
        stream: read,
        framer: Framer::new(Limits::default()),
        buffer: BytesMut::new(),
        taken: 0,
    };
    let joining = HostHandshake {
        domain: domain.to_owned(),
        secret: Secret::new(password),
    };
    write.write_all(&joining.open()).await?;
    let header = incoming.header().await?;
    write.write_all(&joining.header(&header)?).await?;
    incoming.handshake(&joining).await?;
    Ok((incoming, write))
}

impl StanzaReader {
    /// Reads at least one complete stanza into `stanzas`, and returns the bytes that their spans
    /// refer to.
    ///
    /// # Errors
    ///
    /// When the stream ends or is malformed.
    pub(crate) async fn stanzas(&mut self, stanzas: &mut Vec<Stanza>) -> anyhow::Result<&[u8]> {
        stanzas.clear();
        self.buffer.advance(self.taken);
        self.taken = 0;
        loop {
            let progress = self.framer.read_elements(&self.buffer, usize::MAX, stanzas);
            if !stanzas.is_empty() {
                self.taken = progress.consumed;
                return Ok(&self.buffer[..self.taken]);
            }
            match progress.outcome {
                Outcome::More | Outcome::Limit => {}
                Outcome::End => bail!("the node closed the stream"),
                Outcome::Error(error) => bail!("the node sent bad XML: {error}"),
            }
            self.buffer.advance(progress.consumed);
            self.fill().await?;
        }
    }

    async fn header(&mut self) -> anyhow::Result<StreamHeader> {
        loop {
            if let Some(header) = self.framer.read_header(&self.buffer)? {
                self.buffer.advance(header.len);
                return Ok(header);
            }
            self.fill().await?;
        }
    }

    /// Waits for `<handshake/>`. Any other input becomes the error's text.
    async fn handshake(&mut self, joining: &HostHandshake) -> anyhow::Result<()> {
        let mut stanzas = Vec::new();
        let bytes = self.stanzas(&mut stanzas).await?;
        let is_accepted = |reply: Tree| joining.accepted(&reply).is_ok();
        let domain = &joining.domain;
        match stanzas[..] {
            [only] if Tree::read(only.span.of(bytes)).is_some_and(is_accepted) => Ok(()),
            _ => bail!("{domain} is refused: {}", String::from_utf8_lossy(bytes)),
        }
    }

    async fn fill(&mut self) -> anyhow::Result<()> {
        self.buffer.reserve(64 * 1024);
        match self.stream.read_buf(&mut self.buffer).await? {
            0 => bail!("the node closed the connection"),
            _ => Ok(()),
        }
    }
}
