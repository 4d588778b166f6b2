//! Authenticates a component as a node does, so that the connector can repeat the handshake on any
//! node.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::dial::{DialContext, FirstNode};
use super::header::ComponentHeader;
use super::secrets::PasswordFiles;
use crate::component::ComponentStream;
use crate::guard::Secret;
use crate::settings::{ListenerConfig, Secrets};
use crate::wire::{ReadBuffer, Transport};
use crate::xmpp::xml::{Framer, Limits, Outcome};
use crate::xmpp::{CloseFrame, Domain, StreamCondition, StreamError, XmppStreamId};

/// The maximum input before authentication (contract S7).
const MAX_BYTES: usize = 8 * 1024;

/// A component that has proved its secret.
pub(super) struct Login {
    pub(super) domain: Domain,
    pub(super) is_subdomain: bool,
    pub(super) header: ComponentHeader,
    /// Every handshake for this component uses it, so that revoking it on the nodes affects the
    /// component.
    pub(super) secret: Secret,
    /// What the component sent after its handshake.
    pub(super) input: Bytes,
    /// `None` for the connector's command, whose instance is registered already.
    pub(super) first_node: Option<Box<FirstNode>>,
}

pub(super) struct Authenticator {
    config: Arc<ListenerConfig>,
    pub(super) files: Arc<PasswordFiles>,
}

struct LoginNegotiation<'a> {
    transport: &'a mut Transport,
    stream: ComponentStream,
    buffer: ReadBuffer,
    received: usize,
    deadline: Instant,
}

impl Authenticator {
    pub(super) fn new(address: SocketAddr, files: PasswordFiles) -> Self {
        Self {
            config: Arc::new(ListenerConfig::new(address, Secrets::default())),
            files: Arc::new(files),
        }
    }

    /// Exchanges headers and verifies the handshake. The error holds the bytes that end the stream.
    /// The header waits for a node, unless it is for the domain of the `command`.
    pub(super) async fn log_in(
        &self,
        transport: &mut Transport,
        id: XmppStreamId,
        (dial_context, command): (&DialContext, Option<&Domain>),
        stop: &CancellationToken,
    ) -> Result<Login, CloseFrame> {
        let mut negotiation = LoginNegotiation {
            transport,
            stream: ComponentStream::new(Arc::clone(&self.config), id),
            buffer: ReadBuffer::default(),
            received: 0,
            deadline: Instant::now() + self.config.state_timeout,
        };
        let negotiating = negotiation.run(self, dial_context, command);
        match stop.run_until_cancelled(negotiating).await {
            Some(outcome) => outcome,
            None => Err(negotiation.stream.fail(StreamError::new(
                StreamCondition::SystemShutdown,
                "The connector is shutting down",
            ))),
        }
    }
}

impl LoginNegotiation<'_> {
    async fn run(
        &mut self,
        authenticator: &Authenticator,
        dial_context: &DialContext,
        command: Option<&Domain>,
    ) -> Result<Login, CloseFrame> {
        let mut framer = Framer::new(Limits::routed()).lenient();
        let parsed = loop {
            let read = framer.read_header(self.buffer.as_slice());
            match read.map_err(|error| self.stream.xml_error(&error))? {
                Some(header) => break header,
                None => self.read().await?,
            }
        };
        let component = self.stream.component_in(&parsed)?;
        let header = ComponentHeader::read(&self.buffer.split_to(parsed.len)).ok_or_else(|| {
            let text = "The stream header cannot be parsed";
            let error = StreamError::new(StreamCondition::NotWellFormed, text);
            self.stream.fail(error)
        })?;
        let first_node = match parsed.is_empty || command == Some(&component.domain) {
            true => None,
            false => self.find_node(dial_context, header.clone()).await?,
        };
        let response = self.stream.respond(&parsed, component)?;
        // An empty socket buffer has room for it.
        if self.transport.writing.write_all(&response).await.is_err() {
            return Err(self.stream.end());
        }
        let element = self.element(&mut framer).await?;
        let secrets = authenticator.files.secrets();
        let authenticated = self.stream.handshake_with_any(&element, &secrets)?;
        Ok(Login {
            domain: authenticated.component.domain,
            is_subdomain: authenticated.component.is_subdomain,
            header,
            secret: authenticated.secret,
            input: Bytes::copy_from_slice(self.buffer.as_slice()),
            first_node,
        })
    }

    /// Searches while the component stays connected. That time does not count towards the deadline.
    /// `None` if the component has closed its side, which then still gets a header.
    async fn find_node(
        &mut self,
        dial_context: &DialContext,
        header: ComponentHeader,
    ) -> Result<Option<Box<FirstNode>>, CloseFrame> {
        let (began, mut finding) = (Instant::now(), pin!(FirstNode::find(dial_context, header)));
        let first_node = loop {
            tokio::select! {
                found = &mut finding => break found,
                is_open = self.read_untimed() => if !is_open? {
                    return Ok(None);
                },
            }
        };
        self.deadline += began.elapsed();
        Ok(Some(Box::new(first_node)))
    }

    async fn element(&mut self, framer: &mut Framer) -> Result<BytesMut, CloseFrame> {
        let (mut found, mut element) = (Vec::new(), BytesMut::new());
        loop {
            let progress = framer.read_elements(self.buffer.as_slice(), 1, &mut found);
            let bytes = self.buffer.split_to(progress.consumed);
            match (found.first(), progress.outcome) {
                (Some(first), _) if !first.is_stream_error() => {
                    framer.rewrite(&bytes, first, &mut element);
                    return Ok(element);
                }
                (Some(_), _) | (None, Outcome::End) => return Err(self.stream.end()),
                (None, Outcome::Error(error)) => return Err(self.stream.xml_error(&error)),
                (None, Outcome::More | Outcome::Limit) => self.read().await?,
            }
        }
    }

    async fn read(&mut self) -> Result<(), CloseFrame> {
        let read = timeout_at(self.deadline, self.read_untimed()).await;
        let is_open = read.map_err(|_| self.stream.timeout())??;
        is_open.then_some(()).ok_or_else(|| self.stream.end())
    }

    /// Returns false at the end of the input.
    async fn read_untimed(&mut self) -> Result<bool, CloseFrame> {
        let left = MAX_BYTES - self.received;
        if left == 0 {
            return Err(self.stream.flooded());
        }
        let reading = &mut self.transport.reading;
        let read = self.buffer.read_from(reading, left).await.unwrap_or(0);
        self.received += read;
        Ok(read > 0)
    }
}
