//! A session's side towards its component: handles input, and detects when the component has
//! stopped reading.

use std::time::Duration;

use tokio::time::Instant;

use super::elements::FramedElement;
use super::link::MAX_UNACKNOWLEDGED;
use super::{
    BACKLOG_PAUSE, CommandSocket, ComponentReadState, ConnectorSession, InputMode,
    LAST_ACK_TIMEOUT, MAX_INBOUND, NOT_DELIVERED, Phase,
};
use crate::connector::failure::COMPONENT_DROPPED;
use crate::connector::failure::StreamFailure;
use crate::timers::{KEEPALIVE, SESSION_STOP_TIMEOUT};
use crate::xmpp::xml::{Outcome, XmlError};
use crate::xmpp::{StanzaCondition, StanzaFault};

/// The component is not read while this much waits for a node.
const MAX_WAITING: usize = 1024 * 1024;
/// The component is not read while it leaves this many bytes of errors unread. A node has the same
/// limit.
pub(super) const MAX_ERRORS: usize = 5 * 1024 * 1024;
/// A read of this size indicates a backlog.
const BACKLOG_READ: usize = 4096;
/// A closed socket responds to a write within this time.
pub(super) const ROUND_TRIP: Duration = Duration::from_millis(100);

impl ConnectorSession {
    /// False means backpressure.
    pub(in crate::connector) fn wants_component_input(&self) -> bool {
        let incomplete = self.input.incomplete().len() - self.begun();
        let has_room = match self.input_mode {
            InputMode::Forward => {
                self.outbound.waiting().len() <= MAX_WAITING
                    && incomplete <= self.max_buffered()
                    && self.inbound.unread_errors() <= MAX_ERRORS
            }
            InputMode::Bounce => incomplete <= MAX_WAITING && self.inbound.len() < MAX_INBOUND,
            InputMode::Closed => return false,
        };
        has_room || self.is_gone()
    }

    /// A longer incomplete stanza goes to the node in pieces, so that the node's limits apply.
    /// Nothing else can be sent until it is complete, not even an acknowledgement.
    pub(super) fn max_buffered(&self) -> usize {
        match self.capabilities.max_stanza_size {
            Some(_) => MAX_UNACKNOWLEDGED,
            None => MAX_WAITING,
        }
    }

    pub(in crate::connector) fn component_input(&mut self, bytes: &[u8], now: Instant) {
        if let Phase::Bouncing { until, limit } = &mut self.phase
            && bytes.len() >= BACKLOG_READ
        {
            *until = (now + BACKLOG_PAUSE).min(*limit);
        }
        if self.input_mode == InputMode::Closed {
            return;
        }
        let (mut is_begun, may_detach) = (self.is_within_stanza(), self.may_detach());
        let is_gone = self.is_gone();
        self.input.set_max_size(self.capabilities.max_stanza_size);
        let outcome = self.input.read(bytes, |element| {
            let stanza = element.stanza;
            self.has_replied |= self
                .ping_key
                .is_some_and(|key| key.reply_in(element.buffer, stanza).is_some());
            match self.input_mode {
                InputMode::Closed => {}
                _ if std::mem::take(&mut is_begun) => self.outbound.push(element.bytes()),
                _ if stanza.is_stream_error() => self.input_mode = InputMode::Closed,
                InputMode::Bounce => {
                    self.undelivered += 1;
                    let condition = StanzaCondition::RemoteServerTimeout;
                    self.inbound.push(&element.bounce(condition, NOT_DELIVERED));
                }
                InputMode::Forward => match refusal(element, may_detach) {
                    Some(_) if is_gone => {}
                    Some(StanzaFault { condition, text }) => {
                        self.inbound.push_error(&element.bounce(condition, &text));
                    }
                    // The node has not seen the command's header.
                    None if may_detach => {
                        let (buffer, stanza) = element.standalone();
                        self.outbound.push(stanza.span.of(&buffer));
                    }
                    None => self.outbound.push(element.bytes()),
                },
            }
        });
        match outcome {
            Outcome::More | Outcome::Limit if self.input_mode != InputMode::Closed => {}
            Outcome::Error(error) if self.input_mode != InputMode::Closed => {
                self.reject(&error, now)
            }
            _ if may_detach => self.detach(None, now),
            _ => self.close_input(now),
        }
    }

    /// Ends the component's stream as the node would.
    fn reject(&mut self, error: &XmlError, now: Instant) {
        if self.input_mode == InputMode::Forward
            && !self.is_within_stanza()
            && let Some(substitute) = self.input.substitute(error)
        {
            self.outbound.push(&substitute);
        }
        let failure = StreamFailure::new(error.kind.condition().into(), error.to_string());
        if self.may_detach() {
            return self.detach(Some(failure), now);
        }
        self.fail_with_fault(failure);
        self.close_input(now);
    }

    fn fail_with_fault(&mut self, failure: StreamFailure) {
        self.is_at_fault |= self.failure.is_none();
        self.fail_with(failure);
    }

    fn close_input(&mut self, now: Instant) {
        self.input_mode = InputMode::Closed;
        if self.reading != ComponentReadState::Stopped {
            self.await_ack_until.get_or_insert(now + LAST_ACK_TIMEOUT);
        }
    }

