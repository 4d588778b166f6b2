//! Acknowledges a peer's stanzas by count (XEP-0198), on a stream whose output the peer does not
//! count.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep};

use super::schedule::AckResponses;
use super::stanza_acks::ack_element;
use crate::outbox::{Delivery, DeliverySink, Ledger, Outbox, Sender};

/// The handle that the reader and the writer of a stream share.
#[derive(Clone)]
pub(crate) struct Responder(Arc<Mutex<State>>);

struct State {
    responses: AckResponses,
    timer: Pin<Box<Sleep>>,
    writer: Option<Waker>,
}

impl Responder {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Mutex::new(State {
            responses: AckResponses::default(),
            timer: Box::pin(sleep(Duration::ZERO)),
            writer: None,
        })))
    }

    /// Acknowledges the first `count` stanzas once `markers` and all earlier ones have no strong
    /// references.
    pub(crate) fn respond(&self, count: u32, markers: Vec<Weak<Sender>>) {
        let (mut state, now) = (self.0.lock(), Instant::now());
        let earlier = state.responses.requested();
        for marker in markers {
            state.responses.request((earlier, 0), marker, now);
        }
        state.responses.request((count, 0), Weak::new(), now);
        let writer = state.writer.take();
        drop(state);
        writer.into_iter().for_each(Waker::wake);
    }

    /// Queues an acknowledgement in `ledger` if one is due. It follows the bounces in `outbox`.
    pub(crate) fn poll(&self, cx: &mut Context<'_>, ledger: &mut Ledger, outbox: &Outbox) {
        let (state, now) = (&mut *self.0.lock(), Instant::now());
        state.writer = Some(cx.waker().clone());
        let responses = &mut state.responses;
        let (before, replies) = (responses.acknowledged(), || {
            outbox.stanzas_until_last_reply()
        });
        responses.advance(ledger.queued_stanzas(), replies, |_| true, now);
        if responses.acknowledged() != before {
            let ack = ack_element(responses.acknowledged());
            ledger.push(Delivery::reply(ack.into(), 0));
        }
        // With unwritten output, the writer calls again after it has written that.
        if let Some(at) = responses.next_poll(now).filter(|_| ledger.is_written()) {
            state.timer.as_mut().reset(at);
            if state.timer.as_mut().poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
        }
    }
}
