//! Frames the buffered input, passes valid stanzas to the session, and bounces or skips the others.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::task::yield_now;

use super::{HEADER_READ_SIZE, Reader, Rewritten};
use crate::guard::is_turn_over;
use crate::outbox::{Delivery, Share};
use crate::port::ListenerMetrics;
use crate::wire::handler::{ReadEnd, RouteSession, StreamHandler};
use crate::xmpp::xml::{Framer, Limits, Outcome, XmlError, XmlErrorKind};
use crate::xmpp::{
    Forwarding, Stanza, StanzaBatch, StanzaCondition, StanzaFault, StanzaKind, error_in_place,
    error_reply,
};

/// The approximate size of a blocked reader's boxed futures.
const FUTURES_SIZE: usize = 4 * 1024;

impl<H: StreamHandler> Reader<H> {
    /// Processes one batch of complete stanzas from the buffer.
    pub(super) async fn route_buffered(&mut self) -> ControlFlow<ReadEnd, Outcome> {
        let mut stanzas = std::mem::take(&mut self.stanzas);
        let max_stanzas = self.outbox.budget().batch_limit();
        let progress = self
            .framer
            .read_elements(self.buffer.as_slice(), max_stanzas, &mut stanzas);
        let chunk = self.buffer.split_to(progress.consumed);
        self.has_waited &= chunk.is_empty();
        self.outbox.meter().count_in(0, chunk.len() as u64);
        let batch = stanzas.capacity() * size_of::<Stanza>();
        self.share.set(self.input_size() + batch + FUTURES_SIZE);
        if !stanzas.is_empty() {
            ListenerMetrics::add(&self.metrics.stanzas_in, stanzas.len() as u64);
            // Boxed, like the other futures that an idle connection does not need.
            Box::pin(self.forward(&chunk, &stanzas)).await?;
            stanzas.clear();
        }
        self.stanzas = stanzas;
        ControlFlow::Continue(progress.outcome)
    }

    /// Routes `stanzas`, which refer to `chunk`, in order and in the longest possible runs. Ignores
    /// everything after an element that ends the stream.
    async fn forward(&mut self, chunk: &Bytes, stanzas: &[Stanza]) -> ControlFlow<ReadEnd> {
        // The stanzas from `start` on need no change, and wait to be routed together.
        let (mut start, mut passed) = (0, None);
        for (index, stanza) in stanzas.iter().enumerate() {
            if self.handler.uncertain() == Some(0) {
                self.route_rewritten().await;
                self.route(chunk, &stanzas[start..index]).await;
                start = index;
                self.handler.end_uncertain();
            }
            if self.handler.is_for_stream(chunk, stanza) {
                self.route_rewritten().await;
                self.route(chunk, &stanzas[start..index]).await;
                start = index + 1;
                self.handler.session().flush().await;
                self.handler.handle_element(&self.framer, chunk, stanza)?;
                continue;
            }
            self.handler.note_stanza();
            self.handler.inspect(chunk, stanza);
            if self.framer.needs_rewrite(stanza) {
                self.route(chunk, &stanzas[start..index]).await;
                start = index + 1;
                self.rewrite(chunk, stanza);
                continue;
            }
            if !self.rewritten.stanzas.is_empty() {
                self.route_rewritten().await;
            }
            let checked = self.check(chunk, stanza, passed);
            if matches!(checked, Ok(Forwarding::AsItIs)) {
                passed = Some(stanza);
                continue;
            }
            self.route(chunk, &stanzas[start..index]).await;
            start = index + 1;
            match checked {
                Ok(_) => self.rewrite(chunk, stanza),
                Err(fault) if stanza.is_hazardous() => self.reject_payload(chunk, stanza, &fault),
                Err(fault) => self.bounce(chunk, stanza, &fault),
            }
            // A bounce costs far more than the four bytes that can cause it.
            if is_turn_over() {
                yield_now().await;
            }
        }
        self.route_rewritten().await;
        self.route(chunk, &stanzas[start..]).await;
        if self.handler.uncertain() == Some(0) {
            self.handler.end_uncertain();
        }
        ControlFlow::Continue(())
    }

    /// `passed` is an earlier stanza in `buffer` that passed unchanged.
    #[inline]
    fn check(
        &self,
        buffer: &[u8],
        stanza: &Stanza,
        passed: Option<&Stanza>,
    ) -> Result<Forwarding, StanzaFault> {
        let forwarding = self.handler.rule().check_after(buffer, stanza, passed)?;
        self.handler
            .veto(buffer, stanza)
            .map_or(Ok(forwarding), Err)
    }

    /// Adds `stanza` to the rewritten run, unless it is faulty.
    fn rewrite(&mut self, chunk: &Bytes, stanza: &Stanza) {
        let start = self.rewritten.bytes.len();
        let rewritten = self
            .framer
            .rewrite(chunk, stanza, &mut self.rewritten.bytes);
        // Bytes inherited from the stream header count against the rate limit (contract G3).
        let added = rewritten.span.len().saturating_sub(stanza.span.len());
        self.shaper.charge(added);
        match self.check(&self.rewritten.bytes, &rewritten, None) {
            Ok(_) => self.rewritten.stanzas.push(rewritten),
            Err(fault) => {
                self.bounce(&self.rewritten.bytes, &rewritten, &fault);
                self.rewritten.bytes.truncate(start);
            }
        }
    }

