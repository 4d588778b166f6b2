//! Resumable connections that have broken or been replaced.
//!
//! Their clients bounce whatever this node did not acknowledge, so it must not be delivered late or bounce again.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::RwLock;
use switchyard_listener::{Delivery, Outbox};

/// By the address of the outbox, which the weak reference keeps unique.
#[derive(Default)]
pub(crate) struct Fenced(RwLock<HashMap<usize, Weak<Outbox>>>);

impl Fenced {
    pub(crate) fn insert(&self, outbox: &Arc<Outbox>) {
        let mut fenced = self.0.write();
        if fenced.len() == fenced.capacity() {
            fenced.retain(|_, it| it.strong_count() > 0);
        }
        fenced.insert(Arc::as_ptr(outbox) as usize, Arc::downgrade(outbox));
    }

    /// Whether one of them sent `delivery`.
    pub(crate) fn sent(&self, delivery: &Delivery) -> bool {
        delivery.origin.as_ref().is_some_and(|origin| {
            let address = Arc::as_ptr(&origin.sender.outbox) as usize;
            self.0.read().contains_key(&address)
        })
    }
}
