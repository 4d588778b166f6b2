//! Splits a stream's bytes into top-level elements.

use bytes::BytesMut;

use super::fifo::Fifo;
pub(super) use crate::component::RS;
use crate::xmpp::xml::{Framer, Outcome};
use crate::xmpp::{Stanza, StanzaCondition, StanzaKind, Tree, error_reply};

/// The namespace of XEP-0198.
pub(in crate::connector) const SM: &str = "urn:xmpp:sm:3";

pub(super) struct Elements {
    framer: Framer,
    buffer: Fifo,
    /// A reply to a node's ping was among them.
    pub(super) has_ping_reply: bool,
}

/// One complete element.
pub(super) struct Element<'a> {
    framer: &'a Framer,
    /// The buffer that the spans of `stanza` refer to.
    pub(super) buffer: &'a [u8],
    pub(super) stanza: &'a Stanza,
}

impl Elements {
    /// `framer` has read the stream's header.
    pub(super) fn new(framer: Framer) -> Self {
        Self {
            framer,
            buffer: Fifo::default(),
            has_ping_reply: false,
        }
    }

    /// Continues with another stream of the same component.
    pub(super) fn restart(&mut self, framer: Framer) {
        (self.framer, self.buffer) = (framer, Fifo::default());
    }

    /// Appends `bytes` and passes each complete element to `each`.
    pub(super) fn read(&mut self, bytes: &[u8], mut each: impl FnMut(&Element<'_>)) -> Outcome {
        self.buffer.push(bytes);
        let (buffer, mut found) = (self.buffer.as_slice(), Vec::new());
        let progress = self.framer.read_elements(buffer, usize::MAX, &mut found);
        for stanza in &found {
            self.has_ping_reply |= crate::component::PingReply::of(buffer, stanza).is_some();
            each(&Element {
                framer: &self.framer,
                buffer,
                stanza,
            });
        }
        self.buffer.consume(progress.consumed);
        progress.outcome
    }

    /// The start of an element whose end has not arrived.
    pub(super) fn incomplete(&self) -> &[u8] {
        self.buffer.as_slice()
    }
}

impl Element<'_> {
    pub(super) fn bytes(&self) -> &[u8] {
        self.stanza.span.of(self.buffer)
    }

    /// The element with the prefixes and the language that it inherits from its stream's header.
    pub(super) fn standalone(&self) -> BytesMut {
        let mut alone = BytesMut::new();
        self.framer.rewrite(self.buffer, self.stanza, &mut alone);
        alone
    }

    /// The element, if it is a stream error or belongs to the resumption protocol. All others count as stanzas.
    pub(super) fn as_control(&self) -> Option<Tree> {
        if self.stanza.kind != StanzaKind::Other {
            return None;
        }
        Tree::read(&self.standalone())
            .filter(|tree| self.stanza.is_stream_error() || [SM, RS].contains(&tree.namespace()))
    }

    /// The error reply. Empty for errors and iq results.
    pub(super) fn bounce(&self, condition: StanzaCondition, text: &str) -> BytesMut {
        let (mut alone, mut reply) = (BytesMut::new(), BytesMut::new());
        let stanza = self.framer.rewrite(self.buffer, self.stanza, &mut alone);
        error_reply(&alone, &stanza, condition, Some(text), &mut reply);
        reply
    }
}
