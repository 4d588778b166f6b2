//! The outbox and its entries. The types are mutually recursive: a delivery refers to its sender's outbox.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::account::{OutboxAccount, Share};
use super::close_reason::CloseReason;
use super::compactor::{COPIED_BELOW, Compactor, unshare};
use super::receipt::Receipt;
use crate::meter::{Backlog, Meter, Timestamp};
use crate::settings::{AccessRule, InstanceOptions, LiveConfig, OutboxLimits};

/// Once this much is queued, small deliveries are copied, so that memory stays in proportion to the
/// bytes that the limits count.
const COMPACT_FROM: usize = 16 * 1024;
/// The same from so many deliveries on: each may keep a whole read buffer alive.
const COMPACT_BEHIND: usize = 4;
/// An idle outbox keeps room for no more than so many deliveries.
const IDLE_CAPACITY: usize = 16;
/// How often a large delivery looks whether it fits into what all outboxes together may hold.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// A draining queue releases unused capacity above this many deliveries.
const SHRINK_ABOVE: usize = 1024;
/// Bytes charged per stanza beyond its length: about what a bounce adds. This also covers its queue slot.
const ANSWER: usize = 256;
/// Bytes charged for the queue slot of a reply. The queue grows by doubling.
const SLOT: usize = 2 * size_of::<Delivery>();

/// The bounded queue between everybody who sends to one component and its one writer.
///
/// Every stanza that was accepted is in exactly one place (contract D1): in the queue, in the
/// batch of the writer, written, or in what [`Self::finish`] gave back.
///
/// Three ways lead in, with three bounds (contract D4): [`Self::push`] for senders of this node,
/// who wait when it is full; [`Self::push_from_peer`] for stanzas that already crossed a link,
/// which get some room beyond; [`Self::push_reply`] for error replies, which always fit. The bounds
/// are lower while the outboxes of the node hold much together: see [`OutboxAccount`].
pub struct Outbox {
    limits: OutboxLimits,
    account: Arc<OutboxAccount>,
    /// The configuration of its component's listener; none in tests.
    listener: Option<Arc<LiveConfig>>,
    state: Mutex<State>,
    /// Mirrors the state's condition, written under its lock, so that asking takes no lock.
    congested: AtomicBool,
    room: Notify,
    closed: Notify,
    /// See [`Self::is_settled`].
    settled: AtomicBool,
    /// See [`Self::is_silent`].
    silent: AtomicBool,
    /// See [`Self::note_needs_input`].
    needs_input: AtomicBool,
    is_strict: bool,
    meter: Arc<Meter>,
}

struct State {
    queue: VecDeque<Delivery>,
    /// Sum of the lengths in `queue`.
    bytes: usize,
    /// The part of `bytes` that is replies.
    replies: usize,
    /// What `queue` counts with in the account.
    cost: usize,
    /// What the writer took last counts with: it is written when the writer comes again.
    taken: usize,
    /// The bytes of the replies in that.
    taken_replies: usize,
    /// What the writer still had of that when the socket last took no more.
    stalled: Backlog,
    /// False before the writer starts and while the socket is full.
    is_draining: bool,
    /// Some queued deliveries may share a read buffer.
    has_slices: bool,
    share: Share,
    closed: Option<CloseReason>,
    reset_text: Option<&'static str>,
    /// The writer, if it waits for something to write.
    writer: Option<Waker>,
    compactor: Compactor,
}

/// Whole stanzas on their way to one component: a run that came from one connection.
pub struct Delivery {
    /// The stanzas, adjacent, self-contained (contract X5), ready to be written.
    pub bytes: Bytes,
    /// How many stanzas `bytes` holds.
    pub count: u32,
    /// The connection that sent them, if it is on this node.
    pub origin: Option<Origin>,
    /// For what came from another node: tells it what became of the stanzas.
    pub receipt: Option<Receipt>,
    /// When the stanzas came to this node, or were made here.
    pub since: Timestamp,
}

/// A connection of this node as one that sends. It is held by each delivery from it that has no outcome yet.
#[derive(Debug)]
pub struct Sender {
    /// Error replies go there. Closed: they are routed as other stanzas are, by their address.
    pub outbox: Arc<Outbox>,
    /// What becomes of its stanzas is counted there.
    pub meter: Arc<Meter>,
    /// The sender is a remote server (contract F2).
    pub is_outside: bool,
}

/// Where a run of stanzas came from.
#[derive(Clone)]
pub struct Origin {
    /// The connection that sent it.
    pub sender: Arc<Sender>,
    /// Counts the runs that the connection has sent, in steps of [`Self::STEP`]: a larger number is later. Those
    /// between are for the parts of a run that is split.
    pub number: u64,
}

