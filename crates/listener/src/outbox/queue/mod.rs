//! The operations of an [`Outbox`]: pushing with backpressure, taking by the writer, and closing.

#[cfg(test)]
mod tests;

use std::fmt;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::compactor::{COPIED_BELOW, unshare};
use super::{CloseReason, Delivery, FramedDelivery, Outbox, OutboxState};
use crate::flow::{Budget, OutboxLoad, PushVerdict};
use crate::meter::{Backlog, BlockReason};

/// Small deliveries are copied once this much is queued, so that memory stays proportional to the
/// bytes that the limits count.
const COMPACT_MIN_BYTES: usize = 16 * 1024;
/// They are also copied once this many are queued, because each may hold a whole read buffer.
const COMPACT_MIN_DELIVERIES: usize = 4;
/// A slice of this size wastes little of a read buffer, so it is copied only if it stays queued.
const WHOLE_READ: usize = 56 * 1024;
/// An empty queue keeps capacity for at most this many deliveries.
const IDLE_CAPACITY: usize = 16;
/// A draining queue releases unused capacity above this many deliveries.
const SHRINK_ABOVE: usize = 1024;
/// Bytes charged per stanza beyond its length: about what a bounce adds. This also covers its queue
/// slot.
const BOUNCE_OVERHEAD: usize = 256;
/// Bytes charged for the queue slot of a reply. The queue grows by doubling.
const SLOT_SIZE: usize = 2 * size_of::<(Delivery, Box<[u32]>)>();

/// Receives the deliveries that a writer takes from an outbox.
pub(crate) trait DeliverySink {
    fn has_room(&self) -> bool;
    fn push(&mut self, delivery: Delivery);

    /// `lengths` are those of the stanzas in `delivery`, or empty if they are not known.
    fn push_measured(&mut self, delivery: Delivery, _lengths: &[u32]) {
        self.push(delivery);
    }
}

/// Returns a delivery that an outbox rejected.
#[derive(Debug, thiserror::Error)]
pub enum PushError {
    /// The connection is ending or has ended.
    #[error("the outbox is closed")]
    Closed(Delivery),
    /// The bound for this kind of sender is reached.
    #[error("the outbox is full")]
    Full(Delivery),
}

impl PushError {
    /// The rejected delivery.
    #[must_use]
    pub fn into_delivery(self) -> Delivery {
        match self {
            Self::Closed(delivery) | Self::Full(delivery) => delivery,
        }
    }
}

/// Selects the bound that applies to a push.
#[derive(Clone, Copy)]
enum PushSource {
    Local,
    Peer,
    Reply,
}

// === senders ===

impl Outbox {
    /// Queues a delivery from a local sender.
    ///
    /// # Errors
    ///
    /// [`PushError::Full`] while the outbox is congested: retry after [`Self::wait_for_room`].
    /// [`PushError::Closed`] once it is closed.
    pub fn push(&self, delivery: Delivery) -> Result<(), PushError> {
        self.push_framed(delivery.into())
    }

    /// Like [`Self::push`].
    pub fn push_framed(&self, delivery: FramedDelivery) -> Result<(), PushError> {
        self.push_from(PushSource::Local, delivery)
    }

    /// Queues a delivery from another node, up to the hard limit.
    ///
    /// # Errors
    ///
    /// [`PushError::Full`] at the hard limit, and [`PushError::Closed`] once the outbox is closed.
    pub fn push_from_peer(&self, delivery: impl Into<FramedDelivery>) -> Result<(), PushError> {
        self.push_from(PushSource::Peer, delivery.into())
    }

    /// Queues an error reply. It always fits: the component's own input causes the replies, and is
    /// not read while [`Self::is_overfull`].
    ///
    /// # Errors
    ///
    /// Returns the reply once the outbox is closed.
    pub fn push_reply(&self, reply: Delivery) -> Result<(), Delivery> {
        self.push_from(PushSource::Reply, reply.into())
            .map_err(PushError::into_delivery)
    }

    /// Waits until [`Self::push`] would accept a delivery of `bytes`, or the outbox is closed. This
    /// reserves nothing, so the next push can still fail.
    pub async fn wait_for_room(&self, bytes: usize) {
        self.wait_while(Self::is_congested).await;
        if !self.budget().fits(bytes) {
            Box::pin(self.wait_for_memory(bytes)).await;
        }
    }

    async fn wait_for_memory(&self, bytes: usize) {
        tokio::select! {
            biased;
            _ = self.closed() => {}
            () = self.account.wait_for_memory(bytes, || self.budget().fits(bytes)) => {}
        }
    }

