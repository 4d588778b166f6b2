use std::ops::ControlFlow;
use std::sync::Arc;

use crate::component::router::RouteSession;
use crate::outbox::{Delivery, Outbox};
use crate::wire::{Party, ReadEnd, note_stream_error};
use crate::xmpp::xml::Framer;
use crate::xmpp::{Passage, SenderRule, Stanza, StanzaFault};

/// A component on its open stream, as one that sends.
pub(super) struct Speaker<S> {
    pub(super) rule: SenderRule,
    pub(super) session: S,
    pub(super) outbox: Arc<Outbox>,
}

impl<S: RouteSession> Party for Speaker<S> {
    fn is_for_stream(&mut self, _: &[u8], element: &Stanza) -> bool {
        element.is_stream_error()
    }

    fn hear(&mut self, _: &Framer, buffer: &[u8], element: &Stanza) -> ControlFlow<ReadEnd> {
        note_stream_error(buffer, element);
        ControlFlow::Break(ReadEnd::Ended)
    }

    fn check(&self, buffer: &[u8], stanza: &Stanza) -> Result<Passage, StanzaFault> {
        self.rule.check(buffer, stanza)
    }

    fn session(&mut self) -> &mut impl RouteSession {
        &mut self.session
    }

    fn answer(&self, reply: Delivery) -> bool {
        self.outbox.push_reply(reply).is_ok()
    }
}
