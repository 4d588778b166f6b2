//! The send and receive buffers of a socket, and their positions in the stream.

use std::ops::Range;

/// About what Linux gives a new loopback connection.
const SEND_BUFFER: usize = 2560 * 1024;
const RECEIVE_BUFFER: usize = 128 * 1024;
const MIN_RECEIVE_BUFFER: usize = 1152;
/// The unit in which Linux queues output and reopens a window.
const SEGMENT: usize = 32 * 1024;

/// A queue whose bytes are one slice, which is fast to copy in an unoptimised build.
#[derive(Debug, Default)]
pub(super) struct ByteQueue {
    bytes: Vec<u8>,
    start: usize,
}

impl ByteQueue {
    pub(super) const fn len(&self) -> usize {
        self.bytes.len() - self.start
    }

    pub(super) fn as_slice(&self) -> &[u8] {
        &self.bytes[self.start..]
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Removes up to `count` bytes from the front.
    pub(super) fn consume(&mut self, count: usize) {
        self.start += count.min(self.len());
        if self.start >= self.len() {
            self.bytes = self.as_slice().to_vec();
            self.start = 0;
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Output {
    /// The bytes from `acknowledged` to `written`.
    pub(super) queue: ByteQueue,
    pub(super) acknowledged: u64,
    pub(super) sent: u64,
    pub(super) written: u64,
    pub(super) window_end: u64,
    /// A FIN follows `written`.
    pub(super) is_shut: bool,
    pub(super) max_unsent: Option<usize>,
}

impl Output {
    pub(super) const fn end(&self) -> u64 {
        self.written + self.is_shut as u64
    }

    pub(super) const fn unsent(&self) -> usize {
        (self.end() - self.sent) as usize
    }

    pub(super) const fn has_in_flight(&self) -> bool {
        self.sent > self.acknowledged
    }

    /// Whether the FIN is acknowledged.
    pub(super) const fn is_finished(&self) -> bool {
        self.acknowledged > self.written
    }

    /// The bytes that a write can add. Linux checks `max_unsent` only between segments.
    pub(super) fn room(&self) -> usize {
        let free = SEND_BUFFER - self.queue.len();
        match self.max_unsent {
            Some(limit) if self.unsent() >= limit => 0,
            Some(_) => free.min(SEGMENT),
            None => free,
        }
    }

    /// Linux wakes a writer only when there is plenty of room.
    pub(super) fn is_writable(&self) -> bool {
        self.queue.len() <= SEND_BUFFER / 3 * 2
            && self
                .max_unsent
                .is_none_or(|limit| 2 * self.unsent() < limit)
    }

    pub(super) fn copy(&self, range: &Range<u64>) -> Vec<u8> {
        let index = |position: u64| (position.min(self.written) - self.acknowledged) as usize;
        self.queue.as_slice()[index(range.start)..index(range.end)].to_vec()
    }
}

#[derive(Debug)]
pub(super) struct Input {
    pub(super) queue: ByteQueue,
    pub(super) received: u64,
    pub(super) has_fin: bool,
    pub(super) has_gap: bool,
    /// The application has shut down reading.
    pub(super) is_shut: bool,
    capacity: usize,
    window_end: u64,
}

impl Input {
    pub(super) fn new() -> Self {
        Self {
            queue: ByteQueue::default(),
            received: 0,
            has_fin: false,
            has_gap: false,
            is_shut: false,
            capacity: RECEIVE_BUFFER,
            window_end: 0,
        }
    }

    pub(super) fn set_capacity(&mut self, bytes: usize) {
        self.capacity = bytes.max(MIN_RECEIVE_BUFFER);
    }

    /// The end of the window for an outgoing packet. It never moves back.
    pub(super) fn advertise(&mut self) -> u64 {
        self.window_end = self.window_end.max(self.received + self.window());
        self.window_end
    }

    /// Whether reading has more than doubled the window that the peer knows.
    pub(super) fn needs_update(&self) -> bool {
        !self.has_fin && self.window() > 2 * self.window_end.saturating_sub(self.received)
    }

    fn window(&self) -> u64 {
        let free = self.capacity.saturating_sub(self.queue.len());
        match free < SEGMENT.min(self.capacity / 2) {
            true => 0,
            false => free as u64,
        }
    }
}
