//! The I/O of stream negotiation on a connection that this node opened.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout_at};

use super::read_buffer::ReadBuffer;
use super::transport::Transport;
use crate::xmpp::Tree;
use crate::xmpp::xml::{Framer, Limits, Outcome, StreamHeader};

/// The most that the peer may send during negotiation.
const MAX_NEGOTIATION_BYTES: usize = 64 * 1024;

/// The initiating side of a stream during negotiation. It exchanges one element at a time.
pub(crate) struct Initiator {
    pub(crate) transport: Transport,
    pub(crate) framer: Framer,
    pub(crate) buffer: ReadBuffer,
    timeouts: NegotiationTimeouts,
    bytes_read: usize,
}

/// The time limits of a negotiation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NegotiationTimeouts {
    /// The limit for each response.
    pub(crate) response: Duration,
    /// The deadline for the whole negotiation.
    pub(crate) deadline: Instant,
}

// === impl NegotiationTimeouts ===

impl NegotiationTimeouts {
    /// The deadline for the next response.
    pub(crate) fn response_deadline(self) -> Instant {
        self.deadline.min(Instant::now() + self.response)
    }
}

// === impl Initiator ===

impl Initiator {
    /// Starts a negotiation. `limits` apply to the peer's XML.
    pub(crate) fn new(transport: Transport, limits: Limits, timeouts: NegotiationTimeouts) -> Self {
        Self {
            transport,
            framer: Framer::new(limits),
            buffer: ReadBuffer::default(),
            timeouts,
            bytes_read: 0,
        }
    }

    /// Replaces the time limits for what follows.
    pub(crate) const fn set_timeouts(&mut self, timeouts: NegotiationTimeouts) {
        self.timeouts = timeouts;
    }

    pub(crate) async fn write(&mut self, bytes: &[u8]) -> Result<(), DialError> {
        let writing = &mut self.transport.writing;
        let written = timeout_at(self.timeouts.deadline, async {
            writing.write_all(bytes).await?;
            writing.flush().await
        });
        let written = written.await.map_err(|_| DialError::TimedOut)?;
        written.map_err(|error| DialError::Lost(error.to_string()))
    }

    pub(crate) async fn read(&mut self) -> Result<(), DialError> {
        let left = MAX_NEGOTIATION_BYTES - self.bytes_read;
        if left == 0 {
            return Err(DialError::Refused(
                "it sent too much data during negotiation".to_owned(),
            ));
        }
        let reading = self.buffer.read_from(&mut self.transport.reading, left);
        let read = timeout_at(self.timeouts.response_deadline(), reading).await;
        match read.map_err(|_| DialError::TimedOut)? {
            Ok(0) => Err(DialError::Lost(
                "it closed the connection during negotiation".to_owned(),
            )),
            Ok(read) => {
                self.bytes_read += read;
                Ok(())
            }
            Err(error) => Err(DialError::Lost(error.to_string())),
        }
    }

    /// Reads the peer's stream header.
    pub(crate) async fn header(&mut self) -> Result<StreamHeader, DialError> {
        Ok(self.header_and_bytes().await?.1)
    }

    /// Like [`Self::header`], and also returns the header as the peer wrote it.
    pub(crate) async fn header_and_bytes(&mut self) -> Result<(Bytes, StreamHeader), DialError> {
        loop {
            match self.framer.read_header(self.buffer.as_slice()) {
                Ok(Some(header)) => return Ok((self.buffer.split_to(header.len), header)),
                Ok(None) => self.read().await?,
                Err(error) => return Err(DialError::Lost(error.to_string())),
            }
        }
    }

    /// Reads the next element.
    pub(crate) async fn element(&mut self) -> Result<Tree, DialError> {
        let mut elements = Vec::with_capacity(1);
        loop {
            let buffer = self.buffer.as_slice();
            let progress = self.framer.read_elements(buffer, 1, &mut elements);
            let bytes = self.buffer.split_to(progress.consumed);
            if let Some(element) = elements.first() {
                let mut standalone = BytesMut::new();
                self.framer.rewrite(&bytes, element, &mut standalone);
                let unparsable =
                    || DialError::Refused("it sent an element that cannot be parsed".to_owned());
                return Tree::read(&standalone).ok_or_else(unparsable);
            }
            match progress.outcome {
                Outcome::More | Outcome::Limit => self.read().await?,
                Outcome::End => return Err(DialError::Lost("it ended the stream".to_owned())),
                Outcome::Error(error) => return Err(DialError::Lost(error.to_string())),
            }
        }
    }
}

/// Why a stream to another server could not be opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DialError {
    /// The connection broke, or no XMPP server is at the other end.
    #[error("no connection: {0}")]
    Lost(String),
    /// The TLS handshake failed, or the certificate is for another domain.
    #[error("TLS with the server failed: {0}")]
    Tls(String),
    /// The server rejected the stream or its authentication.
    #[error("the server refused the stream: {0}")]
    Refused(String),
    /// A time limit expired.
    #[error("timed out waiting for the server")]
    TimedOut,
}
