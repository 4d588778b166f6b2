//! One component's session, from its handshake to the end of its stream, without I/O.
//!
//! The caller reports what happened on the sockets, calls [`ConnectorSession::advance`], and then
//! does what the queries ask for. The session does not know how the component or a node was
//! reached.
//!
//! What a session knows about a component that the connector runs.

mod command;
mod component_events;
mod elements;
mod fifo;
mod inbound;
mod lease;
mod link;
mod node_events;
mod repeats;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::BytesMut;
use tokio::time::Instant;

use super::failure::StreamFailure;
use super::header::{ComponentHeader, NodeCapabilities};
use crate::component::PingKey;
use crate::timers::{KEEPALIVE, SESSION_STOP_TIMEOUT};
use crate::xmpp::StanzaCondition;
use crate::xmpp::xml::Framer;
use elements::ElementReader;
use inbound::InboundBuffer;
use link::{NodeLink, OutboundBuffer};

pub(super) use elements::SM;
pub(super) use lease::CommandLease;

/// The node limits unacknowledged bytes. This bounds what adds up over several connections and
/// moves.
const MAX_INBOUND: usize = 32 * 1024 * 1024;
/// How long a node may take to close a plain stream after the connector has.
const PLAIN_CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Without `<end/>`, how long a closing session waits for the node's acknowledgement, which follows
/// its last bounces.
const LAST_ACK_TIMEOUT: Duration = Duration::from_millis(500);
/// A session without a node ends once the component's socket has shown no backlog for this long.
const BACKLOG_PAUSE: Duration = Duration::from_millis(50);
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) const CONNECTOR_STOPPED: &str = "its connector was stopped";
const NOT_DELIVERED: &str = "the connector has no connection to a node";

/// A stream on which a node has accepted the handshake.
pub(super) struct AcceptedStream {
    /// Has already read the node's header.
    pub(super) framer: Framer,
    /// The input that followed the negotiation.
    pub(super) input: Vec<u8>,
    /// `None` for a plain XEP-0114 stream.
    pub(super) token: Option<String>,
    pub(super) capabilities: NodeCapabilities,
}

/// Why the session needs a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DialReason {
    Disconnected,
    Silent,
    Isolated,
}

/// What happens to the component's input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InputMode {
    Forward,
    Bounce,
    Closed,
}

/// Whether the component still reads. A socket that is closed and one that is only shut down for
/// writing differ only in that the first responds to a write with a reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ComponentReadState {
    Open,
    /// It has stopped writing. Without a reset by this time, it is half-closed.
    InDoubt(Instant),
    HalfClosed,
    Stopped,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// No node has accepted the component yet.
    Starting,
    Running,
    /// The instance is lost, and the stanzas that backpressure kept in the socket bounce.
    Bouncing {
        until: Instant,
        limit: Instant,
    },
    /// The end of the component's stream is queued.
    Ended,
}

/// The state of a component that the connector runs.
#[derive(Debug, Default)]
struct CommandState {
    socket: CommandSocket,
    lease: Option<CommandLease>,
    /// The machine was suspended after the latest handshake began.
    is_handshake_stale: bool,
    drain: Option<Duration>,
    /// Why the connector could not take over, or could not move to another node.
    unfitness: Option<String>,
    /// The last bytes for a connection that the command has ended.
    closing_bytes: Option<BytesMut>,
    /// The command has ended its connection, and has no other yet.
    has_left: bool,
    /// Present from a `<reconnect/>` until its connection has ended.
    reset: Option<StreamReset>,
}

