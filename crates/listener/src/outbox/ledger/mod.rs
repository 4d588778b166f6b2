//! The send ledger of one connection (contract D1). It does no I/O.
//!
//! ```text
//! acknowledged       written        queued
//!      |-- retained ----|--- queue ----|   <- outbox
//! ```
//!
//! The writer advances *queued* and *written*. TCP advances *acknowledged* in bytes, and XEP-0198
//! in stanzas. A delivery is released, and its receipt confirmed, when either count has passed its
//! end.

mod counted_pings;
mod retained;
mod takeover;
#[cfg(test)]
mod tests;
mod unconfirmed;

use std::collections::VecDeque;
use std::io::IoSlice;
use std::sync::Arc;

use self::counted_pings::CountedPings;
use self::retained::{Retained, StreamPosition};
use self::takeover::Takeover;
pub(crate) use self::unconfirmed::Unconfirmed;
use super::Delivery;
use super::account::OutboxAccount;
use super::compactor::unshare;
use super::queue::DeliverySink;
use super::receipt::{Progress, Receipt, ReceiptSink};
use crate::meter::Backlog;
use retained::{acknowledged_part, scan};

/// As many slices as one vectored write takes (`IOV_MAX` on Linux).
pub(crate) const MAX_SLICES: usize = 1024;
/// The queue takes no further delivery beyond this many bytes.
const MAX_BYTES: usize = 256 * 1024;
/// An empty queue keeps room for at most this many deliveries.
const IDLE_CAPACITY: usize = 16;

/// The deliveries that a writer has taken from its outbox, until the peer acknowledges them.
#[derive(Default)]
pub(crate) struct Ledger {
    /// Deliveries that are not completely written.
    queue: VecDeque<Delivery>,
    /// Bytes of `queue` that are left to write.
    unwritten: usize,
    /// Bytes of its first delivery that are written.
    offset: usize,
    /// How many of its deliveries have a receipt.
    receipts: usize,
    /// Some queued deliveries may share a read buffer.
    has_slices: bool,
    /// Written, unacknowledged deliveries. `None` while the connection is idle.
    retained: Option<Box<Retained>>,
    /// The stanza count excludes a partly written delivery.
    written: StreamPosition,
    /// The byte position up to which the output has left the TLS session's buffer.
    flushed: u64,
    /// May be ahead of `written`, because a peer can respond before the write is recorded.
    acknowledged: StreamPosition,
    /// The part of the oldest delivery that is known to be acknowledged.
    front: Progress,
    account: Arc<OutboxAccount>,
    /// Takes the acknowledged deliveries, if the peer confirms them by probes.
    unconfirmed: Option<Arc<Unconfirmed>>,
    /// Present if the peer counts pings as stanzas.
    pings: Option<Box<CountedPings>>,
    /// Present once the stream is closing.
    takeover: Option<Box<Takeover>>,
}

/// The stream cannot continue: a stanza is partly written, and its sending node may have bounced
/// it.
#[derive(Debug, thiserror::Error)]
#[error("the stanza that is being written has been answered by the node that sent it")]
pub(crate) struct Revoked;

// === queued and written ===

impl Ledger {
    /// An empty ledger that charges retained stanzas to `account`.
    pub(crate) fn new(account: Arc<OutboxAccount>) -> Self {
        Self {
            queue: VecDeque::new(),
            unwritten: 0,
            offset: 0,
            receipts: 0,
            has_slices: false,
            retained: None,
            written: StreamPosition::default(),
            flushed: 0,
            acknowledged: StreamPosition::default(),
            front: Progress::default(),
            account,
            unconfirmed: None,
            pings: None,
            takeover: None,
        }
    }

    pub(crate) const fn account(&self) -> &Arc<OutboxAccount> {
        &self.account
    }

    /// Sets the stage that receives acknowledged deliveries. Must precede the first write.
    pub(crate) fn confirm_by(&mut self, unconfirmed: Option<Arc<Unconfirmed>>) {
        self.unconfirmed = unconfirmed;
    }

