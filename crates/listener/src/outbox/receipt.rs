use std::fmt;
use std::sync::Arc;

/// How much of a delivery has reached its component, in whole stanzas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// How many stanzas.
    pub stanzas: u32,
    /// Their bytes.
    pub bytes: usize,
}

/// Some adjacent stanzas of a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Portion {
    /// What lies before them.
    pub offset: usize,
    /// How many they are, and their bytes.
    pub size: Progress,
}

/// Who sent deliveries here from afar, keeps them until they are written, and answers for those
/// that are not (contract D1). Implemented by the node.
///
/// Each delivery has a number, and ends with exactly one call of [`Self::written`] or
/// [`Self::lost`] for it.
pub trait Consignor: Send + Sync + 'static {
    /// Whether its deliveries may still be written. Once this is false the consignor may have
    /// answered them. Asked before every write.
    fn may_write(&self) -> bool;

    /// The component has acknowledged the delivery, or this node has become responsible for bouncing it.
    fn written(&self, number: u64);

    /// Like [`Self::written`], for the first part of the delivery. The rest waits, or is about to be lost.
    fn partly_written(&self, number: u64, progress: Progress);

    /// These stanzas of the delivery will not be written, since an access rule denies them: the consignor answers
    /// them. What becomes of the others is said later, and counted without them.
    fn denied(&self, number: u64, stanzas: &[Portion]);

    /// Like [`Self::denied`], for stanzas that a `strict` listener filters.
    fn filtered(&self, number: u64, stanzas: &[Portion]) {
        self.denied(number, stanzas);
    }

    /// Nothing more of the delivery will be written. True if the consignor answers for the rest of
    /// it, false if that is left to this node.
    fn lost(&self, number: u64) -> bool;

    /// Like [`Self::lost`], but the rest may have arrived, so the consignor must not send it again.
    fn unacknowledged(&self, number: u64) {
        self.lost(number);
    }
}

/// Tells a [`Consignor`] what became of one delivery. Dropped unused, as by a task that panicked, it
/// says that the delivery was lost.
pub struct Receipt {
    /// `None` once it has been used.
    sink: Option<Arc<dyn Consignor>>,
    number: u64,
}

// === impl Receipt ===

impl Receipt {
    /// The receipt for delivery `number` of `sink`.
    #[must_use]
    pub fn new(sink: Arc<dyn Consignor>, number: u64) -> Self {
        Self {
            sink: Some(sink),
            number,
        }
    }

    /// The delivery was written.
    pub fn written(mut self) {
        if let Some(sink) = self.sink.take() {
            sink.written(self.number);
        }
    }

    /// The delivery will not be written, or not to its end. True if the consignor answers for it.
    #[must_use]
    pub fn lost(mut self) -> bool {
        let sink = self.sink.take();
        sink.is_some_and(|sink| sink.lost(self.number))
    }

    /// See [`Consignor::unacknowledged`].
    pub(crate) fn unacknowledged(mut self) {
        if let Some(sink) = self.sink.take() {
            sink.unacknowledged(self.number);
        }
    }

    /// The delivery was refused, which the consignor learns in another way.
    pub(crate) fn withhold(mut self) {
        self.sink = None;
    }

    /// These stanzas of the delivery were denied, and are no longer in it.
    pub fn denied(&self, stanzas: &[Portion]) {
        if let Some(sink) = &self.sink {
            sink.denied(self.number, stanzas);
        }
    }

    /// A `strict` listener filtered these stanzas out of the delivery.
    pub fn filtered(&self, stanzas: &[Portion]) {
        if let Some(sink) = &self.sink {
            sink.filtered(self.number, stanzas);
        }
    }

    /// So much of the delivery was written.
    pub fn partly_written(&self, progress: Progress) {
        if let Some(sink) = &self.sink {
            sink.partly_written(self.number, progress);
        }
    }

    /// Who is told; `None` once it has been.
    #[must_use]
    pub fn consignor(&self) -> Option<&Arc<dyn Consignor>> {
        self.sink.as_ref()
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        if let Some(sink) = self.sink.take() {
            sink.lost(self.number);
        }
    }
}

impl fmt::Debug for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Receipt").field(&self.number).finish()
    }
}
