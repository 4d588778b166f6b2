//! A byte queue whose content is contiguous.

/// An empty queue keeps an allocation of at most this size.
const KEPT_CAPACITY: usize = 16 * 1024;

#[derive(Debug, Default)]
pub(super) struct Fifo {
    bytes: Vec<u8>,
    start: usize,
}

impl Fifo {
    pub(super) fn as_slice(&self) -> &[u8] {
        &self.bytes[self.start..]
    }

    pub(super) const fn len(&self) -> usize {
        self.bytes.len() - self.start
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        if self.start > self.len() {
            self.bytes.drain(..self.start);
            self.start = 0;
        }
        self.bytes.extend_from_slice(bytes);
    }

    /// Keeps only the first `count` bytes.
    pub(super) fn truncate(&mut self, count: usize) {
        self.bytes.truncate(self.start + count);
    }

    /// Removes the first `count` bytes.
    pub(super) fn consume(&mut self, count: usize) {
        self.start += count.min(self.len());
        if self.is_empty() {
            self.start = 0;
            self.bytes.clear();
            if self.bytes.capacity() > KEPT_CAPACITY {
                self.bytes = Vec::new();
            }
        }
    }
}