    /// Waits until the outbox is no longer [overfull](Self::is_overfull), or is closed.
    pub async fn wait_for_reply_room(&self) {
        self.wait_while(Self::is_overfull).await;
    }

    /// True from the moment the soft limit is reached until half of it has drained.
    #[must_use]
    pub fn is_congested(&self) -> bool {
        self.congested.load(Ordering::Acquire)
    }

    /// True when [`Self::push_from_peer`] fails whatever the memory budget.
    #[must_use]
    pub fn is_at_hard_limit(&self) -> bool {
        self.is_congested() && self.load(&self.state.lock()).is_at_hard_limit()
    }

    /// True when there is no backlog that stanzas which can wait would add to.
    #[must_use]
    pub fn is_clear(&self) -> bool {
        self.load(&self.state.lock()).is_clear()
    }

    /// True when replies have reached the hard limit or this outbox's part of the budget. The
    /// connection should not be read until it has consumed them.
    #[must_use]
    pub fn is_overfull(&self) -> bool {
        self.is_congested() && {
            let state = self.state.lock();
            let (load, needs_input) = (self.load(&state), self.needs_input.load(Ordering::Relaxed));
            state.closed.is_none() && self.budget().has_too_many_replies(load, needs_input)
        }
    }

    #[inline]
    pub(crate) fn budget(&self) -> Budget {
        self.account.budget()
    }

    #[inline]
    fn load(&self, state: &OutboxState) -> OutboxLoad {
        OutboxLoad {
            limits: self.limits,
            is_congested: self.is_congested(),
            bytes: state.bytes,
            cost: state.cost,
            replies: state.replies,
            taken: state.taken,
            taken_replies: state.taken_replies,
        }
    }

    /// Whether the reader is busy, and was last blocked by its own replies. A writer that waited
    /// for input then would deadlock.
    pub(crate) fn is_reader_behind_replies(&self) -> bool {
        self.is_reader_busy() && self.meter.block_reason() == Some(BlockReason::Replies)
    }

    /// Whether the connection's reader may complete a large stanza on a loan.
    pub(crate) fn may_borrow_for_input(&self) -> bool {
        let awaited = self.awaited.load(Ordering::Relaxed);
        self.budget()
            .may_lend_for_input(awaited, self.queued_bytes())
    }

    fn push_from(&self, source: PushSource, delivery: FramedDelivery) -> Result<(), PushError> {
        // Only a writer that expects replies puts pings between the stanzas of a delivery.
        let lengths = match delivery.known_stanzas() {
            Some(stanzas @ [_, _, ..]) if self.needs_input.load(Ordering::Relaxed) => stanzas
                .iter()
                .map(|stanza| stanza.span.len() as u32)
                .collect(),
            _ => Box::default(),
        };
        let mut delivery = delivery.into_delivery();
        let writer = {
            let mut state = self.state.lock();
            if state.closed.is_some() {
                return Err(PushError::Closed(delivery));
            }
            let (budget, length) = (self.budget(), delivery.bytes.len());
            let verdict = match source {
                PushSource::Local => budget.admit_local(self.load(&state), length),
                PushSource::Peer => budget.admit_from_peer(self.load(&state), length),
                PushSource::Reply => budget.admit_always(length),
            };
            if verdict == PushVerdict::Refuse {
                return Err(PushError::Full(delivery));
            }
            state.compact(&mut delivery.bytes, budget);
            if verdict == PushVerdict::TakeOnLoan {
                delivery.bytes = self.account.lend(delivery.bytes);
            }
            state.push(delivery, lengths);
            if self.budget().congests(self.load(&state)) {
                self.set_congested(true);
            }
            state.writer.take()
        };
        if let Some(writer) = writer {
            writer.wake();
        }
        Ok(())
    }

    fn set_congested(&self, is_congested: bool) {
        if self.congested.swap(is_congested, Ordering::AcqRel) != is_congested {
            self.meter.set_full(is_congested);
        }
    }

    async fn wait_while(&self, blocked: impl Fn(&Self) -> bool) {
        loop {
            let mut notified = pin!(self.room.notified());
            notified.as_mut().enable();
            if !blocked(self) {
                return;
            }
            notified.await;
        }
    }
}

// === the writer ===

