use std::sync::Arc;

use crate::outbox::queue::Delivery;
use crate::outbox::receipt::{Consignor, Receipt};

/// Asks sending nodes whether their deliveries may be written, once for each run with the same sender.
#[derive(Default)]
pub(super) struct Judge {
    last: Option<(Arc<dyn Consignor>, bool)>,
}

impl Judge {
    pub(super) fn may_write(&mut self, delivery: &Delivery) -> bool {
        delivery.receipt.as_ref().is_none_or(|it| self.allows(it))
    }

    pub(super) fn allows(&mut self, receipt: &Receipt) -> bool {
        let Some(consignor) = receipt.consignor() else {
            return true;
        };
        if let Some((last, may_write)) = &self.last
            && Arc::ptr_eq(last, consignor)
        {
            return *may_write;
        }
        let may_write = consignor.may_write();
        self.last = Some((Arc::clone(consignor), may_write));
        may_write
    }
}
