//! Splits a stream's bytes into top-level elements.

use std::borrow::Cow;

use bytes::BytesMut;

use super::fifo::Fifo;
pub(super) use crate::component::RS;
use crate::xmpp::xml::{Framer, Outcome, XmlError, XmlErrorKind};
use crate::xmpp::{Stanza, StanzaCondition, StanzaKind, Tree, error_in_place, error_reply};

/// The namespace of XEP-0198.
pub(in crate::connector) const SM: &str = "urn:xmpp:sm:3";
/// The addresses of an invalid element are searched for in this many bytes.
const MAX_START_TAG: usize = 4096;

pub(super) struct ElementReader {
    framer: Framer,
    buffer: Fifo,
}

/// One complete element.
pub(super) struct FramedElement<'a> {
    framer: &'a Framer,
    /// The buffer that the spans of `stanza` refer to.
    pub(super) buffer: &'a [u8],
    pub(super) stanza: &'a Stanza,
}

impl ElementReader {
    /// `framer` has read the stream's header.
    pub(super) fn new(framer: Framer) -> Self {
        Self {
            framer,
            buffer: Fifo::default(),
        }
    }

    pub(super) fn set_max_size(&mut self, bytes: Option<u32>) {
        self.framer.limits.max_stanza_size = bytes.unwrap_or(u32::MAX);
    }

    /// Appends `bytes` and passes each complete element to `each`.
    pub(super) fn read(
        &mut self,
        bytes: &[u8],
        mut each: impl FnMut(&FramedElement<'_>),
    ) -> Outcome {
        self.buffer.push(bytes);
        let (buffer, mut found) = (self.buffer.as_slice(), Vec::new());
        let progress = self.framer.read_elements(buffer, usize::MAX, &mut found);
        for stanza in &found {
            each(&FramedElement {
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

    /// If the element that exceeds a limit is an iq response, the error that its requester gets
    /// instead (contract V5).
    pub(super) fn substitute(&mut self, error: &XmlError) -> Option<BytesMut> {
        let rest = Some(self.buffer.as_slice()).filter(|it| it.starts_with(b"<"));
        let rest = rest.filter(|_| error.kind == XmlErrorKind::Policy)?;
        let head = rest.get(..MAX_START_TAG).unwrap_or(rest);
        let ((bytes, head), mut out) = (self.framer.without_content(head)?, BytesMut::new());
        let condition = StanzaCondition::PolicyViolation;
        error_in_place(&bytes, &head, condition, &error.text, &mut out).then_some(out)
    }
}

impl FramedElement<'_> {
    pub(super) fn bytes(&self) -> &[u8] {
        self.stanza.span.of(self.buffer)
    }

    /// The element with the prefixes and the language that it inherits from its stream's header. A
    /// hazardous one stays as it is, because that could multiply its size.
    pub(super) fn standalone(&self) -> (Cow<'_, [u8]>, Stanza) {
        if !self.framer.needs_rewrite(self.stanza) && !self.stanza.is_stream_error() {
            return (self.buffer.into(), *self.stanza);
        }
        let mut standalone = BytesMut::new();
        let stanza = self
            .framer
            .rewrite(self.buffer, self.stanza, &mut standalone);
        (Vec::from(standalone).into(), stanza)
    }

    /// The element, if it is a stream error or belongs to the resumption protocol. All others count
    /// as stanzas.
    pub(super) fn as_control(&self) -> Option<Tree> {
        if self.stanza.kind != StanzaKind::Other {
            return None;
        }
        let (buffer, stanza) = self.standalone();
        Tree::read(stanza.span.of(&buffer))
            .filter(|tree| self.stanza.is_stream_error() || [SM, RS].contains(&tree.namespace()))
    }

    /// The error reply. Empty for errors and iq results.
    pub(super) fn bounce(&self, condition: StanzaCondition, text: &str) -> BytesMut {
        let ((buffer, stanza), mut reply) = (self.standalone(), BytesMut::new());
        error_reply(&buffer, &stanza, condition, Some(text), &mut reply);
        reply
    }
}
