//! Puts pings between the stanzas that the writer takes.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Waker};

use tokio::time::{Instant, Sleep, sleep_until};

use super::Pings;
use crate::outbox::{Delivery, Ledger, Progress, Sink, Unconfirmed};
use crate::wire::Prober;

impl Pings {
    pub(in crate::component::connection) fn prober(self: &Arc<Self>) -> Box<dyn Prober> {
        Box::new(Writing {
            pings: Arc::clone(self),
            timer: Box::pin(sleep_until(Instant::now())),
        })
    }
}

struct Writing {
    pings: Arc<Pings>,
    timer: Pin<Box<Sleep>>,
}

impl Prober for Writing {
    fn unconfirmed(&self) -> Arc<Unconfirmed> {
        Arc::clone(&self.pings.unconfirmed)
    }

    /// Waiting for replies that the node does not read could deadlock. The oldest stanzas count as handled instead.
    fn is_paused(&self, waker: &Waker) -> bool {
        let mut state = self.pings.state.lock();
        state.writer = Some(waker.clone());
        let open = state.position.since(state.schedule.confirmed());
        !state.is_off
            && !state.is_blocked
            && state.schedule.replied_at().is_some()
            && !self.pings.unconfirmed.has_room(open.stanzas, open.bytes)
    }

    fn queue(&mut self, delivery: Delivery, ledger: &mut Ledger) {
        let (lengths, now) = (delivery.stanza_lengths(), Instant::now());
        let state = &mut *self.pings.state.lock();
        // The ledger drops the deliveries that their sending node has revoked.
        if ledger.is_written() {
            state.position.stanzas = ledger.written_stanzas();
        }
        let mut end = state.position;
        end.stanzas += u64::from(delivery.count);
        end.bytes += delivery.bytes.len() as u64;
        if state.is_off {
            state.position = end;
            return ledger.push(delivery);
        }
        state.schedule.start();
        // The ping in front of each part, and the size of each part except the last.
        let (mut pings, mut sizes) = (vec![self.pings.next(state, now)], Vec::new());
        let mut part = Progress::default();
        for length in &lengths[..lengths.len().saturating_sub(1)] {
            part.stanzas += 1;
            part.bytes += length;
            state.position.stanzas += 1;
            state.position.bytes += *length as u64;
            if let Some(ping) = self.pings.next(state, now) {
                pings.push(Some(ping));
                sizes.push(std::mem::take(&mut part));
            }
        }
        state.position = end;
        for (ping, part) in pings.into_iter().zip(delivery.split(&sizes)) {
            ping.into_iter().for_each(|it| ledger.push(it));
            ledger.push(part);
        }
    }

    fn poll_probe(&mut self, cx: &mut Context<'_>, ledger: &mut Ledger) {
        let (state, now) = (&mut *self.pings.state.lock(), Instant::now());
        if state.is_off {
            return;
        }
        if let Some(ping) = self.pings.next(state, now) {
            return ledger.push(ping);
        }
        // Otherwise the writer calls again after it has written the queue.
        if ledger.is_written()
            && let Some(at) = state.schedule.due_at(state.position, now)
        {
            if self.timer.deadline() != at {
                self.timer.as_mut().reset(at);
            }
            if self.timer.as_mut().poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
        }
    }
}
