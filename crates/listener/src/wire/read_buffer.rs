//! A read buffer that adapts to the connection's rate and to the memory budget.

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll, ready};

use bytes::{BufMut, Bytes, BytesMut};
use tokio_util::either::Either;

use super::tls_halves::TlsReadHalf;
use super::transport::ReadHalf;
use crate::outbox::Share;
use crate::system::OwnedReadHalf;

/// The allocation size for a quiet connection.
const MIN_SIZE: usize = 4 * 1024;
/// The allocation size for a busy connection, and the longest read.
const MAX_SIZE: usize = 64 * 1024;

/// Received bytes that are not processed yet.
///
/// The buffer grows up to 64 KiB while reads fill it, and shrinks otherwise. An idle connection has
/// none. Slices share the allocation, so a small buffer also bounds the memory that a stanza in a
/// slow component's queue keeps alive.
#[derive(Debug)]
pub(crate) struct ReadBuffer {
    bytes: BytesMut,
    /// The size of the next allocation.
    size: usize,
    /// The size of the allocation that `bytes` is a part of.
    allocated: usize,
}

impl Default for ReadBuffer {
    fn default() -> Self {
        Self {
            bytes: BytesMut::new(),
            size: MIN_SIZE,
            allocated: 0,
        }
    }
}

impl ReadBuffer {
    pub(crate) fn as_slice(&self) -> &[u8] {
        &self.bytes
    }

    /// The memory that it keeps alive, including what was split off.
    pub(crate) const fn allocated(&self) -> usize {
        self.allocated
    }

    /// Removes the first `length` bytes without copying them.
    pub(crate) fn split_to(&mut self, length: usize) -> Bytes {
        self.bytes.split_to(length).freeze()
    }

    /// Gives up an allocation that is mostly spare or split off.
    pub(crate) fn shrink(&mut self) {
        if self.allocated > 2 * self.bytes.len() {
            self.reallocate(0);
        }
    }

    /// Waits for input and reads up to `limit` bytes, which must be at least 1. Returns 0 at EOF.
    /// Cancel safe.
    pub(crate) async fn read_from(
        &mut self,
        socket: &mut ReadHalf,
        limit: usize,
    ) -> io::Result<usize> {
        poll_fn(|cx| self.poll_read_from(cx, socket, limit, false)).await
    }

    /// Like [`Self::read_from`], but also limited by the budget at the time when input arrives.
    /// Sets `share` to the memory that it holds while it waits.
    pub(crate) async fn read_counted(
        &mut self,
        socket: &mut ReadHalf,
        limit: usize,
        share: &mut Share,
    ) -> io::Result<usize> {
        poll_fn(|cx| {
            let limit = limit.min(share.account().budget().read_limit());
            let polled = self.poll_read_from(cx, socket, limit, false);
            if polled.is_pending() {
                share.set(self.allocated);
            }
            polled
        })
        .await
    }

    /// Like [`Self::read_from`], but returns `None` instead of waiting. A short read does not end a series of
    /// these, because it often just empties a full receive window, and the peer then sends more at once.
    pub(crate) async fn try_read_from(
        &mut self,
        socket: &mut ReadHalf,
        limit: usize,
    ) -> Option<io::Result<usize>> {
        match poll_fn(|cx| Poll::Ready(self.poll_read_from(cx, socket, limit, true))).await {
            Poll::Ready(read) => Some(read),
            Poll::Pending => None,
        }
    }

    fn poll_read_from(
        &mut self,
        cx: &mut Context<'_>,
        socket: &mut ReadHalf,
        limit: usize,
        expects_more: bool,
    ) -> Poll<io::Result<usize>> {
        let polled = match socket {
            Either::Left(socket) => self.poll_fill(cx, socket, limit, expects_more),
            Either::Right(session) => self.poll_copy(cx, session, limit),
        };
        if polled.is_pending() && self.bytes.len() < MIN_SIZE.min(self.allocated / 2) {
            self.reallocate(0);
        }
        polled
    }

    fn poll_fill(
        &mut self,
        cx: &mut Context<'_>,
        socket: &mut OwnedReadHalf,
        limit: usize,
        expects_more: bool,
    ) -> Poll<io::Result<usize>> {
        // Allocate only once there is input.
        ready!(socket.socket().poll_read_ready(cx))?;
        let offered = self.make_room(limit);
        let mut room = (&mut self.bytes).limit(offered);
        let read = ready!(socket.poll_read_buf(cx, &mut room, expects_more))?;
        self.adapt(offered, read);
        Poll::Ready(Ok(read))
    }

    fn poll_copy(
        &mut self,
        cx: &mut Context<'_>,
        session: &TlsReadHalf,
        limit: usize,
    ) -> Poll<io::Result<usize>> {
        session.poll_take(cx, |arrived| {
            let offered = self.make_room(limit);
            let taken = arrived.get(..offered).unwrap_or(arrived);
            self.bytes.extend_from_slice(taken);
            self.adapt(offered, taken.len());
            taken.len()
        })
    }