    /// Makes [`Self::acknowledge_stanzas`] expect counts that include pings. Must precede the first
    /// write.
    pub(crate) fn count_pings(&mut self) {
        self.pings = Some(Box::default());
    }

    /// The peer's stanza count once the queue is written.
    pub(crate) fn queued_count(&self) -> u64 {
        let queued = || self.queue.iter().filter(|it| CountedPings::is_ping(it));
        let pings = self.pings.as_ref();
        self.queued_stanzas() + pings.map_or(0, |it| it.written() + queued().count() as u64)
    }

    /// The peer's stanza count that acknowledges all written stanzas. Pings alone need no
    /// acknowledgement.
    pub(crate) fn awaited_count(&self) -> u64 {
        let stanzas = self.written.stanzas;
        stanzas + self.pings.as_ref().map_or(0, |it| it.within(stanzas))
    }

    /// Bytes that are queued and not written.
    pub(crate) const fn unwritten_bytes(&self) -> usize {
        self.unwritten
    }

    pub(crate) const fn written_bytes(&self) -> u64 {
        self.written.bytes
    }

    /// The stanza count of the stream once the queue is written.
    pub(crate) fn queued_stanzas(&self) -> u64 {
        self.written.stanzas + self.queue.iter().map(|it| u64::from(it.count)).sum::<u64>()
    }

    pub(crate) const fn written_stanzas(&self) -> u64 {
        self.written.stanzas
    }

    pub(crate) fn is_written(&self) -> bool {
        self.queue.is_empty()
    }

    /// False if only keepalives or other stream-level output are queued.
    pub(crate) fn has_queued_stanzas(&self) -> bool {
        self.queue.iter().any(|delivery| delivery.count > 0)
    }

    pub(crate) const fn has_queued_receipts(&self) -> bool {
        self.receipts > 0
    }

    /// True when the output so far ends with a whole delivery.
    pub(crate) const fn is_at_boundary(&self) -> bool {
        self.offset == 0
    }

    /// Queues stream-level output ahead of everything else. The output so far must end at a
    /// boundary.
    pub(crate) fn interject(&mut self, bytes: bytes::Bytes) {
        debug_assert!(self.is_at_boundary());
        self.unwritten += bytes.len();
        self.queue.push_front(Delivery::reply(bytes, 0));
    }

