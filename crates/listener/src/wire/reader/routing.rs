//! Frames the buffered input, and passes its valid stanzas to the session.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use tokio::task::yield_now;

use super::{Party, ReadEnd, Reader, Rewritten};
use crate::guard::is_turn_over;
use crate::outbox::Share;
use crate::port::ListenerMetrics;
use crate::wire::session::RouteSession;
use crate::xmpp::xml::Outcome;
use crate::xmpp::{Passage, Stanza, StanzaBatch};

/// Stanzas framed before they are routed.
const BATCH: usize = 256;
/// The same while much waits in all outboxes together: each may cause a reply of some hundred bytes
/// before the replies are looked at.
const SMALL_BATCH: usize = 16;
/// About what the boxed futures of a blocked reader take.
const FUTURES: usize = 4 * 1024;

impl<P: Party> Reader<P> {
    /// Deals with the complete stanzas in the buffer, one batch of them.
    pub(super) async fn route_buffered(&mut self) -> ControlFlow<ReadEnd, Outcome> {
        let mut stanzas = std::mem::take(&mut self.stanzas);
        let most = match self.outbox.is_strained() {
            true => SMALL_BATCH,
            false => BATCH,
        };
        let progress = self
            .framer
            .read_elements(self.buffer.as_slice(), most, &mut stanzas);
        let chunk = self.buffer.split_to(progress.consumed);
        self.outbox.meter().count_in(0, chunk.len() as u64);
        let batch = stanzas.capacity() * size_of::<Stanza>();
        self.share.set(self.input_size() + batch + FUTURES);
        if !stanzas.is_empty() {
            ListenerMetrics::add(&self.metrics.stanzas_in, stanzas.len() as u64);
            // Boxed, like the other futures that an idle connection does not need.
            Box::pin(self.forward(&chunk, &stanzas)).await?;
            stanzas.clear();
        }
        self.stanzas = stanzas;
        ControlFlow::Continue(progress.outcome)
    }

    /// Routes `stanzas`, which lie in `chunk`, in their order, in runs as long as possible. Where an
    /// element ends the stream, what is behind it is not looked at.
    async fn forward(&mut self, chunk: &Bytes, stanzas: &[Stanza]) -> ControlFlow<ReadEnd> {
        // Those from here on are fine as they are, and wait to be routed together.
        let (mut start, mut passed) = (0, None);
        for (index, stanza) in stanzas.iter().enumerate() {
            if self.party.uncertain() == Some(0) {
                self.route_rewritten().await;
                self.route(chunk, &stanzas[start..index]).await;
                start = index;
                self.party.end_uncertain();
            }
            if self.party.is_for_stream(chunk, stanza) {
                self.route_rewritten().await;
                self.route(chunk, &stanzas[start..index]).await;
                start = index + 1;
                self.party.session().flush().await;
                self.party.hear(&self.framer, chunk, stanza)?;
                continue;
            }
            self.party.note_stanza();
            if self.framer.needs_rewrite(stanza) {
                self.route(chunk, &stanzas[start..index]).await;
                start = index + 1;
                self.rewrite(chunk, stanza);
                continue;
            }
            if !self.rewritten.stanzas.is_empty() {
                self.route_rewritten().await;
            }
            let checked = self.party.rule().check_after(chunk, stanza, passed);
            if matches!(checked, Ok(Passage::AsItIs)) {
                passed = Some(stanza);
                continue;
            }
            self.route(chunk, &stanzas[start..index]).await;
            start = index + 1;
            match checked {
                Ok(_) => self.rewrite(chunk, stanza),
                Err(fault) if stanza.is_hazardous() => self.reject_payload(chunk, stanza, &fault),
                Err(fault) => self.answer(chunk, stanza, &fault),
            }
            // An answer is much more work than a stanza of four bytes.
            if is_turn_over() {
                yield_now().await;
            }
        }
        self.route_rewritten().await;
        self.route(chunk, &stanzas[start..]).await;
        ControlFlow::Continue(())
    }

    /// Adds `stanza` to the rewritten run, unless it is faulty.
    pub(super) fn rewrite(&mut self, chunk: &Bytes, stanza: &Stanza) {
        let start = self.rewritten.bytes.len();
        let rewritten = self
            .framer
            .rewrite(chunk, stanza, &mut self.rewritten.bytes);
        // What the stream header adds is paid for like what has been read (contract G3).
        let added = rewritten.span.len().saturating_sub(stanza.span.len());
        self.shaper.charge(added);
        match self.party.rule().check(&self.rewritten.bytes, &rewritten) {
            Ok(_) => self.rewritten.stanzas.push(rewritten),
            Err(fault) => {
                self.answer(&self.rewritten.bytes, &rewritten, &fault);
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
        if self.party.uncertain().is_some() {
            return self.party.session().bounce_uncertain(batch);
        }
        self.has_fed = true;
        self.party.session().feed(batch).await;
    }
}
