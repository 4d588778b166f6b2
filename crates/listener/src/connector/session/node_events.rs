//! A session's side towards the nodes: when it needs one, and how it handles a node's input.

use tokio::time::Instant;

use super::component_events::{MAX_ERRORS, ROUND_TRIP};
use super::elements::{ElementReader, RS};
use super::lease::NodeClock;
use super::link::{Heartbeats, NodeLink};
use super::{
    AcceptedStream, ComponentReadState, ConnectorSession, DialReason, InputMode, MAX_INBOUND, Phase,
};
use crate::component::{HANDSHAKE, PingKey, ResumeToken};
use crate::connector::failure::StreamFailure;
use crate::xmpp::Tree;
use crate::xmpp::xml::Outcome;

/// Without acknowledgements, only TCP can slow the node down.
const MAX_PLAIN_INBOUND: usize = 128 * 1024;

impl ConnectorSession {
    /// Whether to look for a node. A handshake that was sent must be completed even if this becomes
    /// `None`.
    pub(in crate::connector) fn need(&self) -> Option<DialReason> {
        match &self.link {
            _ if !self.is_active() => None,
            None => Some(DialReason::Disconnected),
            Some((link, _)) if link.is_silent() => Some(DialReason::Silent),
            Some((link, _)) if link.is_stale() && self.has_command() => Some(DialReason::Silent),
            Some((link, _)) => link.is_isolated().then_some(DialReason::Isolated),
        }
    }

    /// False once the session needs no node any more.
    pub(in crate::connector) const fn is_active(&self) -> bool {
        matches!(self.phase, Phase::Starting | Phase::Running)
    }

    /// A handshake is about to be sent. Returns the token to resume with.
    pub(in crate::connector) fn begin_handshake(&mut self) -> Option<String> {
        if let Some((link, _)) = &mut self.link {
            link.may_be_fenced = true;
        }
        if let Some(command) = &mut self.command {
            command.is_handshake_stale = false;
        }
        self.handshakes = self.handshakes.saturating_add(1);
        self.token.clone()
    }

    /// The `rooms` attribute for a resumption.
    pub(in crate::connector) fn rooms(&self) -> &str {
        &self.rooms
    }

    /// The search for a node has begun before the session, and that time counts.
    pub(in crate::connector) const fn set_offline_since(&mut self, since: Instant) {
        self.offline_since = Some(since);
    }

    /// An attempt has failed, and the search continues.
    pub(in crate::connector) fn attempt_failed(&mut self, cause: String) {
        self.cause = cause;
    }

    /// A node has accepted the handshake. Its connection replaces the previous one.
    pub(in crate::connector) fn accepted(&mut self, accepted: AcceptedStream, now: Instant) {
        match self.phase {
            Phase::Starting if self.has_command() => {}
            Phase::Starting => {
                self.inbound.set_first(HANDSHAKE.into());
                self.close_by = None;
                if let ComponentReadState::InDoubt(until) = &mut self.reading {
                    *until = now + ROUND_TRIP;
                }
            }
            Phase::Running => self.inbound.repeats.expect(now),
            Phase::Bouncing { .. } | Phase::Ended => return,
        }
        let is_resumption = self.token.is_some();
        self.phase = Phase::Running;
        (self.token, self.capabilities) = (accepted.token, accepted.capabilities);
        let token = self.token.as_deref().and_then(ResumeToken::from_hex);
        self.ping_key = token.as_ref().map(PingKey::of);
        self.inbound.restart();
        if self.reading == ComponentReadState::Stopped {
            self.inbound.close();
        }
        let mut link = NodeLink::new(self.token.is_some(), &self.outbound, now);
        if self.capabilities.takes_heartbeats {
            let heartbeats = match self.has_command() {
                true => Heartbeats::Always,
                false => Heartbeats::DuringInput,
            };
            link.start_heartbeats(heartbeats, now);
        }
        if link.is_resumable && self.has_ping_history() {
            let name = if self.has_replied {
                "responsive"
            } else {
                "history"
            };
            link.unwritten
                .push(format!("<{name} xmlns='{RS}'/>").as_bytes());
        }
        if let Some(command) = &self.command
            && command.is_handshake_stale
        {
            link.clock = NodeClock::Unknown;
        }
        link.may_be_fenced = std::mem::take(&mut self.handshakes) > 1 && is_resumption;
        self.link = Some((link, ElementReader::new(accepted.framer)));
        // The start of a stanza may already exceed this node's limit.
        self.component_input(&[], now);
        self.node_input(&accepted.input, now);
        if self.has_command() && self.token.is_none() && self.is_active() {
            self.fail_with(StreamFailure::no_token());
            self.finish(now);
        }
    }