    /// How many slices [`Self::slices`] can fill.
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Fills `slices` with the next `limit` bytes at most. Returns how many it filled.
    pub(crate) fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>], mut limit: usize) -> usize {
        let mut offset = self.offset;
        let mut filled = 0;
        for (slice, delivery) in slices.iter_mut().zip(&self.queue) {
            let bytes = &delivery.bytes[std::mem::take(&mut offset)..];
            filled += 1;
            if bytes.len() >= limit {
                *slice = IoSlice::new(&bytes[..limit]);
                break;
            }
            *slice = IoSlice::new(bytes);
            limit -= bytes.len();
        }
        filled
    }

    /// The unwritten part of the queue.
    pub(crate) fn backlog(&self) -> Backlog {
        Backlog {
            bytes: self.unwritten as u64,
            ..self.queue.iter().map(Delivery::backlog).sum()
        }
    }

    /// The deliveries that `written` more bytes complete.
    pub(crate) fn completed_by(&self, written: usize) -> impl Iterator<Item = &Delivery> {
        let mut left = self.offset + written;
        self.queue.iter().map_while(move |delivery| {
            left = left.checked_sub(delivery.bytes.len())?;
            Some(delivery)
        })
    }

    /// The written bytes of the first queued delivery, and its total stanza count.
    pub(crate) fn partly_written(&self) -> Option<(&[u8], u32)> {
        let first = self.queue.front()?;
        Some((first.bytes.get(..self.offset)?, first.count))
    }

    /// Advances the written position. Returns the stanza count of the deliveries that this
    /// completes.
    pub(crate) fn wrote(&mut self, bytes: usize) -> u64 {
        debug_assert!(bytes <= self.unwritten, "more was written than queued");
        let before = self.written.stanzas;
        self.unwritten -= bytes;
        self.offset += bytes;
        self.written.bytes += bytes as u64;
        while let Some(first) = self.queue.pop_front_if(|it| it.bytes.len() <= self.offset) {
            self.offset -= first.bytes.len();
            self.receipts -= usize::from(first.receipt.is_some());
            self.retain(first);
        }
        if self.queue.is_empty() {
            self.queue.shrink_to(IDLE_CAPACITY);
        }
        self.written.stanzas - before
    }

    /// Takes a delivery that ends `offset` bytes before the written position.
    fn retain(&mut self, mut delivery: Delivery) {
        if delivery.count == 0 {
            if let Some(pings) = &mut self.pings
                && CountedPings::is_ping(&delivery)
            {
                pings.wrote(self.written.stanzas);
            }
            return;
        }
        self.written.stanzas += u64::from(delivery.count);
        let end = StreamPosition {
            bytes: self.written.bytes - self.offset as u64,
            stanzas: self.written.stanzas,
        };
        if self.acknowledged.covers(end) {
            self.front = Progress::default();
            if let Some(receipt) = delivery.receipt.take() {
                receipt.written();
            }
            return self
                .unconfirmed
                .as_ref()
                .map_or((), |it| it.keep(delivery, end.stanzas));
        }
        self.retained
            .get_or_insert_with(|| Box::new(Retained::new(Arc::clone(&self.account))))
            .push(delivery, end, self.unconfirmed.is_none());
    }

    /// Notes that TLS has passed all output to the socket.
    pub(crate) const fn flushed(&mut self) {
        self.flushed = self.written.bytes;
    }

    /// With TLS, the bytes that are written and not [flushed](Self::flushed).
    pub(crate) const fn unflushed_bytes(&self) -> usize {
        (self.written.bytes - self.flushed) as usize
    }

    /// Frees spare capacity, and the read buffers that unwritten stanzas keep alive.
    pub(crate) fn unshare(&mut self) {
        self.queue.shrink_to_fit();
        if std::mem::take(&mut self.has_slices) {
            let stanzas = self.queue.iter_mut().filter(|it| it.count > 0);
            stanzas.for_each(|it| unshare(&mut it.bytes));
        }
    }

    /// Removes the queued deliveries that their sending node may have bounced. `is_buffered`: the
    /// stream uses TLS.
    ///
    /// # Errors
    ///
    /// When part of a stanza of such a delivery is written or buffered.
    pub(crate) fn revoke(&mut self, is_buffered: bool) -> Result<(), Revoked> {
        let mut lease = LeaseCheck::default();
        if let Some(retained) = self.retained.as_ref().filter(|_| is_buffered)
            && !retained
                .receipts_after(self.flushed)
                .all(|it| lease.allows(it))
        {
            return Err(Revoked);
        }
        if self.receipts == 0 || self.queue.iter().all(|it| lease.may_write(it)) {
            return Ok(());
        }
        if self.offset > 0 && self.queue.front().is_some_and(|it| !lease.may_write(it)) {
            if is_buffered || self.written_part().bytes != self.offset {
                return Err(Revoked);
            }
            self.split_first();
        }
        self.queue.retain(|delivery| lease.may_write(delivery));
        self.unwritten = self.queue.iter().map(|it| it.bytes.len()).sum::<usize>() - self.offset;
        self.receipts = self.queue.iter().filter(|it| it.receipt.is_some()).count();
        Ok(())
    }

    /// Ends the writing. Returns the stanzas that are not completely written, with their receipts.
    /// This node becomes responsible for the retained ones, so that their senders need not wait for
    /// the stream to close.
    pub(crate) fn take_unwritten(&mut self) -> Vec<Delivery> {
        self.report_progress();
        let partial = self.queue.front().filter(|_| self.offset > 0);
        if let Some(receipt) = partial.and_then(|it| it.receipt.as_ref()) {
            self.takeover.get_or_insert_default().add(receipt);
        }
        self.split_first();
        self.take_over();
        (self.unwritten, self.offset, self.receipts) = (0, 0, 0);
        self.queue.retain(|delivery| delivery.count > 0);
        std::mem::take(&mut self.queue).into()
    }

    /// The whole stanzas that are written of the first queued delivery.
    fn written_part(&self) -> Progress {
        let Some(first) = self.queue.front().filter(|_| self.offset > 0) else {
            return Progress::default();
        };
        scan(&first.bytes, Progress::default(), |it| {
            it.stanzas <= first.count && it.bytes <= self.offset
        })
    }

    /// Treats the written stanzas of the first queued delivery as a delivery without a receipt.
    fn split_first(&mut self) {
        let (part, is_oldest) = (self.written_part(), self.is_acknowledged());
        let Some(first) = self.queue.front_mut().filter(|_| part.stanzas > 0) else {
            return;
        };
        if let Some(receipt) = &first.receipt
            && !(is_oldest && part == self.front)
        {
            receipt.partly_written(part);
        }
        let is_revoked = !LeaseCheck::default().may_write(first);
        let written = first.take_first(part);
        self.offset -= part.bytes;
        if !is_revoked {
            return self.retain(written);
        }
        self.written.stanzas += u64::from(part.stanzas);
        if is_oldest {
            self.front = Progress::default();
        }
    }
}