    pub(super) async fn route_rewritten(&mut self) {
        if self.rewritten.stanzas.is_empty() {
            return;
        }
        let Rewritten { bytes, stanzas } = std::mem::take(&mut self.rewritten);
        let mut share = Share::new(Arc::clone(self.outbox.account()));
        share.set(bytes.capacity() + stanzas.capacity() * size_of::<Stanza>());
        Box::pin(self.route(&bytes.freeze(), &stanzas)).await;
    }

    async fn route(&mut self, bytes: &Bytes, stanzas: &[Stanza]) {
        if stanzas.is_empty() {
            return;
        }
        let (batch, meter) = (StanzaBatch { bytes, stanzas }, self.outbox.meter());
        meter.count_in(stanzas.len() as u64, 0);
        if let Some(observer) = meter.observer() {
            observer.received(batch);
        }
        if self.handler.uncertain().is_some() {
            return self.handler.session().bounce_uncertain(batch);
        }
        self.has_fed = true;
        self.handler.session().feed(batch).await;
    }
}

/// Enough for most error replies.
const REPLY_CAPACITY: usize = 512;

impl<H: StreamHandler> Reader<H> {
    /// Rejects a stanza for its content or size.
    fn reject_payload(&mut self, buffer: &[u8], stanza: &Stanza, fault: &StanzaFault) {
        let is_broadcast = stanza.kind == StanzaKind::Presence
            && matches!(&*stanza.type_in(buffer), "" | "unavailable");
        if H::SKIPS_OVERSIZED && is_broadcast {
            // A room removes an occupant that bounces presence, so any other occupant could remove
            // the component.
            self.count_invalid(buffer, stanza, fault);
            ListenerMetrics::add(&self.metrics.faults_unanswered, 1);
            return;
        }
        self.bounce(buffer, stanza, fault);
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
            .filter(|it| self.check(&error, it, None).is_ok())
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

    /// Bounces an invalid stanza, unless it must not get a reply (contract V1 to V6).
    fn bounce(&self, buffer: &[u8], stanza: &Stanza, fault: &StanzaFault) {
        self.count_invalid(buffer, stanza, fault);
        let mut reply = BytesMut::with_capacity(REPLY_CAPACITY);
        let text = Some(&*fault.text);
        // The copy drops spare capacity, which the outbox budget does not count.
        let bounced = error_reply(buffer, stanza, fault.condition, text, &mut reply)
            && self
                .handler
                .send_bounce(Delivery::reply(Bytes::copy_from_slice(&reply), 1));
        let count = if bounced {
            &self.metrics.stanza_errors
        } else {
            &self.metrics.faults_unanswered
        };
        ListenerMetrics::add(count, 1);
    }

    /// Reports the stanza that ends the stream to the observer, if its addresses can be read.
    pub(super) fn note_fatal(&mut self, error: &XmlError) {
        let rest = self.buffer.as_slice();
        let rest = rest.get(..HEADER_READ_SIZE).unwrap_or(rest);
        let head = rest
            .starts_with(b"<")
            .then(|| self.framer.without_content(rest));
        let Some((bytes, head)) = head.flatten() else {
            return;
        };
        if let Some(observer) = self.outbox.meter().observer() {
            observer.fatal(&bytes, &head, error.kind.condition());
        }
        if error.kind == XmlErrorKind::Policy && !self.handler.is_for_stream(&bytes, &head) {
            self.replace_response(&bytes, &head, StanzaCondition::PolicyViolation, &error.text);
        }
    }

    /// Whether the stream can continue after the stanza that caused `error`.
    pub(super) fn may_skip(&self, error: &XmlError) -> bool {
        let is_stanza = !self.buffer.as_slice().starts_with(b"</");
        // Prosody and ejabberd write `<xml:x/>` in a way that no namespace permits.
        let is_bounded = matches!(error.kind, XmlErrorKind::Policy | XmlErrorKind::Namespace);
        H::SKIPS_OVERSIZED && is_stanza && is_bounded
    }

    /// Bounces the stanza at the front of the buffer, and starts to discard it.
    pub(super) fn start_skip(&mut self, error: XmlError) -> ControlFlow<ReadEnd> {
        match self.framer.without_content(self.buffer.as_slice()) {
            Some((_, element)) if element.kind == StanzaKind::Other => {
                return ControlFlow::Break(ReadEnd::Xml(error));
            }
            Some((bytes, stanza)) if self.handler.is_for_stream(&bytes, &stanza) => {
                self.handler.handle_element(&self.framer, &bytes, &stanza)?;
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
        self.handler.note_stanza();
        self.skipper = Some(Box::default());
        self.has_waited = false;
        ControlFlow::Continue(())
    }

    /// Discards the buffered bytes of a skipped stanza. True if no more of it is to come.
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
