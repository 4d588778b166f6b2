//! A connector's session without sockets, for the fuzz target `connector`.

use std::time::Duration;

use tokio::time::Instant;

use super::header::{ComponentHeader, NodeCapabilities};
use super::session::{AcceptedStream, ConnectorSession};
use crate::xmpp::xml::{Framer, Limits};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Drives a session as its relay would. Ignores events that cannot occur in a relay.
pub struct ConnectorDriver {
    session: ConnectorSession,
    header: ComponentHeader,
    now: Instant,
}

impl ConnectorDriver {
    /// For a component that has logged in with `header`. `None` if that is no stream header.
    #[must_use]
    pub fn new(header: &[u8], is_command: bool) -> Option<Self> {
        let parsed = Framer::new(Limits::routed())
            .lenient()
            .read_header(header)
            .ok()??;
        let (header, now) = (
            ComponentHeader::read(header.get(..parsed.len)?)?,
            Instant::now(),
        );
        let session = match is_command {
            true => ConnectorSession::for_command(header.clone(), TIMEOUT, now),
            false => ConnectorSession::new(header.clone(), TIMEOUT, now),
        };
        Some(Self {
            session,
            header,
            now,
        })
    }

    /// A node with this stream header accepts the session, if it needs one. False if not.
    pub fn connect(&mut self, header: &[u8]) -> bool {
        let (mut framer, capabilities) = (
            Framer::new(Limits::forwarded()),
            NodeCapabilities::read(header),
        );
        if self.session.need().is_none() || !matches!(framer.read_header(header), Ok(Some(_))) {
            return false;
        }
        let token = self.session.begin_handshake();
        let token = token.or_else(|| capabilities.has_resumption.then(|| "00".repeat(32)));
        let input = Vec::new();
        self.session.accepted(
            AcceptedStream {
                framer,
                input,
                token,
                capabilities,
            },
            self.now,
        );
        self.wait(Duration::ZERO);
        true
    }

    /// Input from the component. A command connects first.
    pub fn component_writes(&mut self, bytes: &[u8]) {
        if self.session.awaits_component() {
            self.session.attach(&self.header);
        }
        if self.session.wants_component_input() {
            self.session.component_input(bytes, self.now);
        }
        self.wait(Duration::ZERO);
    }

    /// The component half-closes its socket, or closes it if `is_reset`.
    pub fn component_closes(&mut self, is_reset: bool) {
        if is_reset {
            self.session.component_gone(self.now);
        }
        self.session.component_closed(self.now);
        self.wait(Duration::ZERO);
    }

    /// Input from the node.
    pub fn node_writes(&mut self, bytes: &[u8]) {
        if self.session.wants_node_input() {
            self.session.node_input(bytes, self.now);
        }
        self.wait(Duration::ZERO);
    }

    /// The connection to the node breaks.
    pub fn node_fails(&mut self) {
        self.session.node_lost("reset".to_owned(), self.now);
        self.wait(Duration::ZERO);
    }

    /// Takes up to `limit` bytes of the output for the component.
    pub fn component_reads(&mut self, limit: usize) -> Vec<u8> {
        let bytes = self.session.for_component();
        let bytes = bytes.get(..limit).unwrap_or(bytes).to_vec();
        if !bytes.is_empty() {
            self.session.wrote_to_component(bytes.len(), self.now);
        }
        self.wait(Duration::ZERO);
        bytes
    }

    /// Takes the output for the node.
    pub fn node_reads(&mut self) -> Vec<u8> {
        let bytes = self.session.for_node().to_vec();
        self.session.wrote_to_node(bytes.len());
        self.wait(Duration::ZERO);
        bytes
    }

    /// Lets `time` pass.
    pub fn wait(&mut self, time: Duration) {
        self.now += time;
        self.session.advance(self.now);
    }

    /// Whether the session asks for a timer that has expired, which would make its relay spin.
    #[must_use]
    pub fn is_overdue(&self) -> bool {
        !self.session.is_ended() && self.session.deadline().is_some_and(|at| at <= self.now)
    }

    /// Whether the end of the component's stream is queued.
    #[must_use]
    pub fn is_ended(&self) -> bool {
        self.session.is_ended()
    }
}
