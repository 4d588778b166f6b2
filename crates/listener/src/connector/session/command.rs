//! The session of a supervised command, which starts before the command and outlasts its
//! connections.

use std::time::Duration;

use bytes::BytesMut;
use tokio::time::Instant;

use super::elements::ElementReader;
use super::inbound::InboundBuffer;
use super::lease::CommandLease;
use super::{
    CommandSocket, CommandState, ComponentReadState, ConnectorSession, InputMode, Phase,
    StreamReset,
};
use crate::component::HANDSHAKE;
use crate::connector::failure::StreamFailure;
use crate::connector::header::ComponentHeader;
use crate::meter::{COMMAND_NOT_CONNECTED, COMMAND_NOT_RUNNING};
use crate::outbox::GAP_TEXT;
use crate::xmpp::StanzaCondition;

/// Up to this size, waiting stanzas are acknowledged, so that the node's `write_timeout` does not
/// end a standby.
const MAX_ACKNOWLEDGED: usize = 4 * 1024 * 1024;

/// How long a command may keep its connection, and send on it, after the stream error `reset`.
const RESET_TIMEOUT: Duration = Duration::from_secs(1);

impl CommandState {
    /// What the node is told. It learns at once that the command has connected or left, because it
    /// judges pings by that.
    pub(super) fn problem(&self) -> Option<&str> {
        let problem = self.unfitness.as_deref();
        let says_unconnected = problem.is_some_and(|text| text.contains(COMMAND_NOT_CONNECTED));
        match (self.socket, says_unconnected) {
            (CommandSocket::Open, true) => None,
            (CommandSocket::Absent, false) if self.has_left => Some(COMMAND_NOT_CONNECTED),
            _ => problem,
        }
    }

    /// A command without a connection is about to log in anyway.
    pub(super) fn reconnect(&mut self, now: Instant) {
        if self.socket == CommandSocket::Open {
            self.reset.get_or_insert(StreamReset {
                close_at: now + RESET_TIMEOUT,
                is_error_queued: false,
            });
        }
    }
}

impl ConnectorSession {
    /// Registers an instance for a command that is not running yet.
    pub(in crate::connector) fn for_command(
        header: ComponentHeader,
        timeout: Duration,
        now: Instant,
    ) -> Self {
        Self {
            inbound: InboundBuffer::with_boundaries(),
            command: Some(CommandState::default()),
            ..Self::new(header, timeout, now)
        }
    }

    pub(in crate::connector) fn lease(&self) -> Option<CommandLease> {
        self.command.as_ref()?.lease
    }

    /// The machine was suspended for this long, which `now` omits. Call it before passing on input
    /// that was read afterwards.
    pub(in crate::connector) fn suspended(&mut self, duration: Duration) {
        let Some(command) = &mut self.command else {
            return;
        };
        command.lease = command.lease.map(|it| it.after_suspend(duration));
        command.is_handshake_stale = true;
        if let Some((link, _)) = &mut self.link {
            link.lease = link.lease.map(|it| it.after_suspend(duration));
            link.clock.suspended(duration);
        }
    }

    /// Whether this or an earlier run of the command has replied to a ping.
    pub(in crate::connector) const fn has_ping_history(&self) -> bool {
        self.has_replied || self.has_history
    }

    /// Takes [`Self::has_ping_history`] of the previous instance.
    pub(in crate::connector) const fn inherit(&mut self, has_ping_history: bool) {
        self.has_history = has_ping_history;
    }

    pub(in crate::connector) fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// Whether [`Self::attach`] may be called.
    pub(in crate::connector) fn awaits_component(&self) -> bool {
        self.socket() == Some(CommandSocket::Absent)
            && self.phase == Phase::Running
            && self.input_mode == InputMode::Forward
    }

    /// The command has connected with `header`, and has proved its secret.
    pub(in crate::connector) fn attach(&mut self, header: &ComponentHeader) {
        if let Some(command) = &mut self.command {
            (command.socket, command.has_left) = (CommandSocket::Open, false);
            self.keepalive_at = None;
            self.input = ElementReader::new(header.framer());
            self.inbound.set_first(HANDSHAKE.into());
        }
    }

    /// If the command has ended its connection, the bytes to close it with.
    pub(in crate::connector) fn take_closing_bytes(&mut self) -> Option<BytesMut> {
        self.command.as_mut()?.closing_bytes.take()
    }

    /// Asks the node to drain the instance within `limit`.
    pub(in crate::connector) fn drain(&mut self, limit: Duration, now: Instant) {
        match &mut self.command {
            Some(command) if self.link.is_some() => command.drain = Some(limit),
            _ => self.finish(now),
        }
    }

    /// Sets the problem that each node of this session is told.
    pub(in crate::connector) fn set_unfitness(&mut self, unfitness: Option<String>) {
        if let Some(command) = &mut self.command {
            command.unfitness = unfitness;
        }
    }

    /// Ends the instance. Nothing more is forwarded from the command, and the stanzas that wait for
    /// it bounce.
    pub(in crate::connector) fn finish(&mut self, now: Instant) {
        if self.phase == Phase::Running && !self.is_within_stanza() {
            self.inbound.take_all();
            let waiting = self.inbound.take_unbounced();
            ElementReader::new(self.header.framer()).read(&waiting, |element| {
                let condition = StanzaCondition::RemoteServerTimeout;
                let bounce = element.bounce(condition, COMMAND_NOT_RUNNING);
                if !bounce.is_empty() {
                    self.outbound.push(&bounce);
                }
            });
        }
        self.inbound.close();
        (self.input_mode, self.reading) = (InputMode::Closed, ComponentReadState::Stopped);
        self.begin_close(now);
    }

    pub(super) fn socket(&self) -> Option<CommandSocket> {
        self.command.as_ref().map(|it| it.socket)
    }

    /// The command's connection has ended, with `failure` if that was its fault. The instance
    /// continues.
    pub(super) fn detach(&mut self, failure: Option<StreamFailure>, now: Instant) {
        self.input_mode = InputMode::Forward;
        // The node has the start of a stanza that will never end.
        if self.is_within_stanza() {
            self.finish(now);
        }
        let mut closing_bytes = failure.map(|it| it.to_xml()).unwrap_or_default();
        closing_bytes.extend_from_slice(b"</stream:stream>");
        if let Some(command) = &mut self.command {
            (command.socket, command.closing_bytes) = (CommandSocket::Absent, Some(closing_bytes));
            (command.has_left, command.reset) = (true, None);
        }
        self.input = ElementReader::new(self.header.framer());
        self.inbound.skip_partly_written();
    }

    /// Whether the command has been told to end its connection.
    pub(in crate::connector) fn is_resetting(&self) -> bool {
        self.command.as_ref().is_some_and(|it| it.reset.is_some())
    }

    pub(super) fn advance_reset(&mut self, now: Instant) {
        let may_detach = self.may_detach();
        let Some(command) = &mut self.command else {
            return;
        };
        match &mut command.reset {
            Some(_) if !may_detach => command.reset = None,
            Some(reset) if now >= reset.close_at => self.detach(None, now),
            Some(reset) if !reset.is_error_queued && self.inbound.begun().is_empty() => {
                reset.is_error_queued = true;
                let error = StreamFailure::new("reset", GAP_TEXT).to_xml();
                self.inbound.set_first(error.freeze());
            }
            _ => {}
        }
    }

    pub(super) fn acknowledge_waiting(&mut self) {
        if self.awaits_component() && self.inbound.len() <= MAX_ACKNOWLEDGED {
            self.inbound.take_all();
        }
    }
}
