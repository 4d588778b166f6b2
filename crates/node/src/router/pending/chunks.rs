//! A byte buffer that grows without moving its contents.
//!
//! Thousands of vectors that grow together leave freed blocks in each of the allocator's size
//! classes, and those stay resident. Chunks have one size, so any buffer can reuse them.

use bytes::Bytes;

const CHUNK_BYTES: usize = 512;

/// All chunks but the last are full.
#[derive(Debug, Default)]
pub(super) struct Chunks(Vec<Vec<u8>>);

impl Chunks {
    pub(super) fn len(&self) -> usize {
        self.0
            .split_last()
            .map_or(0, |(last, full)| full.len() * CHUNK_BYTES + last.len())
    }

    pub(super) fn append(&mut self, mut bytes: &[u8]) {
        if let Some(last) = self.0.last_mut() {
            let (fitting, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES - last.len()));
            last.extend_from_slice(fitting);
            bytes = rest;
        }
        self.0.extend(bytes.chunks(CHUNK_BYTES).map(|part| {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            chunk.extend_from_slice(part);
            chunk
        }));
    }

    /// Empties the buffer, and returns `head` followed by its contents.
    pub(super) fn take_after(&mut self, head: Bytes) -> Bytes {
        if self.0.is_empty() {
            return head;
        }
        let mut joined = Vec::with_capacity(head.len() + self.len());
        joined.extend_from_slice(&head);
        for chunk in std::mem::take(&mut self.0) {
            joined.extend_from_slice(&chunk);
        }
        joined.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_of_any_size_come_back_in_order() {
        let bytes = Vec::from_iter((0..251).cycle().take(4 * CHUNK_BYTES));
        let mut chunks = Chunks::default();
        for size in 1..=bytes.len() {
            let (head, rest) = bytes.split_at(size);
            rest.chunks(size).for_each(|part| chunks.append(part));
            assert_eq!(chunks.len(), rest.len());
            assert_eq!(chunks.take_after(Bytes::copy_from_slice(head)), bytes);
        }
    }
}