// === acknowledged ===

impl Ledger {
    /// Records that the peer has the first `bytes` of the stream.
    pub(crate) fn acknowledge_bytes(&mut self, bytes: u64) {
        self.acknowledged.bytes = self.acknowledged.bytes.max(bytes);
        self.release();
    }

    /// Records that the peer has the first `stanzas` of the stream.
    pub(crate) fn acknowledge_stanzas(&mut self, stanzas: u64) {
        let pings = self.pings.as_mut();
        let stanzas = pings.map_or(stanzas, |it| it.acknowledge(stanzas));
        self.acknowledged.stanzas = self.acknowledged.stanzas.max(stanzas);
        self.release();
    }

    fn release(&mut self) {
        if let Some(retained) = &mut self.retained
            && retained.release(self.acknowledged, self.unconfirmed.as_deref())
        {
            self.front = Progress::default();
        }
    }

    /// Stops waiting for the acknowledgement of the written replies, which cannot bounce. True if
    /// there were any.
    pub(crate) fn forget_replies(&mut self) -> bool {
        self.retained.as_mut().is_some_and(|it| it.forget_replies())
    }

    /// True if no completely written delivery awaits an acknowledgement.
    pub(crate) fn is_acknowledged(&self) -> bool {
        self.retained_size() == 0
    }

    /// The bytes that are charged to the account.
    pub(crate) fn retained_size(&self) -> usize {
        self.retained.as_ref().map_or(0, |it| it.size())
    }

    /// The retained bytes, and those that wait for a probe.
    pub(crate) fn awaited_size(&self) -> usize {
        self.retained_size() + self.unconfirmed.as_ref().map_or(0, |it| it.size())
    }

    /// The size of the largest retained delivery. Takes linear time.
    pub(crate) fn largest_retained(&self) -> usize {
        self.retained.as_ref().map_or(0, |it| it.largest())
    }

    /// True if another node or a resumable client waits for the acknowledgement of written bytes. Until
    /// then, a failure makes it bounce stanzas that have arrived (contract C5).
    pub(crate) fn is_awaited(&self) -> bool {
        let is_partial = self.offset > 0 && self.acknowledged.bytes < self.written.bytes;
        self.retained.as_ref().is_some_and(|it| it.is_awaited())
            || is_partial && self.queue.front().is_some_and(|it| it.receipt.is_some())
    }

