//! Splits a delivery into parts, so that other output can go between its stanzas.

use std::sync::Arc;

use parking_lot::Mutex;

use super::queue::Delivery;
use super::receipt::{Consignor, Portion, Progress, Receipt};
use crate::xmpp::xml::{Framer, Limits};

impl Delivery {
    /// The length of each stanza.
    pub(crate) fn stanza_lengths(&self) -> Vec<usize> {
        if self.count == 1 {
            return vec![self.bytes.len()];
        }
        let mut stanzas = Vec::with_capacity(self.count as usize);
        let mut framer = Framer::for_stanzas(Limits::forwarded()).lenient();
        framer.read_elements(&self.bytes, usize::MAX, &mut stanzas);
        let mut start = 0;
        let ends = stanzas.iter().map(|it| it.span.end as usize);
        ends.map(|end| end - std::mem::replace(&mut start, end))
            .collect()
    }

    /// One part for each of `sizes`, and a last one with the rest, which must not be empty. The receipts of the parts
    /// settle the original receipt together, and must be used in order.
    pub(crate) fn split(mut self, sizes: &[Progress]) -> Vec<Self> {
        if sizes.is_empty() {
            return vec![self];
        }
        let receipt = self.receipt.take();
        let mut parts: Vec<_> = sizes.iter().map(|it| self.take_first(*it)).collect();
        parts.push(self);
        if let Some(receipt) = receipt {
            let whole: Arc<dyn Consignor> = Arc::new(Whole::new(receipt, sizes));
            for (number, part) in (0..).zip(&mut parts) {
                part.receipt = Some(Receipt::new(Arc::clone(&whole), number));
            }
        }
        parts
    }
}

/// Turns the outcomes of the parts into the outcome of the whole delivery.
struct Whole {
    consignor: Option<Arc<dyn Consignor>>,
    /// Of each part except the last.
    sizes: Box<[Progress]>,
    state: Mutex<State>,
}

struct State {
    /// `None` once the whole has its outcome.
    receipt: Option<Receipt>,
    /// The first part that is not written.
    next: u64,
    /// The size of the parts before it.
    written: Progress,
    /// The latest progress within a part.
    partial: Option<(u64, Progress)>,
    /// Whether the sending node bounces or resends the lost parts.
    is_returned: bool,
}

impl Whole {
    fn new(receipt: Receipt, sizes: &[Progress]) -> Self {
        Self {
            consignor: receipt.consignor().cloned(),
            sizes: sizes.into(),
            state: Mutex::new(State {
                receipt: Some(receipt),
                next: 0,
                written: Progress::default(),
                partial: None,
                is_returned: true,
            }),
        }
    }
}

impl State {
    fn report(&self) {
        let partial = self.partial.filter(|(number, _)| *number == self.next);
        let progress = partial.map_or(self.written, |(_, it)| sum(self.written, it));
        if let Some(receipt) = &self.receipt {
            receipt.partly_written(progress);
        }
    }
}

impl Consignor for Whole {
    fn may_write(&self) -> bool {
        self.consignor.as_ref().is_none_or(|it| it.may_write())
    }

    fn written(&self, number: u64) {
        let state = &mut *self.state.lock();
        if number != state.next {
            return;
        }
        state.next += 1;
        match self.sizes.get(number as usize) {
            Some(size) => {
                state.written = sum(state.written, *size);
                state.report();
            }
            None => state.receipt.take().map_or((), Receipt::written),
        }
    }

    fn partly_written(&self, number: u64, progress: Progress) {
        let state = &mut *self.state.lock();
        state.partial = Some((number, progress));
        if number == state.next {
            state.report();
        }
    }

    /// Access rules apply before a delivery is split.
    fn denied(&self, _: u64, _: &[Portion]) {}

    fn lost(&self, number: u64) -> bool {
        let state = &mut *self.state.lock();
        match state.receipt.take() {
            Some(receipt) if number == state.next => state.is_returned = receipt.lost(),
            // An earlier part may have arrived.
            Some(receipt) => receipt.unacknowledged(),
            None => {}
        }
        state.is_returned
    }

    fn unacknowledged(&self, _: u64) {
        if let Some(receipt) = self.state.lock().receipt.take() {
            receipt.unacknowledged();
        }
    }
}

const fn sum(one: Progress, other: Progress) -> Progress {
    Progress {
        stanzas: one.stanzas + other.stanzas,
        bytes: one.bytes + other.bytes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Calls(Mutex<Vec<String>>);

    impl Consignor for Calls {
        fn may_write(&self) -> bool {
            true
        }
        fn written(&self, _: u64) {
            self.0.lock().push("written".to_owned());
        }
        fn partly_written(&self, _: u64, Progress { stanzas, bytes }: Progress) {
            self.0.lock().push(format!("{stanzas}/{bytes}"));
        }
        fn denied(&self, _: u64, _: &[Portion]) {}
        fn lost(&self, _: u64) -> bool {
            self.0.lock().push("lost".to_owned());
            false
        }
        fn unacknowledged(&self, _: u64) {
            self.0.lock().push("unacknowledged".to_owned());
        }
    }

    const fn size(stanzas: u32) -> Progress {
        let bytes = 5 * stanzas as usize;
        Progress { stanzas, bytes }
    }

    /// What the sending node hears when `settle` gets the receipts of three parts of two stanzas.
    fn heard(settle: impl FnOnce([Receipt; 3])) -> String {
        let calls = Arc::new(Calls::default());
        let delivery = Delivery {
            receipt: Some(Receipt::new(calls.clone(), 7)),
            ..Delivery::reply("<iq/>".repeat(6).into(), 6)
        };
        assert_eq!(delivery.stanza_lengths(), [5; 6]);
        let parts = delivery.split(&[size(2); 2]);
        assert!(parts.iter().all(|it| it.count == 2 && it.bytes.len() == 10));
        let receipts: Vec<_> = parts.into_iter().filter_map(|it| it.receipt).collect();
        settle(receipts.try_into().unwrap());
        calls.0.lock().join(" ")
    }

    #[test]
    fn contract_d1_the_parts_of_a_delivery_give_it_one_outcome() {
        let all = |parts: [Receipt; 3]| parts.into_iter().for_each(Receipt::written);
        assert_eq!(heard(all), "2/10 4/20 written");
        let closed = |[first, second, third]: [Receipt; 3]| {
            second.partly_written(size(1));
            first.written();
            assert!(!second.lost() && !third.lost());
        };
        assert_eq!(heard(closed), "3/15 lost");
        let revoked = |[first, second, third]: [Receipt; 3]| {
            assert!(second.lost() && third.lost());
            first.unacknowledged();
        };
        assert_eq!(heard(revoked), "unacknowledged");
    }
}