/// Receives the deliveries that a writer takes from an outbox.
pub(crate) trait Sink {
    fn has_room(&self) -> bool;
    fn push(&mut self, delivery: Delivery);
}

/// A delivery that an outbox did not take, given back.
#[derive(Debug, thiserror::Error)]
pub enum PushError {
    /// The connection is ending or has ended.
    #[error("the outbox is closed")]
    Closed(Delivery),
    /// The bound for this way in is reached.
    #[error("the outbox is full")]
    Full(Delivery),
}

/// Which bound a push obeys.
#[derive(Clone, Copy)]
enum Way {
    Local,
    Peer,
    Reply,
}

// === impl Delivery ===

impl Delivery {
    /// What it amounts to while it waits.
    #[must_use]
    pub fn backlog(&self) -> Backlog {
        Backlog {
            stanzas: self.count.into(),
            bytes: self.bytes.len() as u64,
            oldest: Some(self.since),
        }
    }

    /// Whether these are replies, which come from no component and are never answered.
    #[must_use]
    pub fn is_reply(&self) -> bool {
        self.origin.is_none() && self.receipt.is_none()
    }

    /// The bytes, if they are replies: else 0.
    fn reply_bytes(&self) -> usize {
        match self.is_reply() {
            true => self.bytes.len(),
            false => 0,
        }
    }

    /// What it counts with where memory is bounded: should it come back, each stanza becomes an error
    /// reply.
    fn cost(&self) -> usize {
        let overhead = match self.reply_bytes() {
            0 => ANSWER * self.count as usize,
            _ => SLOT,
        };
        self.bytes.len() + overhead
    }
}

// === impl PushError ===

impl PushError {
    /// The delivery that was not taken.
    #[must_use]
    pub fn into_delivery(self) -> Delivery {
        match self {
            Self::Closed(delivery) | Self::Full(delivery) => delivery,
        }
    }
}

// === impl Outbox ===

impl Outbox {
    /// An empty, open outbox that everybody may send to.
    #[must_use]
    pub fn new(limits: OutboxLimits) -> Self {
        Self::within(limits, Arc::default())
    }

    /// The same, within what the outboxes of `account` may hold together.
    #[must_use]
    pub fn within(limits: OutboxLimits, account: Arc<OutboxAccount>) -> Self {
        Self {
            limits,
            listener: None,
            state: Mutex::new(State {
                queue: VecDeque::new(),
                bytes: 0,
                replies: 0,
                cost: 0,
                taken: 0,
                taken_replies: 0,
                stalled: Backlog::default(),
                is_draining: false,
                has_slices: false,
                share: Share::new(Arc::clone(&account)),
                closed: None,
                reset_text: None,
                writer: None,
                compactor: Compactor::default(),
            }),
            congested: AtomicBool::new(false),
            room: Notify::new(),
            closed: Notify::new(),
            settled: AtomicBool::new(false),
            silent: AtomicBool::new(false),
            needs_input: AtomicBool::new(false),
            is_strict: false,
            meter: Arc::default(),
            account,
        }
    }

    /// The outbox of a component, or a server, that is connected to the listener with this configuration.
    #[must_use]
    pub fn of_listener(listener: Arc<LiveConfig>, account: Arc<OutboxAccount>) -> Self {
        let limits = listener.load().outbox;
        let is_strict = listener.load().strict;
        Self {
            is_strict,
            listener: Some(listener),
            ..Self::within(limits, account)
        }
    }

    /// The rule in force about who may send to the component (contract L2); `None`: everybody.
    /// Whoever pushes asks it first: the outbox itself does not look into what it is given.
    #[must_use]
    pub fn access(&self) -> Option<Arc<AccessRule>> {
        let config = self.listener.as_ref()?.load();
        (!config.access.admits_all()).then(|| Arc::clone(&config.access))
    }

    /// Whether the component connected to a `strict` listener (contract G2).
    #[must_use]
    pub const fn is_strict(&self) -> bool {
        self.is_strict
    }

    /// Whether its component may be reached by servers of elsewhere, and reach them (contract F2).
    #[must_use]
    pub fn is_federated(&self) -> bool {
        self.listener
            .as_ref()
            .is_none_or(|listener| listener.load().s2s)
    }

    /// See [`ListenerConfig::flood_rate`](crate::ListenerConfig::flood_rate).
    #[must_use]
    pub fn flood_rate(&self) -> Option<u64> {
        self.listener.as_ref()?.load().flood_rate
    }