impl Outbox {
    pub(crate) fn poll_take_into(
        &self,
        writer: &Waker,
        batch: &mut impl DeliverySink,
    ) -> Poll<bool> {
        let (taken, relieved) = {
            let mut state = self.state.lock();
            state.stalled = Backlog::default();
            state.is_draining = true;
            let taken = if state.queue.is_empty() {
                (state.taken, state.taken_replies) = (0, 0);
                state.share.set(0);
                if state.closed.is_some() {
                    return Poll::Ready(false);
                }
                state.writer = Some(writer.clone());
                Poll::Pending
            } else {
                state.take_into(batch);
                Poll::Ready(true)
            };
            let relieved = self.is_congested() && self.budget().relieves(self.load(&state));
            if relieved {
                self.set_congested(false);
            }
            (taken, relieved)
        };
        if relieved {
            self.room.notify_waiters();
        }
        taken
    }

    /// Moves deliveries into `batch` while it has room. False when the outbox is closed and empty.
    /// Only one task may wait, because a second would replace its waker.
    #[cfg(test)]
    pub(crate) async fn take_into(&self, batch: &mut impl DeliverySink) -> bool {
        std::future::poll_fn(|cx| self.poll_take_into(cx.waker(), batch)).await
    }

    /// Records what the writer still holds when the socket is full.
    pub(crate) fn note_stalled(&self, unwritten: Backlog) {
        let mut state = self.state.lock();
        state.stalled = unwritten;
        state.is_draining = false;
    }

    /// Frees spare capacity, and the read buffers that the queue of a stalled writer keeps alive.
    pub(crate) fn unshare(&self) {
        let state = &mut *self.state.lock();
        state.queue.shrink_to_fit();
        if !state.is_draining && std::mem::take(&mut state.has_slices) {
            state
                .queue
                .iter_mut()
                .for_each(|(it, _)| unshare(&mut it.bytes));
        }
    }

    /// Notes that the writer waits for acknowledgements in the stream, so a few replies must not
    /// stop the reader.
    pub(crate) fn note_needs_input(&self) {
        self.needs_input.store(true, Ordering::Relaxed);
    }

    /// Records how many written bytes wait for an acknowledgement in the stream.
    pub(crate) fn note_awaited(&self, bytes: usize) {
        self.awaited.store(bytes, Ordering::Relaxed);
    }

    /// Waits until the writer holds a batch and nothing was written for `time`. A queue that the
    /// writer has not taken proves nothing, because the node may have been too busy to run it.
    pub(crate) async fn until_stalled(&self, time: Duration) {
        loop {
            let written = self.meter.bytes_out();
            sleep(time).await;
            if self.state.lock().taken > 0 && self.meter.bytes_out() == written {
                return;
            }
        }
    }

    /// The queued stanzas up to and including the last reply.
    pub(crate) fn stanzas_until_last_reply(&self) -> u64 {
        let state = self.state.lock();
        if state.replies == 0 {
            return 0;
        }
        let ahead = state
            .queue
            .iter()
            .rev()
            .skip_while(|(it, _)| !it.is_reply());
        ahead.map(|(it, _)| u64::from(it.count)).sum()
    }

    /// The queued bytes, excluding those that the writer has taken.
    #[must_use]
    pub fn queued_bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// The queued deliveries, plus those that a stalled writer holds. Takes linear time.
    #[must_use]
    pub fn backlog(&self) -> Backlog {
        let state = self.state.lock();
        state.stalled + state.queue.iter().map(|(it, _)| it.backlog()).sum()
    }
}

// === closing ===

impl Outbox {
    /// Rejects further pushes. The writer flushes the queue, and then the connection ends. Returns
    /// false, and keeps the first reason, if the outbox was already closed.
    pub fn close(&self, reason: CloseReason) -> bool {
        let writer = {
            let mut state = self.state.lock();
            if state.closed.is_some() {
                return false;
            }
            state.closed = Some(reason);
            self.set_congested(false);
            state.writer.take()
        };
        self.closed.notify_waiters();
        self.room.notify_waiters();
        if let Some(writer) = writer {
            writer.wake();
        }
        true
    }

    /// Closes it with the stream error `reset` and `text`. The component stays authorised, so its
    /// last input is routed.
    pub fn reset(&self, text: &'static str) {
        let mut state = self.state.lock();
        if state.closed.is_none() {
            state.reset_text = Some(text);
        }
        drop(state);
        self.close(CloseReason::Reset);
    }

    /// Says why the connection is about to end, for the log. The first explanation wins.
    pub fn explain(&self, why: &str) {
        let mut state = self.state.lock();
        if state.closed.is_none() {
            state.explanation.get_or_insert_with(|| why.into());
        }
    }