    /// Tells the sender of the oldest delivery how much of it is acknowledged. This parses the
    /// delivery.
    pub(crate) fn report_progress(&mut self) {
        let (receipt, bytes, start) = match self.retained.as_ref().filter(|it| it.size() > 0) {
            Some(retained) => match retained.oldest_with_receipt() {
                Some(oldest) => oldest,
                None => return,
            },
            None => {
                let Some(Delivery {
                    bytes,
                    receipt: Some(receipt),
                    ..
                }) = self.queue.front()
                else {
                    return;
                };
                let start = StreamPosition {
                    bytes: self.written.bytes - self.offset as u64,
                    stanzas: self.written.stanzas,
                };
                (receipt, bytes.slice(..self.offset), start)
            }
        };
        let progress = acknowledged_part(&bytes, start, self.front, self.acknowledged);
        if std::mem::replace(&mut self.front, progress) != progress {
            receipt.partly_written(progress);
        }
    }

    /// Moves the contents to a new ledger.
    pub(crate) fn split_off(&mut self) -> Self {
        std::mem::replace(self, Self::new(Arc::clone(&self.account)))
    }

    /// Frees the memory that [`Self::retained_size`] does not count.
    pub(crate) fn shrink(&mut self) {
        match &mut self.retained {
            Some(retained) if retained.size() > 0 => retained.shrink(),
            retained => *retained = None,
        }
    }

    /// Confirms the retained receipts, except those whose sending node may have bounced the stanzas
    /// already.
    fn take_over(&mut self) {
        let mut lease = LeaseCheck::default();
        if let Some(retained) = &mut self.retained {
            let takeover = self.takeover.get_or_insert_default();
            retained.confirm_receipts(takeover, |receipt| lease.allows(receipt));
        }
    }

    /// The written, unacknowledged stanzas that this node must bounce. They have no receipts.
    /// If other nodes wait for their bounces, an empty delivery with a receipt follows them.
    pub(crate) fn into_unacknowledged(mut self) -> Vec<Delivery> {
        self.take_over();
        self.report_progress();
        let retained = self.retained.map(|it| it.into_deliveries());
        let rest = |(mut delivery, start): (Delivery, StreamPosition)| {
            if let Some(receipt) = delivery.receipt.take() {
                receipt.unacknowledged();
                return None;
            }
            let none = Progress::default();
            let arrived = acknowledged_part(&delivery.bytes, start, none, self.acknowledged);
            let arrived = delivery.take_first(arrived);
            if let Some(unconfirmed) = &self.unconfirmed {
                let end = start.stanzas + u64::from(arrived.count);
                unconfirmed.keep(arrived, end);
            }
            (delivery.count > 0).then_some(delivery)
        };
        let mut rest: Vec<_> = retained.into_iter().flatten().filter_map(rest).collect();
        let takeover = self.takeover.filter(|_| !rest.is_empty());
        rest.extend(takeover.and_then(|it| it.into_delivery()));
        rest
    }
}

impl DeliverySink for Ledger {
    fn has_room(&self) -> bool {
        self.unwritten < MAX_BYTES && self.queue.len() < MAX_SLICES
    }

    fn push(&mut self, delivery: Delivery) {
        self.unwritten += delivery.bytes.len();
        self.receipts += usize::from(delivery.receipt.is_some());
        self.has_slices = true;
        self.queue.push_back(delivery);
    }
}

/// Checks whether deliveries from other nodes may still be written. Consecutive receipts with the
/// same sink cost one call.
#[derive(Default)]
struct LeaseCheck {
    last: Option<(Arc<dyn ReceiptSink>, bool)>,
}

impl LeaseCheck {
    fn may_write(&mut self, delivery: &Delivery) -> bool {
        delivery.receipt.as_ref().is_none_or(|it| self.allows(it))
    }

    fn allows(&mut self, receipt: &Receipt) -> bool {
        let Some(sink) = receipt.sink() else {
            return true;
        };
        if let Some((last, may_write)) = &self.last
            && Arc::ptr_eq(last, sink)
        {
            return *may_write;
        }
        let may_write = sink.may_write();
        self.last = Some((Arc::clone(sink), may_write));
        may_write
    }
}
