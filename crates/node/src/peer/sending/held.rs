//! The sender's copies of batches that the peer has taken but not written.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use switchyard_listener::{Delivery, Progress, Sender};

use super::flows::Flows;
use crate::peer::{LinkBatch, proto};

/// With this much held, batches below this size are copied, because a slice keeps its whole read
/// buffer alive. The more is held, the more likely a receiver has stalled.
const COPIED: [(usize, usize); 2] = [(64 * 1024, 4 * 1024), (4 * 1024 * 1024, 64 * 1024)];

/// Batches that the peer has taken but not written, by sequence number. If the peer dies, this node
/// bounces them (contract D1).
///
/// They do not count against the window's limits, so a slow component blocks no others. The peer
/// bounds them by pausing a destination whose outbox is above its soft limit.
#[derive(Debug, Default)]
pub(crate) struct HeldBatches {
    batches: BTreeMap<u64, Entry>,
    bytes: usize,
    undecided: UndecidedBatches,
}

/// The resumable senders of batches that the peer may still bounce. A reference to its sender keeps
/// a batch from being acknowledged (contract C5).
#[derive(Default)]
struct UndecidedBatches(BTreeMap<u64, Arc<Sender>>);

impl UndecidedBatches {
    fn insert(&mut self, seq: u64, batch: &LinkBatch) {
        if let Some(origin) = &batch.delivery.origin
            && origin.sender.outbox.resumable_stream().is_some()
        {
            self.0.insert(seq, Arc::clone(&origin.sender));
        }
    }
}

impl fmt::Debug for UndecidedBatches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

#[derive(Debug)]
struct Entry {
    batch: LinkBatch,
    /// How much of the batch has been written.
    progress: Progress,
}

impl HeldBatches {
    pub(crate) fn insert(&mut self, seq: u64, mut batch: LinkBatch) {
        let length = batch.delivery.bytes.len();
        if (COPIED.iter()).any(|(held, below)| self.bytes >= *held && length < *below) {
            batch.delivery.bytes = Bytes::copy_from_slice(&batch.delivery.bytes);
        }
        self.bytes += length;
        let progress = Progress::default();
        self.batches.insert(seq, Entry { batch, progress });
    }

    /// Keeps the senders of the `undecided` batches, which must be ascending, and releases the
    /// others. Must precede [`Self::forget`].
    pub(crate) fn set_undecided(&mut self, undecided: &[proto::Range]) {
        self.undecided.0.retain(|seq, _| {
            let index = undecided.partition_point(|it| it.last < *seq);
            undecided.get(index).is_some_and(|it| it.first <= *seq)
        });
        for range in undecided.iter().filter(|it| it.first <= it.last) {
            for (seq, entry) in self.batches.range(range.first..=range.last) {
                self.undecided.insert(*seq, &entry.batch);
            }
        }
    }

    /// Keeps the sender of a rejected batch until the next [`Self::set_undecided`].
    pub(crate) fn presume_undecided(&mut self, seq: u64, batch: &LinkBatch) {
        self.undecided.insert(seq, batch);
    }

    pub(crate) fn batches(&self) -> impl Iterator<Item = &LinkBatch> {
        self.batches.values().map(|it| &it.batch)
    }

    pub(crate) fn batches_mut(&mut self) -> impl Iterator<Item = &mut LinkBatch> {
        self.batches.values_mut().map(|it| &mut it.batch)
    }

    /// Drops the batches in `written`, and updates their flows.
    pub(crate) fn forget(&mut self, written: RangeInclusive<u64>, flows: &mut Flows) {
        if written.is_empty() {
            return;
        }
        let delivered = self
            .batches
            .range(written.clone())
            .map(|(_, it)| &it.batch.delivery);
        Delivery::note_delivered(delivered);
        for (_, entry) in self.batches.extract_if(written, |_, _| true) {
            self.bytes -= entry.batch.delivery.bytes.len();
            flows.settle(entry.batch.flow);
        }
    }

    /// Drops all batches outside `unwritten`, which must be ascending.
    pub(crate) fn forget_all_but(&mut self, unwritten: &[proto::Range], flows: &mut Flows) {
        let mut next = 0;
        for range in unwritten {
            if let Some(last) = range.first.checked_sub(1) {
                self.forget(next..=last, flows);
            }
            next = range.last.saturating_add(1);
        }
        self.forget(next..=u64::MAX, flows);
    }

    /// Records how much of a batch has been written. Ignores stale reports.
    pub(crate) fn note_progress(&mut self, partial: &proto::Partial, flows: &mut Flows) {
        if let Some(entry) = self.batches.get_mut(&partial.seq)
            && entry.progress.stanzas < partial.stanzas
        {
            entry.progress = progress(partial.stanzas, partial.bytes);
            flows.advance(entry.batch.flow);
        }
    }

    /// Removes a batch, or returns `None` if it is not held.
    pub(crate) fn take(&mut self, seq: u64, flows: &mut Flows) -> Option<LinkBatch> {
        let entry = self.batches.remove(&seq)?;
        self.bytes -= entry.batch.delivery.bytes.len();
        Some(take_back(entry.batch, flows))
    }

    /// Removes all batches up to `through`, and returns their unwritten parts.
    pub(crate) fn drain(&mut self, through: u64, flows: &mut Flows) -> Vec<LinkBatch> {
        self.undecided.0.retain(|seq, _| *seq > through);
        let drained: Vec<_> = self
            .batches
            .extract_if(..=through, |_, _| true)
            .map(|(_, entry)| entry)
            .collect();
        let bytes = drained.iter().map(|entry| entry.batch.delivery.bytes.len());
        self.bytes -= bytes.sum::<usize>();
        let drained = drained.into_iter().map(|entry| Entry {
            batch: take_back(entry.batch, flows),
            ..entry
        });
        drained.filter_map(Entry::unwritten_part).collect()
    }

    /// The number of batches and bytes held.
    pub(crate) fn size(&self) -> (usize, usize) {
        (self.batches.len(), self.bytes)
    }
}

impl Entry {
    fn unwritten_part(self) -> Option<LinkBatch> {
        unwritten_part(self.batch, self.progress)
    }
}

/// Detaches a batch that the peer will not write from its flow.
fn take_back(mut batch: LinkBatch, flows: &mut Flows) -> LinkBatch {
    batch.is_overtaken |= flows.is_overtaken(batch.flow);
    flows.settle(batch.flow);
    batch
}

/// Trims the `written` prefix off a batch. Returns `None` if nothing is left.
pub(crate) fn unwritten_part(mut batch: LinkBatch, written: Progress) -> Option<LinkBatch> {
    let delivery = &mut batch.delivery;
    if written.bytes >= delivery.bytes.len() || written.stanzas >= delivery.count {
        return None;
    }
    delivery.bytes.advance(written.bytes);
    delivery.count -= written.stanzas;
    Some(batch)
}

/// Decodes a [`Progress`] from its wire fields.
pub(crate) fn progress(stanzas: u32, bytes: u64) -> Progress {
    Progress {
        stanzas,
        bytes: usize::try_from(bytes).unwrap_or(usize::MAX),
    }
}
