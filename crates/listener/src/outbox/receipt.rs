//! Receipts, which report the outcome of a delivery to the node that sent it.

use std::fmt;
use std::num::NonZeroU64;
use std::sync::Arc;

/// How much of a delivery has reached its component, in whole stanzas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// The number of stanzas.
    pub stanzas: u32,
    /// Their total length.
    pub bytes: usize,
}

/// A range of adjacent stanzas in a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeliveryPart {
    /// The byte offset of the first stanza.
    pub offset: usize,
    /// The number and total length of the stanzas.
    pub size: Progress,
}

/// Receives the outcomes of deliveries from another node. That node keeps them until they are
/// written, and is responsible for those that are not (contract D1). Implemented by the node.
///
/// Each delivery has a number, and ends with exactly one call of [`Self::written`], [`Self::lost`]
/// or [`Self::unacknowledged`].
pub trait ReceiptSink: Send + Sync + 'static {
    /// Whether the deliveries may still be written. Once this is false, the sending node may have
    /// bounced them. Checked before every write.
    fn may_write(&self) -> bool;

    /// The component has acknowledged the delivery, or this node has become responsible for
    /// bouncing it.
    fn written(&self, number: u64);

    /// Like [`Self::written`], for the first part of the delivery. The rest waits, or is about to
    /// be lost.
    fn partly_written(&self, number: u64, progress: Progress);

    /// An access rule denies these stanzas of the delivery, so the sending node bounces them. Later
    /// reports on the delivery do not count them.
    fn denied(&self, number: u64, stanzas: &[DeliveryPart]);

    /// Like [`Self::denied`], for stanzas that a `strict` listener filters.
    fn filtered(&self, number: u64, stanzas: &[DeliveryPart]) {
        self.denied(number, stanzas);
    }

    /// No more of the delivery will be written. Returns true if the sending node is responsible for
    /// the rest, and false if this node must bounce it.
    fn lost(&self, number: u64) -> bool;

    /// Like [`Self::lost`], but the rest may have arrived, so it must not be sent again.
    fn unacknowledged(&self, number: u64) {
        self.lost(number);
    }

    /// Precedes a report that includes unacknowledged stanzas, which this node may have to bounce.
    /// Returns true to get [`Self::decided`].
    fn undecided(&self, _number: u64) -> bool {
        false
    }

    /// Those stanzas were acknowledged, or their bounces were delivered.
    fn decided(&self, _number: u64) {}
}

/// Reports the outcome of one delivery to a [`ReceiptSink`]. If it is dropped unused, for example
/// in a panic, it reports the delivery as lost.
pub struct Receipt {
    /// `None` once it has been used.
    sink: Option<Arc<dyn ReceiptSink>>,
    /// The delivery's number plus one, so that an `Option<Receipt>` is no larger than a `Receipt`.
    ordinal: NonZeroU64,
}

// === impl Receipt ===

impl Receipt {
    /// The receipt for delivery `number` of `sink`.
    #[must_use]
    pub fn new(sink: Arc<dyn ReceiptSink>, number: u64) -> Self {
        Self {
            sink: Some(sink),
            ordinal: NonZeroU64::MIN.saturating_add(number),
        }
    }

    /// Reports that the delivery was written.
    pub fn written(mut self) {
        if let Some(sink) = self.sink.take() {
            sink.written(self.number());
        }
    }

    /// Reports that the rest of the delivery will not be written. Returns true if the sending node
    /// is responsible for it.
    #[must_use]
    pub fn lost(mut self) -> bool {
        let sink = self.sink.take();
        sink.is_some_and(|sink| sink.lost(self.number()))
    }

    /// See [`ReceiptSink::unacknowledged`].
    pub(crate) fn unacknowledged(mut self) {
        if let Some(sink) = self.sink.take() {
            sink.unacknowledged(self.number());
        }
    }

    /// Reports nothing. The caller informs the sending node that the delivery was rejected.
    pub(crate) fn withhold(mut self) {
        self.sink = None;
    }

    /// Reports that an access rule removed these stanzas from the delivery.
    pub fn denied(&self, stanzas: &[DeliveryPart]) {
        if let Some(sink) = &self.sink {
            sink.denied(self.number(), stanzas);
        }
    }

    /// Reports that a `strict` listener filtered these stanzas out of the delivery.
    pub fn filtered(&self, stanzas: &[DeliveryPart]) {
        if let Some(sink) = &self.sink {
            sink.filtered(self.number(), stanzas);
        }
    }

    /// Reports how much of the delivery was written.
    pub fn partly_written(&self, progress: Progress) {
        if let Some(sink) = &self.sink {
            sink.partly_written(self.number(), progress);
        }
    }

    /// Takes the `ends` of the stanzas before their lengths change, because the sending node cuts
    /// its copy by bytes. No stanza may be taken out afterwards.
    pub(super) fn keep_ends(&mut self, ends: Vec<u32>) {
        self.sink = (self.sink.take()).map(|sink| Arc::new(Resized { sink, ends }) as _);
    }

    pub(super) const fn number(&self) -> u64 {
        self.ordinal.get() - 1
    }

    /// The sink that gets the reports, or `None` once the receipt is used.
    #[must_use]
    pub fn sink(&self) -> Option<&Arc<dyn ReceiptSink>> {
        self.sink.as_ref()
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        if let Some(sink) = self.sink.take() {
            sink.lost(self.number());
        }
    }
}

impl fmt::Debug for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Receipt").field(&self.number()).finish()
    }
}

/// Reports on a delivery whose stanzas have other lengths here than on the sending node.
struct Resized {
    sink: Arc<dyn ReceiptSink>,
    /// Where each stanza ends there.
    ends: Vec<u32>,
}

impl ReceiptSink for Resized {
    fn may_write(&self) -> bool {
        self.sink.may_write()
    }

    fn written(&self, number: u64) {
        self.sink.written(number);
    }

    fn partly_written(&self, number: u64, mut progress: Progress) {
        if let Some([.., end]) = self.ends.get(..progress.stanzas as usize) {
            progress.bytes = *end as usize;
        }
        self.sink.partly_written(number, progress);
    }

    /// Access rules apply before a length changes.
    fn denied(&self, _: u64, _: &[DeliveryPart]) {}

    fn lost(&self, number: u64) -> bool {
        self.sink.lost(number)
    }

    fn unacknowledged(&self, number: u64) {
        self.sink.unacknowledged(number);
    }

    fn undecided(&self, number: u64) -> bool {
        self.sink.undecided(number)
    }

    fn decided(&self, number: u64) {
        self.sink.decided(number);
    }
}
