use std::ops::ControlFlow;

use bytes::BytesMut;

use crate::component::RouteSession;
use crate::outbox::Delivery;
use crate::wire::{Party, ReadEnd, note_stream_error};
use crate::xmpp::xml::Framer;
use crate::xmpp::{Passage, SenderRule, Stanza, StanzaFault, Tree};

/// Routes what such a server sends.
pub trait HostRouter: RouteSession {
    /// Routes an error reply to one of its stanzas, which may go to it or elsewhere.
    fn reply(&self, reply: Delivery);
}

/// The server whose component we are, as one that sends: for its users, and for all whom it federates with.
pub(super) struct Host<S> {
    pub(super) rule: SenderRule,
    pub(super) session: S,
    /// With what it has ended the stream.
    pub(super) last_words: Option<String>,
}

impl<S: HostRouter> Party for Host<S> {
    // One user's stanza must not cost the others their connection.
    const SKIPS: bool = true;

    fn is_for_stream(&mut self, _: &[u8], element: &Stanza) -> bool {
        element.is_stream_error()
    }

    fn hear(&mut self, framer: &Framer, buffer: &[u8], element: &Stanza) -> ControlFlow<ReadEnd> {
        note_stream_error(buffer, element);
        let mut alone = BytesMut::new();
        framer.rewrite(buffer, element, &mut alone);
        self.last_words = Tree::read(&alone).map(|error| error.error_words());
        ControlFlow::Break(ReadEnd::Ended)
    }

    fn check(&self, buffer: &[u8], stanza: &Stanza) -> Result<Passage, StanzaFault> {
        self.rule.check(buffer, stanza)
    }

    fn session(&mut self) -> &mut impl RouteSession {
        &mut self.session
    }

    fn answer(&self, reply: Delivery) -> bool {
        self.session.reply(reply);
        true
    }
}