/// The end of a command's stream, after which it logs in again within its instance (contract U6).
#[derive(Debug, Clone, Copy)]
struct StreamReset {
    close_at: Instant,
    is_error_queued: bool,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum CommandSocket {
    #[default]
    Absent,
    Open,
    /// Input may still be unread.
    HungUp,
}

/// Buffers the stanzas between one component and its current node.
pub(super) struct ConnectorSession {
    header: ComponentHeader,
    timeout: Duration,
    phase: Phase,
    input: ElementReader,
    input_mode: InputMode,
    reading: ComponentReadState,
    /// Since when the component has taken nothing of what waits for it.
    stalled_since: Option<Instant>,
    inbound: InboundBuffer,
    outbound: OutboundBuffer,
    link: Option<(NodeLink, ElementReader)>,
    token: Option<String>,
    /// The text of the latest `<rooms/>`.
    rooms: String,
    /// The capabilities of the latest node.
    capabilities: NodeCapabilities,
    ping_key: Option<PingKey>,
    /// The component has replied to a ping, which its next node needs to know (contract B6).
    has_replied: bool,
    /// An earlier run of the connector's command has.
    has_history: bool,
    /// Why the last connection ended, or why the last attempt failed.
    cause: String,
    offline_since: Option<Instant>,
    close_by: Option<Instant>,
    await_ack_until: Option<Instant>,
    /// Handshakes since the last one that succeeded. A node may still commit one that has failed.
    handshakes: u32,
    /// `None` until the component has been sent a stanza, because it may never read (contract S11).
    keepalive_at: Option<Instant>,
    /// The error that ends the component's stream. The first one wins.
    failure: Option<StreamFailure>,
    /// That error is the component's fault.
    is_at_fault: bool,
    /// Why the instance is about to end.
    explanation: Option<String>,
    undelivered: usize,
    /// Present if the connector runs the component.
    command: Option<CommandState>,
}

impl ConnectorSession {
    /// The component has proved its secret and waits for `<handshake/>`.
    pub(super) fn new(header: ComponentHeader, timeout: Duration, now: Instant) -> Self {
        Self {
            input: ElementReader::new(header.framer()),
            header,
            timeout,
            phase: Phase::Starting,
            input_mode: InputMode::Forward,
            reading: ComponentReadState::Open,
            stalled_since: None,
            inbound: InboundBuffer::default(),
            outbound: OutboundBuffer::default(),
            link: None,
            token: None,
            rooms: String::new(),
            capabilities: NodeCapabilities::default(),
            ping_key: None,
            has_replied: false,
            has_history: false,
            cause: "no response".to_owned(),
            offline_since: Some(now),
            close_by: None,
            await_ack_until: None,
            handshakes: 0,
            keepalive_at: None,
            failure: None,
            is_at_fault: false,
            explanation: None,
            undelivered: 0,
            command: None,
        }
    }

    pub(super) const fn has_command(&self) -> bool {
        self.command.is_some()
    }

    /// Whether the session only has to end its instance.
    pub(super) fn is_closing(&self) -> bool {
        self.is_active()
            && (self.reading != ComponentReadState::Open || self.input_mode != InputMode::Forward)
    }

    /// Tells the node why the instance is about to end. The first explanation wins.
    pub(super) fn explain(&mut self, why: &str) {
        self.explanation.get_or_insert_with(|| why.to_owned());
    }

    /// The connector is shutting down.
    pub(super) fn stop(&mut self, now: Instant) {
        self.explain(CONNECTOR_STOPPED);
        let text = "The connector is shutting down";
        self.fail_with(StreamFailure::new("system-shutdown", text));
        if self.input_mode == InputMode::Forward {
            self.input_mode = InputMode::Bounce;
        }
        self.begin_close(now);
    }

    fn begin_close(&mut self, now: Instant) {
        self.close_by = Some(now + SESSION_STOP_TIMEOUT);
        self.await_ack_until = Some(now + LAST_ACK_TIMEOUT);
        if self.phase == Phase::Starting {
            self.end();
        }
    }

    /// Whether the node has the start of a stanza whose end has not arrived.
    fn is_within_stanza(&self) -> bool {
        self.begun() > 0 && self.outbound.waiting().is_empty()
    }

    fn begun(&self) -> usize {
        self.link.as_ref().map_or(0, |(link, _)| link.begun)
    }
}

// === time and the end ===

impl ConnectorSession {
    /// Queues what is due. Call it after each event, and at [`Self::deadline`].
    pub(super) fn advance(&mut self, now: Instant) {
        self.await_ack_until.take_if(|until| now >= *until);
        self.advance_reset(now);
        self.acknowledge_waiting();
        self.check_reading(now);
        self.advance_link(now);
        let is_offline = matches!(
            self.need(),
            Some(DialReason::Disconnected | DialReason::Silent)
        );
        self.offline_since = is_offline.then(|| self.offline_since.unwrap_or(now));
        if self.abort_at().is_some_and(|at| now >= at) {
            let (seconds, cause) = (self.timeout.as_secs(), &self.cause);
            let text = format!("No node accepted the connection within {seconds} s: {cause}");
            self.refused(StreamFailure::no_node(text), now);
        }
        match self.phase {
            Phase::Bouncing { until, .. }
                if now >= until || self.input_mode == InputMode::Closed =>
            {
                self.end();
            }
            Phase::Running if self.keepalive_at.is_some_and(|at| now >= at) => {
                self.keepalive_at = Some(now + KEEPALIVE);
                if self.inbound.len() == 0 && !self.awaits_component() {
                    self.inbound.push(b" ");
                }
            }
            _ => {}
        }
    }