    /// See [`Self::explain`].
    #[must_use]
    pub fn explanation(&self) -> Option<String> {
        self.state.lock().explanation.as_deref().map(str::to_owned)
    }

    pub(crate) fn reset_text(&self) -> Option<&'static str> {
        self.state.lock().reset_text
    }

    /// Why the outbox was closed, if it was.
    #[must_use]
    pub fn close_reason(&self) -> Option<CloseReason> {
        self.state.lock().closed
    }

    /// Waits until the outbox is closed.
    pub async fn closed(&self) -> CloseReason {
        loop {
            let mut notified = pin!(self.closed.notified());
            notified.as_mut().enable();
            if let Some(reason) = self.close_reason() {
                return reason;
            }
            notified.await;
        }
    }

    /// Closes the outbox if it is open, and returns the deliveries that are still queued.
    #[must_use = "every stanza in it needs an outcome (contract D1)"]
    pub fn finish(&self) -> Vec<Delivery> {
        self.close(CloseReason::Ended);
        let mut state = self.state.lock();
        (state.bytes, state.replies, state.cost) = (0, 0, 0);
        state.share.set(0);
        state.compactor.shrink();
        let queue = std::mem::take(&mut state.queue);
        queue.into_iter().map(|(it, _)| it).collect()
    }

    /// True once the connection has ended and every accepted stanza was written or returned to the
    /// [`Router`](crate::Router). Only then can newer stanzas go to another connection without
    /// overtaking (contract D2).
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.settled.load(Ordering::Acquire)
    }

    /// Marks the outbox as [settled](Self::is_settled).
    pub fn settle(&self) {
        self.settled.store(true, Ordering::Release);
        self.room.notify_waiters();
    }

    /// Waits until the outbox [is settled](Self::is_settled).
    pub async fn settled(&self) {
        self.wait_while(|outbox| !outbox.is_settled()).await;
    }
}

impl fmt::Debug for Outbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The queue is omitted, because its deliveries may refer back to this outbox.
        f.debug_struct("Outbox")
            .field("queued_bytes", &self.queued_bytes())
            .field("closed", &self.close_reason())
            .finish_non_exhaustive()
    }
}

// === impl OutboxState ===

impl OutboxState {
    /// Copies a slice that may have to wait.
    fn compact(&mut self, bytes: &mut Bytes, budget: Budget) {
        let is_backlogged =
            self.bytes >= COMPACT_MIN_BYTES || self.queue.len() >= COMPACT_MIN_DELIVERIES;
        if budget.copies_slices() {
            // A chunk of the compactor may be larger than the whole queue.
            unshare(bytes);
        } else if is_backlogged && bytes.len() < COPIED_BELOW {
            *bytes = self.compactor.compact(std::mem::take(bytes));
        } else if self.is_draining || bytes.len() >= WHOLE_READ {
            self.has_slices = true;
        } else {
            unshare(bytes);
        }
    }

    fn push(&mut self, delivery: Delivery, lengths: Box<[u32]>) {
        self.bytes += delivery.bytes.len();
        self.replies += delivery.reply_bytes();
        self.cost += delivery.cost();
        self.share.set(self.cost + self.taken);
        self.queue.push_back((delivery, lengths));
    }

    fn take_into(&mut self, batch: &mut impl DeliverySink) {
        let (before, replies) = (self.cost, self.replies);
        while batch.has_room()
            && let Some((delivery, lengths)) = self.queue.pop_front()
        {
            self.bytes -= delivery.bytes.len();
            self.replies -= delivery.reply_bytes();
            self.cost -= delivery.cost();
            batch.push_measured(delivery, &lengths);
        }
        (self.taken, self.taken_replies) = (before - self.cost, replies - self.replies);
        self.share.set(before);
        if self.queue.is_empty() {
            self.has_slices = false;
            self.compactor.shrink();
            self.queue.shrink_to(IDLE_CAPACITY);
        } else if self.queue.capacity() > SHRINK_ABOVE.max(4 * self.queue.len()) {
            self.queue.shrink_to(2 * self.queue.len());
        }
    }
}

impl Delivery {
    /// The length if this is a reply, and 0 otherwise.
    fn reply_bytes(&self) -> usize {
        match self.is_reply() {
            true => self.bytes.len(),
            false => 0,
        }
    }

    /// The bytes charged to the budget. They include the error replies that a bounce would create.
    fn cost(&self) -> usize {
        let overhead = match self.reply_bytes() {
            0 => BOUNCE_OVERHEAD * self.count as usize,
            _ => SLOT_SIZE,
        };
        self.bytes.len() + overhead
    }
}
