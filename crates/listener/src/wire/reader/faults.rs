//! Bounces or skips faulty stanzas.

use std::ops::ControlFlow;

use bytes::{Bytes, BytesMut};

use super::{HEADER, Party, ReadEnd, Reader};
use crate::outbox::Delivery;
use crate::port::ListenerMetrics;
use crate::xmpp::xml::{Framer, Limits, XmlError, XmlErrorKind};
use crate::xmpp::{Stanza, StanzaCondition, StanzaFault, StanzaKind, error_in_place, error_reply};

/// Bytes that most error replies have room in.
const REPLY: usize = 512;

impl<P: Party> Reader<P> {
    /// Rejects a stanza for its content or size.
    pub(super) fn reject_payload(&mut self, buffer: &[u8], stanza: &Stanza, fault: &StanzaFault) {
        let is_broadcast = stanza.kind == StanzaKind::Presence
            && matches!(&*stanza.type_in(buffer), "" | "unavailable");
        if P::SKIPS && is_broadcast {
            // A room removes an occupant that bounces presence, so any other occupant could remove the component.
            self.count_invalid(buffer, stanza, fault);
            ListenerMetrics::add(&self.metrics.faults_unanswered, 1);
            return;
        }
        self.answer(buffer, stanza, fault);
        self.replace_response(buffer, stanza, fault.condition, &fault.text);
    }

    /// Adds an error to the rewritten run in place of a discarded iq response.
    fn replace_response(
        &mut self,
        buffer: &[u8],
        stanza: &Stanza,
        condition: StanzaCondition,
        text: &str,
    ) {
        let (mut error, mut found) = (BytesMut::new(), Vec::new());
        if error_in_place(buffer, stanza, condition, text, &mut error) {
            Framer::for_stanzas(Limits::forwarded())
                .lenient()
                .read_elements(&error, 1, &mut found);
        }
        // The error carries the same addresses, so it must pass the same checks.
        if let Some(found) = found
            .pop()
            .filter(|it| self.party.rule().check(&error, it).is_ok())
        {
            self.rewrite(&error.freeze(), &found);
        }
    }

    fn count_invalid(&self, buffer: &[u8], stanza: &Stanza, fault: &StanzaFault) {
        let meter = self.outbox.meter();
        meter.count_in(1, 0);
        meter.count_refused("invalid", 1);
        if let Some(observer) = meter.observer() {
            observer.invalid(buffer, stanza, fault);
        }
    }

    /// Answers a faulty stanza, unless it must not be answered (contract V1 to V6).
    pub(super) fn answer(&self, buffer: &[u8], stanza: &Stanza, fault: &StanzaFault) {
        self.count_invalid(buffer, stanza, fault);
        let mut reply = BytesMut::with_capacity(REPLY);
        let text = Some(&*fault.text);
        // The copy drops spare capacity, which the outbox budget does not count.
        let answered = error_reply(buffer, stanza, fault.condition, text, &mut reply)
            && self
                .party
                .answer(Delivery::reply(Bytes::copy_from_slice(&reply), 1));
        let count = if answered {
            &self.metrics.stanza_errors
        } else {
            &self.metrics.faults_unanswered
        };
        ListenerMetrics::add(count, 1);
    }

    /// Shows the observer which stanza ends the stream, if its addresses can be read.
    pub(super) fn note_fatal(&mut self, error: &XmlError) {
        let rest = self.buffer.as_slice();
        let rest = rest.get(..HEADER).unwrap_or(rest);
        let head = rest
            .starts_with(b"<")
            .then(|| self.framer.without_content(rest));
        let Some((bytes, head)) = head.flatten() else {
            return;
        };
        if let Some(observer) = self.outbox.meter().observer() {
            observer.fatal(&bytes, &head, error.kind.condition());
        }
        if error.kind == XmlErrorKind::Policy && !self.party.is_for_stream(&bytes, &head) {
            self.replace_response(&bytes, &head, StanzaCondition::PolicyViolation, &error.text);
        }
    }

    /// Whether the stream can go on although `error` is wrong with a stanza.
    pub(super) fn may_skip(&self, error: &XmlError) -> bool {
        let is_stanza = !self.buffer.as_slice().starts_with(b"</");
        // Prosody and ejabberd write `<xml:x/>` in a way that no namespace permits.
        let is_bounded = matches!(error.kind, XmlErrorKind::Policy | XmlErrorKind::Namespace);
        P::SKIPS && is_stanza && is_bounded
    }

    /// Answers the stanza at the front of the buffer, of which nothing is kept.
    pub(super) fn begin_to_skip(&mut self, error: XmlError) -> ControlFlow<ReadEnd> {
        match self.framer.without_content(self.buffer.as_slice()) {
            Some((_, element)) if element.kind == StanzaKind::Other => {
                return ControlFlow::Break(ReadEnd::Xml(error));
            }
            Some((bytes, stanza)) if self.party.is_for_stream(&bytes, &stanza) => {
                self.party.hear(&self.framer, &bytes, &stanza)?;
            }
            Some((bytes, stanza)) => {
                let fault = StanzaFault {
                    condition: match error.kind {
                        XmlErrorKind::Namespace => StanzaCondition::BadRequest,
                        _ => StanzaCondition::PolicyViolation,
                    },
                    text: error.text,
                };
                self.reject_payload(&bytes, &stanza, &fault);
            }
            None => {
                tracing::debug!(reason = %error.text, "A stanza that cannot be answered is dropped");
                ListenerMetrics::add(&self.metrics.faults_unanswered, 1);
            }
        }
        self.party.note_stanza();
        self.skipper = Some(Box::default());
        ControlFlow::Continue(())
    }

    /// Drops what belongs to a stanza that goes no further. True: nothing of one is left to come.
    pub(super) fn skip(&mut self) -> ControlFlow<ReadEnd, bool> {
        let Some(skipper) = &mut self.skipper else {
            return ControlFlow::Continue(true);
        };
        match skipper.advance(self.buffer.as_slice()) {
            Ok(Some(end)) => {
                drop(self.buffer.split_to(end));
                self.skipper = None;
                ControlFlow::Continue(true)
            }
            Ok(None) => {
                drop(self.buffer.split_to(self.buffer.as_slice().len()));
                ControlFlow::Continue(false)
            }
            Err(error) => ControlFlow::Break(ReadEnd::Xml(error)),
        }
    }
}
