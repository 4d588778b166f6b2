use std::collections::VecDeque;

use bytes::Bytes;
use switchyard_listener::Timestamp;

use crate::router::batch::Batch;

/// Small runs are put together up to so many bytes, and go on as one.
const TOGETHER: usize = 16 * 1024;

/// What one connection has waiting for one domain, in the order in which it was sent.
#[derive(Debug, Default)]
pub(super) struct Lane {
    runs: VecDeque<Batch>,
    /// The last run, as long as more can be appended. Its bytes are in `open`.
    last: Option<Batch>,
    open: Vec<u8>,
    /// Of all its runs, as its queue counts them.
    pub(super) bytes: usize,
}

/// By which of its connection's runs a batch begins; replies, which are of no connection, have none.
fn number(batch: &Batch) -> u64 {
    batch
        .delivery
        .origin
        .as_ref()
        .map_or(0, |origin| origin.number)
}

/// Copies the stanzas, because a slice keeps its whole read buffer alive and the budget counts only the slice.
fn alone(mut batch: Batch) -> Batch {
    batch.delivery.bytes = Bytes::copy_from_slice(&batch.delivery.bytes);
    batch
}

impl Lane {
    /// Appends what was sent after all the others.
    pub(super) fn push(&mut self, mut batch: Batch) {
        let length = batch.len();
        let fits = self.open.len() + length <= TOGETHER;
        if let Some(last) = self
            .last
            .as_mut()
            .filter(|last| fits && last.envelope.from == batch.envelope.from)
        {
            last.envelope.ticket = last.envelope.ticket.max(batch.envelope.ticket);
            last.envelope.needs_inspection |= batch.envelope.needs_inspection;
            // Grows to the allocator's next size class. Doubling would leave a third unused.
            if self.open.capacity() - self.open.len() < length {
                let capacity = mimalloc::good_size(self.open.len() + length);
                self.open.reserve_exact(capacity - self.open.len());
            }
            self.open.extend_from_slice(&batch.delivery.bytes);
            last.delivery.count += batch.delivery.count;
            return;
        }
        self.close();
        if length > TOGETHER / 2 {
            self.runs.push_back(alone(batch));
            return;
        }
        self.open.extend_from_slice(&batch.delivery.bytes);
        batch.delivery.bytes = Bytes::new();
        self.last = Some(batch);
    }

    /// Puts in what has come back, before everything that was sent after it.
    pub(super) fn insert(&mut self, batch: Batch) {
        self.put_in(alone(batch));
    }

    fn put_in(&mut self, batch: Batch) {
        let number = number(&batch);
        if self
            .last
            .as_ref()
            .is_some_and(|last| self::number(last) < number)
        {
            self.close();
        }
        let at = match number {
            // In the order in which they come.
            0 => self.runs.len(),
            _ => self
                .runs
                .partition_point(|other| self::number(other) < number),
        };
        self.runs.insert(at, batch);
    }

    /// Puts back what [`Self::pop`] gave last.
    pub(super) fn put_back(&mut self, batch: Batch) {
        match number(&batch) {
            0 => self.runs.push_front(batch),
            _ => self.put_in(batch),
        }
    }

    /// Takes out what was sent first.
    pub(super) fn pop(&mut self) -> Option<Batch> {
        if self.runs.is_empty() {
            self.close();
        }
        self.runs.pop_front()
    }

    /// When that came to this node which was sent first.
    pub(super) fn oldest(&self) -> Option<Timestamp> {
        Some(self.runs.front().or(self.last.as_ref())?.delivery.since)
    }

    /// What operators call its connection.
    pub(super) fn sender(&self) -> Option<&str> {
        self.runs
            .front()
            .or(self.last.as_ref())?
            .sender()?
            .meter
            .name()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty() && self.last.is_none()
    }

    fn close(&mut self) {
        if let Some(mut last) = self.last.take() {
            last.delivery.bytes = std::mem::take(&mut self.open).into_boxed_slice().into();
            self.runs.push_back(last);
        }
    }
}
