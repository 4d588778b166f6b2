//! Keeps other nodes from acknowledging the stanzas that a closing connection has taken over, until
//! those have their outcome (contract C5).

use std::sync::Arc;

use bytes::Bytes;

use crate::outbox::Delivery;
use crate::outbox::receipt::{DeliveryPart, Progress, Receipt, ReceiptSink};

/// Deliveries that their senders know as undecided. Dropping this reports them as decided.
#[derive(Default)]
pub(super) struct Takeover(Vec<(Arc<dyn ReceiptSink>, u64)>);

impl Takeover {
    /// Must precede the report on `receipt`.
    pub(super) fn add(&mut self, receipt: &Receipt) {
        let sink = receipt.sink().filter(|it| it.undecided(receipt.number()));
        self.0
            .extend(sink.map(|it| (Arc::clone(it), receipt.number())));
    }

    /// An empty delivery whose receipt owns this.
    pub(super) fn into_delivery(self) -> Option<Delivery> {
        (!self.0.is_empty()).then(|| Delivery {
            receipt: Some(Receipt::new(Arc::new(self), 0)),
            ..Delivery::reply(Bytes::new(), 0)
        })
    }
}

impl Drop for Takeover {
    fn drop(&mut self) {
        for (sink, number) in &self.0 {
            sink.decided(*number);
        }
    }
}

/// Only the lifetime of the receipt matters.
impl ReceiptSink for Takeover {
    fn may_write(&self) -> bool {
        false
    }

    fn written(&self, _: u64) {}

    fn partly_written(&self, _: u64, _: Progress) {}

    fn denied(&self, _: u64, _: &[DeliveryPart]) {}

    fn lost(&self, _: u64) -> bool {
        true
    }
}
