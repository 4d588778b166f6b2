use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::fault::{HostEnd, HostFault};
use super::probes::{ProbeId, Probes};
use crate::component::RouteSession;
use crate::outbox::Delivery;
use crate::wire::{Party, ReadEnd, note_stream_error};
use crate::xmpp::xml::Framer;
use crate::xmpp::{Domain, SenderRule, Stanza, Tree, jid};

/// Routes what such a server sends.
pub trait HostRouter: RouteSession {
    /// Routes an error reply to one of its stanzas, which may go to it or elsewhere.
    fn reply(&self, reply: Delivery);

    /// Takes a probe of `domain` that another connection sent, and that the server returned on this one.
    fn pass_probe(&self, _domain: &Domain, _probe: Bytes) {}
}

/// The server whose component we are, as one that sends: for its users, and for all whom it federates with.
pub(super) struct Host<S> {
    pub(super) rule: SenderRule,
    pub(super) session: S,
    /// With what it has ended the stream.
    pub(super) last_words: Option<HostEnd>,
    pub(super) probes: Option<Arc<Probes>>,
}

impl<S: HostRouter> Party for Host<S> {
    // One user's stanza must not cost the others their connection.
    const SKIPS: bool = true;

    fn is_for_stream(&mut self, buffer: &[u8], element: &Stanza) -> bool {
        element.is_stream_error()
            || self
                .probes
                .as_ref()
                .is_some_and(|it| it.recognises(buffer, element))
    }

    fn hear(&mut self, framer: &Framer, buffer: &[u8], element: &Stanza) -> ControlFlow<ReadEnd> {
        let mut alone = BytesMut::new();
        framer.rewrite(buffer, element, &mut alone);
        if !element.is_stream_error() {
            let probe = self.probes.as_ref().zip(ProbeId::of(buffer, element));
            if !probe.is_some_and(|(probes, id)| probes.receive(id))
                && let Ok(domain) = jid::prepared_domain(element.recipient_in(buffer))
            {
                self.session.pass_probe(&domain, alone.freeze());
            }
            return ControlFlow::Continue(());
        }
        note_stream_error(buffer, element);
        self.last_words = Tree::read(&alone).map(|error| {
            let reason = format!("the server ended the stream: {}", error.error_words());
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

    fn answer(&self, reply: Delivery) -> bool {
        self.session.reply(reply);
        true
    }
}