    /// The current options of its component's listener.
    #[must_use]
    pub fn instance_options(&self) -> InstanceOptions {
        let listener = self.listener.as_ref();
        listener.map(|it| it.instance_options()).unwrap_or_default()
    }

    /// Queues what a component of this node sends.
    ///
    /// # Errors
    ///
    /// [`PushError::Full`] while the outbox is congested: wait with [`Self::wait_for_room`], then
    /// try again. [`PushError::Closed`] once it is closed.
    pub fn push(&self, delivery: Delivery) -> Result<(), PushError> {
        self.push_by(Way::Local, delivery)
    }

    /// Queues what came over a link from another node, up to the hard limit.
    ///
    /// # Errors
    ///
    /// [`PushError::Full`] at the hard limit, [`PushError::Closed`] once it is closed.
    pub fn push_from_peer(&self, delivery: Delivery) -> Result<(), PushError> {
        self.push_by(Way::Peer, delivery)
    }

    /// Queues an error reply. It always fits: the number of replies is bounded by what the
    /// component itself sends, and it is not read while [`Self::is_overfull`].
    ///
    /// # Errors
    ///
    /// Gives the reply back once the outbox is closed.
    pub fn push_reply(&self, reply: Delivery) -> Result<(), Delivery> {
        self.push_by(Way::Reply, reply)
            .map_err(PushError::into_delivery)
    }

    /// Waits until [`Self::push`] would take a delivery of so many bytes, or the outbox is closed.
    /// Others may be quicker: the push that follows can still find it full.
    pub async fn wait_for_room(&self, bytes: usize) {
        self.wait_while(Self::is_congested).await;
        // Rare, and nobody is told when another outbox has drained.
        while !self.account.fits(bytes) && self.close_reason().is_none() {
            sleep(LOOK_AGAIN).await;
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

    /// True when replies have filled it to the hard limit, or to the part that it may have of what is
    /// left for all: whoever causes them should not be read until it reads them.
    #[must_use]
    pub fn is_overfull(&self) -> bool {
        self.is_congested() && {
            let state = self.state.lock();
            let (replies, part) = match self.needs_input.load(Ordering::Relaxed) {
                true => (state.replies, self.account.window()),
                false => (state.replies + state.taken_replies, self.account.part()),
            };
            state.closed.is_none() && replies >= self.limits.hard.min(part)
        }
    }

    /// Notes that the writer waits for acknowledgements in the stream, so a few replies must not stop the reader.
    pub(crate) fn note_needs_input(&self) {
        self.needs_input.store(true, Ordering::Relaxed);
    }

    /// True when the outboxes of the node hold so much that their readers go by small steps.
    pub(crate) fn is_strained(&self) -> bool {
        self.account.is_strained()
    }

    /// Closes it: nothing more gets in, the writer still writes what is queued, then the
    /// connection ends. False if it was closed before; the first reason counts.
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

    /// Closes it with the stream error `reset` and `text`. The component stays authorised, so its last input is routed.
    pub fn reset(&self, text: &'static str) {
        let mut state = self.state.lock();
        if state.closed.is_none() {
            state.reset_text = Some(text);
        }
        drop(state);
        self.close(CloseReason::Reset);
    }

    pub(crate) fn reset_text(&self) -> Option<&'static str> {
        self.state.lock().reset_text
    }

    /// Why it was closed, if it was.
    #[must_use]
    pub fn close_reason(&self) -> Option<CloseReason> {
        self.state.lock().closed
    }

    /// Waits until it is closed.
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

    /// Closes it if it is still open, and takes out what nobody will write any more.
    #[must_use = "every stanza in it needs an outcome (contract D1)"]
    pub fn finish(&self) -> Vec<Delivery> {
        self.close(CloseReason::Ended);
        let mut state = self.state.lock();
        (state.bytes, state.replies, state.cost) = (0, 0, 0);
        state.share.set(0);
        state.compactor.shrink();
        std::mem::take(&mut state.queue).into()
    }

    /// True once its connection has ended and everything that it ever took has been written, or was given
    /// back to the [`Router`](crate::Router): only then can newer stanzas go to another connection without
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

    /// Waits until it holds something of which nothing is written for so long.
    pub(crate) async fn until_standstill(&self, time: Duration) {
        loop {
            let written = self.meter.bytes_out();
            sleep(time).await;
            let is_empty = {
                let state = self.state.lock();
                state.queue.is_empty() && state.taken == 0
            };
            if !is_empty && self.meter.bytes_out() == written {
                return;
            }
        }
    }

    /// Whether the component's host has owed a TCP acknowledgement for more than about a second. A component that only
    /// reads slowly, or that is not written to, is not silent.
    #[must_use]
    pub fn is_silent(&self) -> bool {
        self.silent.load(Ordering::Relaxed)
    }

    pub(crate) fn set_silent(&self, is_silent: bool) {
        self.silent.store(is_silent, Ordering::Relaxed);
    }

    /// The queued stanzas up to and including the last reply.
    pub(crate) fn stanzas_until_last_reply(&self) -> u64 {
        let state = self.state.lock();
        if state.replies == 0 {
            return 0;
        }
        let ahead = state.queue.iter().rev().skip_while(|it| !it.is_reply());
        ahead.map(|it| u64::from(it.count)).sum()
    }

    /// Bytes that wait, without those the writer has already taken.
    #[must_use]
    pub fn queued_bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// What it is counted in.
    pub(crate) fn account(&self) -> &Arc<OutboxAccount> {
        &self.account
    }

    /// What waits, with what the writer has taken and cannot write. Looks at each delivery.
    #[must_use]
    pub fn backlog(&self) -> Backlog {
        let state = self.state.lock();
        state.stalled + state.queue.iter().map(Delivery::backlog).sum()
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
            state.queue.iter_mut().for_each(|it| unshare(&mut it.bytes));
        }
    }