    /// Ensures spare capacity, and returns how much to read: at least 1 and at most `limit`.
    fn make_room(&mut self, limit: usize) -> usize {
        let length = self.bytes.len();
        if limit < self.size {
            // `reserve` would allocate as much as the buffer once had.
            let room = limit.max(length / 4);
            if self.spare() < limit.div_ceil(2) || self.allocated > 2 * (length + room) {
                self.reallocate(room);
            }
        } else if self.spare() < self.size / 4 {
            self.bytes.reserve(self.size);
            self.allocated = self.bytes.capacity();
        }
        // `reserve` doubles an allocation that no slice shares.
        self.spare().min(limit).min(MAX_SIZE)
    }

    /// Moves the bytes to a new allocation with `room` for more.
    fn reallocate(&mut self, room: usize) {
        let mut bytes = BytesMut::with_capacity(self.bytes.len() + room);
        bytes.extend_from_slice(&self.bytes);
        self.allocated = bytes.capacity();
        self.bytes = bytes;
    }

    fn adapt(&mut self, offered: usize, read: usize) {
        if read >= offered {
            self.size = (self.size * 2).min(MAX_SIZE);
        } else if read < self.size / 4 {
            self.size = (self.size / 2).max(MIN_SIZE);
        }
    }

    fn spare(&self) -> usize {
        self.bytes.capacity() - self.bytes.len()
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "these tests are not simulated")]
mod tests {
    use std::pin::pin;

    use super::*;
    use crate::outbox::OutboxAccount;

    /// Simulates a read that fills the offered room, and returns its length.
    fn fill(buffer: &mut ReadBuffer, limit: usize) -> usize {
        let offered = buffer.make_room(limit);
        buffer.bytes.put_bytes(b'x', offered);
        buffer.adapt(offered, offered);
        offered
    }

    #[test]
    fn contract_g3_a_small_limit_makes_a_large_buffer_small() {
        let mut buffer = ReadBuffer::default();
        let mut read = |limit| {
            let read = fill(&mut buffer, limit);
            let routed = buffer.split_to(buffer.as_slice().len() - 100);
            (read, buffer.allocated(), routed)
        };
        let large: Vec<_> = (0..10).map(|_| read(usize::MAX)).collect();
        assert!(large[9].0 >= MAX_SIZE && large[9].1 >= MAX_SIZE);
        for _ in 0..10 {
            let (read, allocated, _) = read(1024);
            assert_eq!((read, allocated), (1024, 1124));
        }
    }

    #[test]
    fn contract_d4_a_read_is_bounded_whenever_its_slices_are_dropped() {
        for seed in 0..20 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (mut buffer, mut queued) = (ReadBuffer::default(), Vec::new());
            for _ in 0..50 {
                let read = fill(&mut buffer, usize::MAX);
                assert!(read <= MAX_SIZE, "seed {seed}: {read}");
                let complete = buffer.as_slice().len() - rng.usize(..1000);
                queued.push(buffer.split_to(complete));
                if rng.bool() {
                    queued.clear();
                }
            }
        }
    }

    #[tokio::test]
    async fn contract_g3_a_read_obeys_the_budget_of_the_moment_when_input_arrives() {
        use tokio::io::AsyncWriteExt;

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let connecting = tokio::net::TcpStream::connect(listener.local_addr().unwrap());
        let (mut peer, (socket, _)) = tokio::try_join!(connecting, listener.accept()).unwrap();
        let mut socket = Either::Left(crate::system::TcpStream::from(socket).into_split().0);
        let account = std::sync::Arc::new(OutboxAccount::default());
        let [mut own, mut others] = [(); 2].map(|()| Share::new(account.clone()));
        let mut buffer = ReadBuffer::default();
        let mut reading = pin!(buffer.read_counted(&mut socket, usize::MAX, &mut own));
        assert!(poll_fn(|cx| Poll::Ready(reading.as_mut().poll(cx).is_pending())).await);
        others.set(OutboxAccount::DEFAULT_BYTES);
        peer.write_all(&[b' '; MIN_SIZE]).await.unwrap();
        assert_eq!(reading.await.unwrap(), 1024);
    }

    #[tokio::test]
    async fn input_that_follows_a_short_read_is_read_without_waiting() {
        use std::io::Write;

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (socket, _) = listener.accept().await.unwrap();
        peer.write_all(b"a").unwrap();
        socket.readable().await.unwrap();
        let mut socket = Either::Left(crate::system::TcpStream::from(socket).into_split().0);
        let mut buffer = ReadBuffer::default();
        buffer.try_read_from(&mut socket, usize::MAX).await;
        peer.write_all(b"b").unwrap();
        // Blocks the runtime, so that Tokio gets no readiness event.
        while !crate::wire::transport::has_input(&socket) {
            std::thread::yield_now();
        }
        buffer.try_read_from(&mut socket, usize::MAX).await;
        assert_eq!(buffer.as_slice(), b"ab");
        let drained = buffer.try_read_from(&mut socket, usize::MAX).await;
        assert!(drained.is_none());
    }

    #[test]
    fn a_long_stanza_in_small_reads_is_copied_a_few_times_only() {
        let (mut buffer, mut copied) = (ReadBuffer::default(), 0);
        while buffer.as_slice().len() < 1 << 20 {
            let (before, length) = (buffer.allocated(), buffer.as_slice().len());
            fill(&mut buffer, 100);
            copied += usize::from(buffer.allocated() != before) * length;
        }
        assert!(copied < 6 << 20, "{copied}");
    }
}
