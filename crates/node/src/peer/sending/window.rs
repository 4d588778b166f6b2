//! The send window: sequence numbers, acknowledgements and limits for the batches of one link.

use std::collections::VecDeque;
use std::sync::Arc;

use switchyard_listener::{
    Backlog, Delivery, DeliveryPart, Outbox, OutboxAccount, OutboxShare, Sender, Timestamp,
};
use switchyard_registry::Name;

use super::flows::Flows;
use super::held;
use super::held::HeldBatches;
use crate::peer::{Destination, LinkBatch, WindowLimits, frame, proto};

/// Bytes charged per batch beyond its length, for its entry and its flow.
const BATCH_OVERHEAD: usize = 512;

/// The batches in flight on a link: unsent, sent but unacknowledged, and taken by the peer but
/// unwritten.
///
/// Sequence numbers are positions in the queue of the first two kinds. A batch that was provably
/// never received frees its number when it leaves, so there are no gaps. Every batch leaves exactly
/// once: written, rejected or drained.
#[derive(Debug)]
pub(crate) struct SendWindow {
    limits: WindowLimits,
    /// The first `sent` entries have been sent.
    entries: VecDeque<Entry>,
    sent: usize,
    /// Sequence number of the first entry.
    first: u64,
    rejected_through: u64,
    /// How many rejects of this session have arrived.
    rejects_seen: u64,
    /// Batches that the peer has taken. They do not count against the limits.
    held: HeldBatches,
    bytes: usize,
    pub(super) flows: Flows,
    /// A batch was refused. Cleared when half of each limit is free again.
    full: bool,
    needs_wakeup: bool,
    share: OutboxShare,
}

/// `None` once rejected: the sequence number stays in use until it is acknowledged.
type Entry = Option<LinkBatch>;

/// The peer reported a sequence number that is impossible for this window.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the peer acknowledged stanza batch {seq}, but those in flight are {first} to {last}")]
pub(crate) struct SequenceViolation {
    seq: u64,
    first: u64,
    last: u64,
}

impl SendWindow {
    pub(crate) fn new(limits: WindowLimits) -> Self {
        Self {
            limits,
            entries: VecDeque::new(),
            sent: 0,
            first: 1,
            rejected_through: 0,
            rejects_seen: 0,
            held: HeldBatches::default(),
            bytes: 0,
            flows: Flows::new(limits.destination_bytes),
            full: false,
            needs_wakeup: false,
            share: OutboxShare::new(Arc::default()),
        }
    }

    /// Charges the window's batches to `account`, which then also limits each flow.
    pub(crate) fn charge_to(&mut self, account: Arc<OutboxAccount>) {
        self.share = OutboxShare::new(account);
    }

    /// Updates the charge to the account. Must follow every change other than [`Self::push`].
    pub(crate) fn recount(&mut self) {
        let (batches, bytes) = self.held.size();
        let overhead = (self.entries.len() + batches) * BATCH_OVERHEAD;
        self.share.set(self.bytes + bytes + overhead);
    }