    fn advance_link(&mut self, now: Instant) {
        let (is_reading, max_buffered) = (self.wants_node_input(), self.max_buffered());
        let Some((link, _)) = &mut self.link else {
            return;
        };
        // A node that only waits for the last acknowledgement sends no heartbeats.
        if !is_reading || link.is_ending() && self.inbound.has_untaken() {
            link.note_activity(now);
        }
        link.expire(now);
        let incomplete = match self.input.incomplete() {
            start if self.input_mode == InputMode::Forward && start.len() > max_buffered => start,
            _ => &[],
        };
        link.send_stanzas(&mut self.outbound, incomplete);
        if let Some(why) = &self.explanation {
            link.explain(why);
        }
        if self.input_mode != InputMode::Forward && self.outbound.waiting().is_empty() {
            let can_flush = link.can_send_controls();
            let fault = self.failure.as_ref().filter(|_| self.is_at_fault);
            let awaits_ack = self.await_ack_until.is_some() && self.outbound.sent_count() > 0;
            match self.reading {
                ComponentReadState::InDoubt(_) if link.is_resumable => {}
                ComponentReadState::Open | ComponentReadState::HalfClosed if can_flush => {
                    link.end(fault)
                }
                _ if awaits_ack => {}
                _ => {
                    if can_flush && fault.is_some() {
                        link.end(fault);
                    }
                    link.close(&self.header.end_tag(), &mut self.inbound, now);
                }
            }
        }
        link.send_controls(&mut self.inbound, now);
        if let Some(limit) = self.command.as_ref().and_then(|it| it.drain) {
            link.request_drain(limit);
        }
        if let Some(command) = &self.command {
            link.report(command.problem());
        }
        if !link.is_resumable && link.is_closed() && link.unwritten.is_empty() {
            self.close_by.get_or_insert(now + PLAIN_CLOSE_TIMEOUT);
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let own = match self.phase {
            Phase::Running => self.keepalive_at,
            Phase::Bouncing { until, .. } => Some(until),
            Phase::Starting | Phase::Ended => None,
        };
        let link = self.link.as_ref().and_then(|(link, _)| link.deadline());
        let (reading, abort) = (self.reading_deadline(), self.abort_at());
        let reset = self
            .command
            .as_ref()
            .and_then(|it| Some(it.reset?.close_at));
        [own, link, reading, self.await_ack_until, abort, reset]
            .into_iter()
            .flatten()
            .min()
    }

    fn abort_at(&self) -> Option<Instant> {
        let timeout = self.offline_since.map(|since| since + self.timeout);
        let first = [timeout, self.close_by].into_iter().flatten().min();
        first.filter(|_| self.is_active())
    }

    /// True once [`Self::for_component`] holds the end of the stream.
    pub(super) fn is_ended(&self) -> bool {
        self.phase == Phase::Ended
    }

    pub(super) const fn failure(&self) -> Option<&StreamFailure> {
        self.failure.as_ref()
    }

    pub(super) fn cause(&self) -> &str {
        &self.cause
    }

    /// The number of the component's stanzas that no node has taken responsibility for.
    pub(super) const fn undelivered(&self) -> usize {
        self.undelivered
    }

    fn fail_with(&mut self, failure: StreamFailure) {
        self.failure.get_or_insert(failure);
    }

    fn abort(&mut self, now: Instant) {
        match self.phase {
            Phase::Starting => self.end(),
            Phase::Running => {
                self.bounce_outbound();
                if self.input_mode == InputMode::Forward {
                    self.input_mode = InputMode::Bounce;
                }
                self.phase = Phase::Bouncing {
                    until: now + BACKLOG_PAUSE,
                    limit: now + BACKLOG_TIMEOUT,
                };
            }
            Phase::Bouncing { .. } | Phase::Ended => {}
        }
    }

    fn bounce_outbound(&mut self) {
        if self.awaits_component() {
            self.undelivered += self.inbound.pieces();
        }
        self.link = None;
        let outbound = std::mem::take(&mut self.outbound);
        self.undelivered += outbound.len();
        let mut elements = ElementReader::new(self.header.framer());
        for stanzas in [outbound.sent(), outbound.waiting()] {
            elements.read(stanzas, |element| {
                let condition = StanzaCondition::RemoteServerTimeout;
                self.inbound.push(&element.bounce(condition, NOT_DELIVERED));
            });
        }
    }

    fn end(&mut self) {
        match self.phase {
            Phase::Ended => return,
            // Nothing may precede `<handshake/>`.
            Phase::Starting => self.inbound = InboundBuffer::default(),
            Phase::Running | Phase::Bouncing { .. } => self.bounce_outbound(),
        }
        self.phase = Phase::Ended;
        self.input_mode = InputMode::Closed;
        if self.has_command() {
            return;
        }
        if let Some(failure) = &self.failure {
            self.inbound.push(&failure.to_xml());
        }
        self.inbound.push(b"</stream:stream>");
    }
}