    /// The nodes have refused the handshake permanently.
    pub(in crate::connector) fn refused(&mut self, failure: StreamFailure, now: Instant) {
        // A session that is closing resumes only to end its instance.
        if self.input_mode == InputMode::Forward || self.phase == Phase::Starting {
            self.fail_with(failure);
        }
        self.abort(now);
    }

    pub(in crate::connector) const fn has_node(&self) -> bool {
        self.link.is_some()
    }

    pub(in crate::connector) fn wants_node_input(&self) -> bool {
        match self.token {
            _ if self.reading == ComponentReadState::Stopped => true,
            // A node does not hold back bounces for their acknowledgement.
            Some(_) => {
                self.inbound.len() < MAX_INBOUND && self.inbound.unread_errors() <= MAX_ERRORS
            }
            None => self.inbound.len() < MAX_PLAIN_INBOUND,
        }
    }

    pub(in crate::connector) fn node_input(&mut self, bytes: &[u8], now: Instant) {
        let Some((link, elements)) = &mut self.link else {
            return;
        };
        link.note_activity(now);
        link.clock.note_input(now);
        if !bytes.is_empty() && bytes.trim_ascii().is_empty() && elements.incomplete().is_empty() {
            self.keepalive_at = self.keepalive_at.and(Some(now));
        }
        let mut failure = None;
        let outcome = elements.read(bytes, |element| {
            if failure.is_none() {
                failure = link.receive(element, (&mut self.inbound, &mut self.outbound), now);
            }
        });
        link.note_input(bytes.len(), !elements.incomplete().is_empty(), now);
        if let (Some(command), Some(lease)) = (&mut self.command, link.lease) {
            command.lease = Some(lease.following(command.lease, now));
        }
        if let Some(rooms) = link.rooms.take() {
            self.rooms = rooms;
        }
        if std::mem::take(&mut link.must_reconnect)
            && let Some(command) = &mut self.command
        {
            command.reconnect(now);
        }
        match (failure, outcome) {
            (Some(failure), _) => {
                let is_fence = failure.is_conflict() && link.may_be_fenced;
                if failure.is_timeout() && link.is_resumable {
                    self.inbound.drop_untaken();
                }
                if link.is_resumable
                    && (failure.is_temporary() || is_fence)
                    && !failure.is_timeout()
                {
                    return self.node_lost(failure.to_string(), now);
                }
                self.fail_with(failure);
                self.node_ended();
            }
            (None, Outcome::End) if link.is_ending() || !link.is_resumable => self.node_ended(),
            (None, Outcome::End) => self.node_lost("the node ended the stream".to_owned(), now),
            (None, Outcome::Error(error)) => self.node_lost(format!("invalid XML: {error}"), now),
            (None, Outcome::More | Outcome::Limit) => {}
        }
    }

    /// More of an incomplete TLS record has arrived.
    pub(in crate::connector) fn node_input_pending(&mut self, now: Instant) {
        if let Some((link, _)) = &mut self.link {
            link.note_activity(now);
            link.note_input(0, false, now);
        }
    }

    /// The key with which to ask the node for leases on a second connection, while that is needed.
    pub(in crate::connector) fn late_leases(&self, now: Instant) -> Option<&str> {
        self.link.as_ref()?.0.late_leases(now)
    }

    /// Takes an element of the connection for the current [`Self::late_leases`].
    pub(in crate::connector) fn lease_input(&mut self, element: &Tree, now: Instant) {
        if let (Some(command), Some((link, _))) = (&mut self.command, &mut self.link) {
            link.receive_copy(element, now);
            let lease = link.lease.map(|it| it.following(command.lease, now));
            command.lease = lease.or(command.lease);
        }
    }

    /// The connection to the node has ended, and the instance may not have.
    pub(in crate::connector) fn node_lost(&mut self, cause: String, now: Instant) {
        let Some((link, _)) = self.link.take() else {
            return;
        };
        self.cause = cause;
        if !link.is_resumable {
            let text = format!("The connection to the node was lost: {}", self.cause);
            self.refused(StreamFailure::no_node(text), now);
        }
    }

    /// The node has ended the instance, after it has handled or discarded what it was sent.
    fn node_ended(&mut self) {
        if self.begun() > 0 {
            self.outbound.send();
        }
        self.outbound.forget(usize::MAX);
        self.end();
    }

    pub(in crate::connector) fn for_node(&self) -> &[u8] {
        let link = self.link.as_ref();
        link.map_or(&[], |(link, _)| link.unwritten.as_slice())
    }

    pub(in crate::connector) fn wrote_to_node(&mut self, count: usize) {
        if let Some((link, _)) = &mut self.link {
            link.unwritten.consume(count);
        }
    }
}
