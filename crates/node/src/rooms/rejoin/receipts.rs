//! Reports which of the record's leaves their instances have acknowledged (contract J1).

use std::mem::take;
use std::sync::Arc;

use parking_lot::Mutex;
use switchyard_listener::{DeliveryPart, Progress, Receipt, ReceiptSink};
use tokio::sync::Notify;

use crate::rooms::join::JoinId;

/// Collects the acknowledgements, so that a connection's writer never waits for the record's lock.
#[derive(Default)]
pub(super) struct AcknowledgedLeaves {
    ids: Mutex<Vec<JoinId>>,
    added: Notify,
}

impl AcknowledgedLeaves {
    /// The receipt for a delivery with these `leaves`, if there are any.
    pub(super) fn receipt(self: &Arc<Self>, leaves: Vec<JoinId>) -> Option<Receipt> {
        (!leaves.is_empty()).then(|| {
            let sink = SentLeaves {
                ids: Mutex::new(leaves),
                acknowledged: Arc::clone(self),
            };
            Receipt::new(Arc::new(sink), 0)
        })
    }

    /// Waits for the next ones. Cancel safe.
    pub(super) async fn next(&self) -> Vec<JoinId> {
        self.added.notified().await;
        take(&mut self.ids.lock())
    }
}

/// The leaves in one delivery. With any outcome but an acknowledgement, they stay in the record.
struct SentLeaves {
    ids: Mutex<Vec<JoinId>>,
    acknowledged: Arc<AcknowledgedLeaves>,
}

impl ReceiptSink for SentLeaves {
    fn may_write(&self) -> bool {
        true
    }

    fn written(&self, _number: u64) {
        self.acknowledged.ids.lock().append(&mut self.ids.lock());
        self.acknowledged.added.notify_one();
    }

    fn partly_written(&self, _number: u64, _progress: Progress) {}

    fn denied(&self, _number: u64, _stanzas: &[DeliveryPart]) {}

    fn lost(&self, _number: u64) -> bool {
        true
    }

    /// The call of [`Self::written`] that follows is no acknowledgement.
    fn undecided(&self, _number: u64) -> bool {
        self.ids.lock().clear();
        false
    }
}