    /// The component has shut its socket down for writing, or has closed it. Input may still be
    /// unread.
    pub(in crate::connector) fn component_hung_up(&mut self, now: Instant) {
        if self.has_command() {
            return self.component_gone(now);
        }
        if self.reading == ComponentReadState::Open && self.is_active() {
            self.reading = ComponentReadState::InDoubt(now + ROUND_TRIP);
            self.inbound.set_in_doubt(true);
            self.inbound.push(b" ");
            self.limit_start(now);
        }
    }

    /// Whether to report a reset of the component's connection.
    pub(in crate::connector) const fn is_component_hung_up(&self) -> bool {
        matches!(
            self.reading,
            ComponentReadState::InDoubt(_) | ComponentReadState::HalfClosed
        )
    }

    /// The component reads nothing more. Input may still be unread.
    pub(in crate::connector) fn component_gone(&mut self, now: Instant) {
        if let Some(command) = &mut self.command {
            command.socket = CommandSocket::HungUp;
            return;
        }
        (self.reading, self.await_ack_until) = (ComponentReadState::Stopped, None);
        if self.token.is_some() {
            self.inbound.close();
        }
        self.limit_start(now);
    }

    /// A component that has left is registered only for the stanzas that it has pipelined, and only
    /// if that is quick.
    fn limit_start(&mut self, now: Instant) {
        match (self.phase, self.outbound.len()) {
            (Phase::Starting, 0) => self.end(),
            (Phase::Starting, _) => drop(self.close_by.get_or_insert(now + SESSION_STOP_TIMEOUT)),
            _ => {}
        }
    }

    /// The component's input has ended.
    pub(in crate::connector) fn component_closed(&mut self, now: Instant) {
        if self.may_detach() {
            return self.detach(None, now);
        }
        if self.input_mode == InputMode::Forward {
            self.explain(COMPONENT_DROPPED);
        }
        self.close_input(now);
        self.component_hung_up(now);
    }

    pub(in crate::connector) fn for_component(&self) -> &[u8] {
        match self.socket() {
            _ if self.phase == Phase::Starting => &[],
            Some(CommandSocket::Open) if self.is_resetting() => self.inbound.begun(),
            None | Some(CommandSocket::Open) => self.inbound.unwritten(),
            Some(CommandSocket::Absent | CommandSocket::HungUp) => &[],
        }
    }

    pub(in crate::connector) fn wrote_to_component(&mut self, count: usize, now: Instant) {
        let before = self.inbound.written();
        self.inbound.wrote(count);
        // `<handshake/>` does not count.
        if self.inbound.written() > before {
            self.keepalive_at = Some(now + KEEPALIVE);
        }
        self.stalled_since = None;
    }

    /// When [`Self::check_reading`] has something to do.
    pub(super) fn reading_deadline(&self) -> Option<Instant> {
        match self.reading {
            _ if self.phase != Phase::Running => None,
            ComponentReadState::InDoubt(until) => Some(until),
            ComponentReadState::Open | ComponentReadState::HalfClosed => {
                Some(self.stalled_since? + self.capabilities.write_timeout?)
            }
            ComponentReadState::Stopped => None,
        }
    }

    /// The node's `write_timeout` covers only its own stanzas, and only until they are
    /// acknowledged.
    pub(super) fn check_reading(&mut self, now: Instant) {
        let is_waiting = !self.for_component().is_empty();
        self.stalled_since = is_waiting.then(|| self.stalled_since.unwrap_or(now));
        if matches!(self.reading, ComponentReadState::InDoubt(_))
            && self.reading_deadline().is_some_and(|at| at <= now)
        {
            self.reading = ComponentReadState::HalfClosed;
            self.inbound.set_in_doubt(false);
        }
        if self.reading_deadline().is_none_or(|at| now < at) {
            return;
        }
        let text = "The component read nothing within write_timeout";
        self.fail_with_fault(StreamFailure::new("connection-timeout", text));
        if self.has_command() {
            return self.finish(now);
        }
        if self.token.is_some() {
            self.inbound.drop_untaken();
        }
        (self.input_mode, self.reading) = (InputMode::Closed, ComponentReadState::Stopped);
    }

    /// Whether the component's socket is closed, so that the kernel bounds the rest of its input.
    fn is_gone(&self) -> bool {
        self.reading == ComponentReadState::Stopped || self.socket() == Some(CommandSocket::HungUp)
    }

    /// Whether the end of the component's stream leaves the instance running.
    pub(super) fn may_detach(&self) -> bool {
        self.has_command() && self.input_mode == InputMode::Forward
    }
}

/// The error that the node would return, for elements that must not be forwarded: protocol
/// elements, which it would attribute to the connector, and a command's elements that cannot be
/// made self-contained.
fn refusal(element: &FramedElement<'_>, is_from_command: bool) -> Option<StanzaFault> {
    let is_kept =
        is_from_command && element.stanza.is_hazardous() || element.as_control().is_some();
    is_kept.then(|| StanzaFault::from_structure(element.stanza))?
}
