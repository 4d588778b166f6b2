//! A component's stanzas that no node has acknowledged.

use std::collections::VecDeque;

use super::fifo::Fifo;

/// The stanzas that were sent, followed by those that wait.
#[derive(Debug, Default)]
pub(super) struct OutboundBuffer {
    bytes: Fifo,
    lengths: VecDeque<usize>,
    sent: usize,
    sent_bytes: usize,
}

impl OutboundBuffer {
    pub(super) fn push(&mut self, stanza: &[u8]) {
        self.bytes.push(stanza);
        self.lengths.push_back(stanza.len());
    }

    /// The number of stanzas that were sent.
    pub(super) const fn sent_count(&self) -> usize {
        self.sent
    }

    pub(super) fn len(&self) -> usize {
        self.lengths.len()
    }

    pub(super) fn sent(&self) -> &[u8] {
        &self.bytes.as_slice()[..self.sent_bytes]
    }

    pub(super) fn waiting(&self) -> &[u8] {
        &self.bytes.as_slice()[self.sent_bytes..]
    }

    /// Marks the first waiting stanza as sent, and returns it.
    pub(super) fn send(&mut self) -> Option<&[u8]> {
        let (start, length) = (self.sent_bytes, *self.lengths.get(self.sent)?);
        self.sent += 1;
        self.sent_bytes += length;
        Some(&self.bytes.as_slice()[start..self.sent_bytes])
    }

    /// Removes the first `count` sent stanzas.
    pub(super) fn forget(&mut self, count: usize) {
        let count = count.min(self.sent);
        let bytes: usize = self.lengths.drain(..count).sum();
        self.bytes.consume(bytes);
        self.sent -= count;
        self.sent_bytes -= bytes;
        if self.lengths.is_empty() {
            self.lengths.shrink_to(256);
        }
    }

    /// Puts the stanzas of `earlier` first. Neither queue may hold a sent stanza.
    pub(super) fn prepend(&mut self, mut earlier: Self) {
        earlier.bytes.push(self.bytes.as_slice());
        earlier.lengths.append(&mut self.lengths);
        *self = earlier;
    }
}
