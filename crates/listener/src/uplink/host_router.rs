//! Hands the input of an uplink's connection to the node.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;

use super::acks::{self, InputAcks};
use super::fault::{HostEnd, HostFault};
use super::probes::{ProbeId, Probes};
use crate::component::RouteSession;
use crate::outbox::Delivery;
use crate::wire::{ReadEnd, StreamHandler, note_stream_error};
use crate::xmpp::xml::Framer;
use crate::xmpp::{Domain, SenderRule, Stanza, Tree, jid};

/// Routes the stanzas that an uplink's server sends.
pub trait HostRouter: RouteSession {
    /// Routes an error reply to one of the server's stanzas. It may leave by this connection or by
    /// another route.
    fn reply(&self, reply: Delivery);

    /// Takes a probe of `domain` that another connection sent, and that the server returned on this
    /// one.
    fn pass_probe(&self, _domain: &Domain, _probe: Bytes) {}

    /// The connection was given up as silent. Stanzas may still arrive on it, but they are old.
    fn replaced(&mut self) {}

    /// Whether a bounce may have no way to the server once this connection has closed.
    fn is_last_route(&self) -> bool {
        false
    }

    /// Whether any stanza from the server has neither arrived nor bounced.
    fn has_outstanding(&self) -> bool {
        false
    }

    /// Stops delivering those stanzas. Returns their bounces, and the other replies that wait for
    /// this server.
    fn take_bounces(&mut self) -> Vec<Delivery> {
        Vec::new()
    }
}

/// The reader's handler for an uplink. The server sends for its own users and for those of the
/// servers that it federates with.
pub(super) struct UplinkHandler<S> {
    pub(super) rule: SenderRule,
    pub(super) session: S,
    /// The error with which the server has ended the stream.
    pub(super) stream_error: Option<HostEnd>,
    pub(super) probes: Option<Arc<Probes>>,
    /// `None` unless the server has offered acknowledgements.
    pub(super) acks: Option<InputAcks>,
}

impl<S: HostRouter> StreamHandler for UplinkHandler<S> {
    // One user's invalid stanza must not end the connection for all others.
    const SKIPS_OVERSIZED: bool = true;

    fn is_for_stream(&mut self, buffer: &[u8], element: &Stanza) -> bool {
        element.is_stream_error()
            || (self.acks.as_ref())
                .is_some_and(|it| it.is_outdated || acks::is_request(buffer, element))
            || self
                .probes
                .as_ref()
                .is_some_and(|it| it.recognises(buffer, element))
    }

    fn note_stanza(&mut self) {
        if let Some(acks) = &mut self.acks {
            acks.note_stanza();
        }
    }

    fn check_peer(&mut self, is_hung_up: impl FnOnce() -> bool) {
        if let Some(acks) = &mut self.acks {
            acks.check_server(is_hung_up);
        }
    }

    fn note_idle(&mut self) {
        if let Some(acks) = &mut self.acks {
            acks.idle_since.get_or_insert_with(Instant::now);
        }
    }

    fn handle_element(
        &mut self,
        framer: &Framer,
        buffer: &[u8],
        element: &Stanza,
    ) -> ControlFlow<ReadEnd> {
        if self.acks.as_ref().is_some_and(|it| it.is_outdated) && !element.is_stream_error() {
            return ControlFlow::Continue(());
        }
        if let Some(input) = &self.acks
            && acks::is_request(buffer, element)
        {
            input.respond(&mut self.session);
            return ControlFlow::Continue(());
        }
        let mut standalone = BytesMut::new();
        framer.rewrite(buffer, element, &mut standalone);
        if !element.is_stream_error() {
            self.note_stanza();
            let probe = self.probes.as_ref().zip(ProbeId::of(buffer, element));
            if !probe.is_some_and(|(probes, id)| probes.receive(id))
                && let Ok(domain) = jid::prepared_domain(element.recipient_in(buffer))
            {
                self.session.pass_probe(&domain, standalone.freeze());
            }
            return ControlFlow::Continue(());
        }
        note_stream_error(buffer, element);
        self.stream_error = Tree::read(&standalone).map(|error| {
            let reason = format!("the server ended the stream: {}", error.error_summary());
            HostEnd::new(HostFault::of(&error), reason)
        });
        ControlFlow::Break(ReadEnd::Ended)
    }

    fn rule(&self) -> &SenderRule {
        &self.rule
    }

    fn session(&mut self) -> &mut impl RouteSession {
        &mut self.session
    }

    fn send_bounce(&self, reply: Delivery) -> bool {
        self.session.reply(reply);
        true
    }
}
