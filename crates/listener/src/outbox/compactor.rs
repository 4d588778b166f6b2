//! Copies queued slices, so that they do not keep whole read buffers allocated.

use bytes::{BufMut, Bytes, BytesMut};

use crate::flow::LARGE_BYTES;

/// Slices of this size or more are not compacted.
pub(super) const COPIED_BELOW: usize = 4 * 1024;
/// The size of the allocations that hold the copies.
const CHUNK: usize = 16 * 1024;

/// Packs small slices into shared chunks. A slice keeps its whole read buffer allocated, so a
/// queue's memory is proportional to its bytes only if small slices are copied.
#[derive(Debug, Default)]
pub struct Compactor {
    chunk: BytesMut,
}

/// Gives a slice an allocation of its own size, unless it is large and may be on a loan. Even a
/// buffer that is not shared can have spare capacity.
pub(super) fn unshare(bytes: &mut Bytes) {
    if bytes.len() <= LARGE_BYTES {
        *bytes = Bytes::copy_from_slice(bytes);
    }
}

impl Compactor {
    /// Returns a packed copy of `bytes` if they are short, and `bytes` otherwise.
    #[must_use]
    pub fn compact(&mut self, bytes: Bytes) -> Bytes {
        if bytes.len() >= COPIED_BELOW {
            return bytes;
        }
        if self.chunk.capacity() < bytes.len() {
            self.chunk = BytesMut::with_capacity(CHUNK);
        }
        self.chunk.put_slice(&bytes);
        self.chunk.split().freeze()
    }

    /// Releases the unused rest of the current chunk.
    pub fn shrink(&mut self) {
        self.chunk = BytesMut::new();
    }
}