    /// What its connection has carried.
    #[must_use]
    pub fn meter(&self) -> &Arc<Meter> {
        &self.meter
    }

    /// Moves what is queued into `batch`, as much as it takes. False when the outbox is closed and
    /// empty: there will never be more. There is one writer: a second waiter would displace it.
    #[cfg(test)]
    pub(crate) async fn take_into(&self, batch: &mut impl Sink) -> bool {
        std::future::poll_fn(|cx| self.poll_take_into(cx.waker(), batch)).await
    }

    fn push_by(&self, way: Way, mut delivery: Delivery) -> Result<(), PushError> {
        let writer = {
            let mut state = self.state.lock();
            if state.closed.is_some() {
                return Err(PushError::Closed(delivery));
            }
            let (account, length) = (&self.account, delivery.bytes.len());
            let is_excess = matches!(way, Way::Peer) && state.cost >= account.part_for_peers();
            let full = match way {
                Way::Local => self.is_congested() || !account.fits(length),
                Way::Peer => state.bytes >= self.limits.hard || is_excess && !account.may_lend(),
                Way::Reply => false,
            };
            if full {
                return Err(PushError::Full(delivery));
            }
            state.compact(&mut delivery.bytes);
            if is_excess || account.needs_loan(length) {
                delivery.bytes = account.lend(delivery.bytes);
            }
            state.push(delivery);
            if state.bytes >= self.limits.soft || state.cost + state.taken >= account.part() {
                self.set_congested(true);
            }
            state.writer.take()
        };
        if let Some(writer) = writer {
            writer.wake();
        }
        Ok(())
    }

    pub(crate) fn poll_take_into(&self, writer: &Waker, batch: &mut impl Sink) -> Poll<bool> {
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
            let relieved = self.is_congested()
                && state.bytes <= self.limits.soft / 2
                && state.cost + state.taken <= self.account.part() / 2;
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

impl fmt::Debug for Outbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The deliveries inside may refer back to this very outbox.
        f.debug_struct("Outbox")
            .field("queued_bytes", &self.queued_bytes())
            .field("closed", &self.close_reason())
            .finish_non_exhaustive()
    }
}

// === impl State ===

impl State {
    /// Copies a slice that may have to wait.
    fn compact(&mut self, bytes: &mut Bytes) {
        let is_backlogged = self.bytes >= COMPACT_FROM || self.queue.len() >= COMPACT_BEHIND;
        if self.share.account().is_strained() {
            // A chunk of the compactor may be larger than the whole queue.
            unshare(bytes);
        } else if is_backlogged && bytes.len() < COPIED_BELOW {
            *bytes = self.compactor.compact(std::mem::take(bytes));
        } else if self.is_draining {
            self.has_slices = true;
        } else {
            unshare(bytes);
        }
    }

    fn push(&mut self, delivery: Delivery) {
        self.bytes += delivery.bytes.len();
        self.replies += delivery.reply_bytes();
        self.cost += delivery.cost();
        self.share.set(self.cost + self.taken);
        self.queue.push_back(delivery);
    }

    fn take_into(&mut self, batch: &mut impl Sink) {
        let (before, replies) = (self.cost, self.replies);
        while batch.has_room()
            && let Some(delivery) = self.queue.pop_front()
        {
            self.bytes -= delivery.bytes.len();
            self.replies -= delivery.reply_bytes();
            self.cost -= delivery.cost();
            batch.push(delivery);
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