    /// Queues a batch. Gives it back if the window or its flow is full, or its destination is
    /// paused.
    #[expect(
        clippy::result_large_err,
        reason = "what is refused goes back as it is: a box would cost an allocation for each"
    )]
    pub(crate) fn push(&mut self, mut batch: LinkBatch) -> Result<(), LinkBatch> {
        if self.is_full() {
            self.full = true;
            return Err(batch);
        }
        let (account, bytes) = (self.share.account(), batch.delivery.bytes.len());
        let flow_limit = account.budget().flow_limit(self.limits.destination_bytes);
        self.flows.set_limit(flow_limit);
        let Some(flow) = self.flows.admit(&batch.to, batch.instance_set, bytes) else {
            return Err(batch);
        };
        if account.needs_loan(bytes) {
            batch.delivery.bytes = account.lend(batch.delivery.bytes);
        }
        batch.flow = flow;
        self.bytes += bytes;
        self.entries.push_back(Some(batch));
        self.recount();
        Ok(())
    }

    /// Whether a refused batch should be retried. If not, [`Self::take_wakeup`] or
    /// [`Self::take_relieved`] later signals room.
    pub(crate) fn has_room(&mut self, to: &Destination) -> bool {
        self.full |= self.is_full();
        self.flows.is_open(to) && !self.full
    }

    /// Marks `flows` as overtaken, and removes their unsent batches.
    pub(crate) fn overtake(&mut self, flows: &[usize]) -> Vec<LinkBatch> {
        for flow in flows {
            self.flows.overtake(*flow);
        }
        self.drain_unsent_if(|batch, _| flows.contains(&batch.flow))
    }

    /// Treats every batch that the peer has not taken as unsent. Valid only after its final ack.
    pub(crate) fn mark_all_unsent(&mut self) {
        self.sent = 0;
    }

    /// Returns true once after each change that may unblock the senders to all destinations.
    pub(crate) fn take_wakeup(&mut self) -> bool {
        std::mem::take(&mut self.needs_wakeup)
    }

    /// See [`Flows::take_relieved`].
    pub(crate) fn take_relieved(&mut self) -> Vec<Name> {
        self.flows.take_relieved()
    }

    /// Builds a frame of unsent batches, about `max_bytes` and at least one, and marks them as
    /// sent.
    pub(crate) fn take_frame(&mut self, max_bytes: usize) -> Option<proto::Batch> {
        let start = self.sent;
        let mut bytes = 0;
        for batch in self.entries.range(start..).flatten() {
            bytes += batch.delivery.bytes.len();
            if bytes > max_bytes && self.sent > start {
                break;
            }
            self.sent += 1;
        }
        if self.sent == start {
            return None;
        }
        let batches = self.entries.range(start..self.sent).flatten();
        let first_seq = self.first + start as u64;
        let budget = self.share.account().budget();
        Some(proto::Batch {
            ack_now: budget.needs_prompt_acks(self.limits.destination_bytes),
            ..frame::encode(first_seq, self.rejects_seen, batches)
        })
    }

    /// Moves taken batches to `held`, and drops written ones.
    ///
    /// # Errors
    ///
    /// If the ack covers a batch that was never sent.
    pub(crate) fn on_ack(&mut self, ack: &proto::Ack) -> Result<(), SequenceViolation> {
        self.on_taken(ack.through_seq)?;
        self.held.set_undecided(&ack.undecided);
        for range in &ack.written {
            if range.last >= self.first {
                return Err(self.violation(range.last));
            }
            self.held.forget(range.first..=range.last, &mut self.flows);
        }
        self.note_progress(&ack.partly_written);
        Ok(())
    }

    fn on_taken(&mut self, through: u64) -> Result<(), SequenceViolation> {
        if through < self.first {
            return Ok(());
        }
        let taken = self.sent_index(through)? + 1;
        for (seq, entry) in (self.first..).zip(self.entries.drain(..taken)) {
            let Some(batch) = entry else { continue };
            let bytes = batch.delivery.bytes.len();
            self.bytes -= bytes;
            self.flows.hold(batch.flow, bytes);
            self.held.insert(seq, batch);
        }
        self.first = through + 1;
        self.sent -= taken;
        self.note_room();
        Ok(())
    }

    fn note_progress(&mut self, partly_written: &[proto::Partial]) {
        for partial in partly_written {
            self.held.note_progress(partial, &mut self.flows);
        }
    }

    /// Removes the unwritten part of a rejected batch. Returns `None` if nothing is left, or the
    /// reject is a duplicate.
    ///
    /// # Errors
    ///
    /// If the batch was never sent.
    pub(crate) fn on_reject(
        &mut self,
        reject: &proto::Reject,
    ) -> Result<Option<LinkBatch>, SequenceViolation> {
        let seq = reject.seq;
        self.rejects_seen += 1;
        if !reject.portions.is_empty() {
            return self.take_portions(seq, &reject.portions);
        }
        let rejected = if seq < self.first {
            self.held.take(seq, &mut self.flows)
        } else {
            self.take_sent(seq)?
        };
        let written = held::progress(reject.written_stanzas, reject.written_bytes);
        if let Some(batch) = rejected.as_ref().filter(|_| written.stanzas > 0) {
            self.held.presume_undecided(seq, batch);
        }
        Ok(rejected.and_then(|batch| held::unwritten_part(batch, written)))
    }

    /// Removes `portions` from a batch and leaves the rest in place. The peer sends such a reject
    /// before it acknowledges the batch.
    fn take_portions(
        &mut self,
        seq: u64,
        portions: &[proto::Portion],
    ) -> Result<Option<LinkBatch>, SequenceViolation> {
        if seq < self.first {
            return Err(self.violation(seq));
        }
        let index = self.sent_index(seq)?;
        self.rejected_through = self.rejected_through.max(seq);
        let Some(batch) = &mut self.entries[index] else {
            return Ok(None);
        };
        let portions: Vec<DeliveryPart> = portions.iter().map(portion).collect();
        let taken = batch.delivery.take_out(&portions);
        let bytes = taken.bytes.len();
        self.bytes -= bytes;
        self.flows.shrink(batch.flow, bytes);
        let (to, domain) = (batch.to.clone(), batch.domain.clone());
        let taken = LinkBatch::new(to, domain, batch.instance_set, taken);
        Ok(Some(taken))
    }

    fn take_sent(&mut self, seq: u64) -> Result<Option<LinkBatch>, SequenceViolation> {
        let index = self.sent_index(seq)?;
        let mut taken = self.entries[index].take();
        self.rejected_through = self.rejected_through.max(seq);
        if let Some(batch) = &mut taken {
            batch.is_overtaken |= self.flows.is_overtaken(batch.flow);
            self.forget(batch);
            self.note_room();
        }
        Ok(taken)
    }

    /// Resumes after a reconnect. Batches after the last one taken will be resent, and held batches
    /// that the peer no longer lists were written. The welcome's rejects must be handled first.
    ///
    /// # Errors
    ///
    /// If the peer claims a batch that was never sent, or has lost one that it had acknowledged or
    /// rejected.
    pub(crate) fn on_resume(&mut self, welcome: &proto::Welcome) -> Result<(), SequenceViolation> {
        let last_seq = welcome.last_seq;
        if last_seq < self.first - 1 || last_seq < self.rejected_through {
            return Err(self.violation(last_seq));
        }
        self.on_taken(last_seq)?;
        self.held.set_undecided(&welcome.undecided);
        self.held
            .forget_all_but(&welcome.unwritten, &mut self.flows);
        self.note_progress(&welcome.partly_written);
        self.sent = 0;
        Ok(())
    }

    /// Removes the sent batches up to `through` that are not known to be written. Their outcome is
    /// unknown.
    pub(crate) fn drain_sent(&mut self, through: u64) -> Vec<LinkBatch> {
        let mut drained = self.held.drain(through, &mut self.flows);
        let count = through.min(self.sent_through()) + 1;
        let count = usize::try_from(count.saturating_sub(self.first)).unwrap_or(self.sent);
        let not_taken: Vec<_> = self.entries.drain(..count).flatten().collect();
        self.first += count as u64;
        self.sent -= count;
        self.forget_all(&not_taken);
        drained.extend(not_taken);
        drained
    }

    /// Drops the held batches, leaving the peer responsible for them.
    pub(crate) fn forget_held(&mut self) {
        self.held.drain(u64::MAX, &mut self.flows);
    }

    /// Starts a new session, whose rejects are counted from 0.
    pub(crate) fn begin_session(&mut self) {
        self.rejects_seen = 0;
    }

    /// Removes the batches that the peer provably never received.
    pub(crate) fn drain_unsent(&mut self) -> Vec<LinkBatch> {
        let mut drained: Vec<_> = self.entries.drain(self.sent..).flatten().collect();
        for batch in &mut drained {
            batch.is_overtaken |= self.flows.is_overtaken(batch.flow);
        }
        self.forget_all(&drained);
        drained
    }

    /// Removes the unsent batches whose senders have been told that they failed (contract C5, U13).
    pub(crate) fn drain_fenced(&mut self) -> Vec<LinkBatch> {
        self.drain_unsent_if(|batch, _| batch.delivery.is_fenced())
    }

    /// Removes the unsent batches from the connection of `outbox` that nothing has overtaken.
    pub(crate) fn recall(&mut self, outbox: &Arc<Outbox>) -> Vec<LinkBatch> {
        self.drain_unsent_if(|batch, flows| {
            batch.is_from(outbox) && !batch.is_overtaken && !flows.is_overtaken(batch.flow)
        })
    }

    /// Fences the batches from the connection of `outbox`, and returns copies to bounce. The batches
    /// keep their sequence numbers, because the peer may have them.
    pub(crate) fn abandon(&mut self, outbox: &Arc<Outbox>) -> Vec<Delivery> {
        let fenced = Sender::server(Arc::default(), false);
        fenced.outbox.fence();
        let batches = self
            .held
            .batches_mut()
            .chain(self.entries.iter_mut().flatten());
        let own = batches.filter(|batch| batch.is_from(outbox));
        own.map(|batch| batch.abandon(&fenced)).collect()
    }

    fn drain_unsent_if(&mut self, select: impl Fn(&LinkBatch, &Flows) -> bool) -> Vec<LinkBatch> {
        let unsent = self.entries.split_off(self.sent);
        let is_selected = |entry: &Entry| {
            entry
                .as_ref()
                .is_some_and(|batch| select(batch, &self.flows))
        };
        let (selected, others): (Vec<_>, Vec<_>) = unsent.into_iter().partition(is_selected);
        self.entries.extend(others);
        let selected: Vec<_> = selected.into_iter().flatten().collect();
        self.forget_all(&selected);
        selected
    }

    /// Pauses or resumes `to` at the receiver's request.
    pub(crate) fn set_congested(&mut self, to: &Destination, congested: bool) {
        self.flows.set_congested(to, congested);
    }

    /// Clears all congestion notices, which end with the stream.
    pub(crate) fn clear_congestion(&mut self) {
        self.flows.clear_congestion();
    }

    /// How many rejects of this session have arrived.
    pub(crate) fn rejects_seen(&self) -> u64 {
        self.rejects_seen
    }

    /// The highest sequence number sent and not taken back.
    pub(crate) fn sent_through(&self) -> u64 {
        self.first + self.sent as u64 - 1
    }

    /// Whether no batch waits to be sent or acknowledged.
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The number of batches and bytes that wait to be sent or acknowledged.
    pub(crate) fn size(&self) -> (usize, usize) {
        (self.entries.len(), self.bytes)
    }

    /// The backlog of those batches in stanzas. Takes linear time.
    pub(crate) fn backlog(&self) -> Backlog {
        self.entries
            .iter()
            .flatten()
            .map(|it| it.delivery.backlog())
            .sum()
    }

    /// Whether any batch that the peer has not taken comes from the connection of `outbox`.
    pub(crate) fn has_batches_from(&self, outbox: &Arc<Outbox>) -> bool {
        self.entries
            .iter()
            .flatten()
            .any(|batch| batch.is_from(outbox))
    }

    /// Like [`Self::has_batches_from`], but includes those that the peer has taken and not written.
    pub(crate) fn has_unwritten_from(&self, outbox: &Arc<Outbox>) -> bool {
        self.has_batches_from(outbox) || self.held.batches().any(|batch| batch.is_from(outbox))
    }

    /// Whether replies that were created by `time` are not written yet. Takes linear time.
    pub(crate) fn has_replies_until(&self, time: Timestamp) -> bool {
        let mut batches = self.entries.iter().flatten().chain(self.held.batches());
        batches.any(|it| {
            it.delivery.is_reply() && it.delivery.since.earlier(time) == it.delivery.since
        })
    }

    /// Whether the window itself is full, which blocks senders to every destination.
    pub(crate) fn blocks_senders(&self) -> bool {
        self.full
    }

    /// The number of batches and bytes that the peer has taken but not written.
    pub(crate) fn held(&self) -> (usize, usize) {
        self.held.size()
    }

    /// Whether no batch is queued, in flight or held.
    pub(crate) fn is_idle(&self) -> bool {
        self.flows.is_empty()
    }

    /// Whether some batches wait to be sent.
    #[cfg(test)]
    pub(crate) fn has_unsent(&self) -> bool {
        self.sent < self.entries.len()
    }

    fn is_full(&self) -> bool {
        self.bytes >= self.limits.bytes || self.entries.len() >= self.limits.batches
    }

    /// The queue index of the sent batch `seq`, which must not be below `first`.
    fn sent_index(&self, seq: u64) -> Result<usize, SequenceViolation> {
        usize::try_from(seq - self.first)
            .ok()
            .filter(|index| *index < self.sent)
            .ok_or_else(|| self.violation(seq))
    }

    fn violation(&self, seq: u64) -> SequenceViolation {
        SequenceViolation {
            seq,
            first: self.first,
            last: self.sent_through(),
        }
    }

    fn forget(&mut self, batch: &LinkBatch) {
        let bytes = batch.delivery.bytes.len();
        self.bytes -= bytes;
        self.flows.release(batch.flow, bytes);
    }

    fn forget_all(&mut self, batches: &[LinkBatch]) {
        for batch in batches {
            self.forget(batch);
        }
        self.note_room();
    }

    fn note_room(&mut self) {
        let half_free =
            self.bytes <= self.limits.bytes / 2 && self.entries.len() <= self.limits.batches / 2;
        if half_free && self.full {
            self.full = false;
            self.needs_wakeup = true;
        }
    }
}

/// Decodes a [`DeliveryPart`] from the wire.
fn portion(portion: &proto::Portion) -> DeliveryPart {
    DeliveryPart {
        offset: usize::try_from(portion.offset).unwrap_or(usize::MAX),
        size: held::progress(portion.stanzas, portion.bytes),
    }
}
