//! Ends a connection that has been silent for too long.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

/// How often the socket is inspected within the limit.
const CHECKS: u32 = 4;

/// What the kernel knows about a connection.
#[derive(Debug, Clone, Copy, Default)]
pub struct SocketState {
    /// The bytes that have arrived and are not read yet.
    pub unread: usize,
    /// The bytes that the peer has acknowledged so far, if more output waits to be sent.
    pub backlog_at: Option<u64>,
}

impl SocketState {
    /// Acknowledgements count only during a backlog, because the kernel of a frozen process also
    /// sends them until its buffer is full.
    fn has_progressed_since(self, earlier: Self) -> bool {
        let backlog = earlier.backlog_at.zip(self.backlog_at);
        self.unread > earlier.unread || backlog.is_some_and(|(then, now)| now > then)
    }
}

/// A stream whose blocked reads and writes fail with `TimedOut` once the peer has been silent for a
/// time. The peer is heard when a byte arrives, and while it acknowledges a backlog.
#[derive(Debug)]
pub struct Watchdog<S> {
    stream: S,
    limit: Duration,
    heard_at: Instant,
    next_check: Pin<Box<Sleep>>,
    /// As of the previous check.
    socket: SocketState,
    inspect: fn(&S) -> SocketState,
    abort: fn(&S),
}

impl<S> Watchdog<S> {
    /// Allows a silence of `limit`, and counts only the bytes that are read.
    pub fn new(stream: S, limit: Duration) -> Self {
        Self {
            stream,
            limit,
            heard_at: Instant::now(),
            next_check: Box::pin(sleep(limit / CHECKS)),
            socket: SocketState::default(),
            inspect: |_| SocketState::default(),
            abort: |_| {},
        }
    }

    /// Also counts what `inspect` reports, and calls `abort` when the limit is reached.
    #[must_use]
    pub fn with_socket(self, inspect: fn(&S) -> SocketState, abort: fn(&S)) -> Self {
        Self {
            inspect,
            abort,
            ..self
        }
    }

    /// Handles an operation that would block.
    fn wait<T>(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        loop {
            ready!(self.next_check.as_mut().poll(cx));
            let (now, step) = (Instant::now(), self.limit / CHECKS);
            let earlier = std::mem::replace(&mut self.socket, (self.inspect)(&self.stream));
            if self.socket.has_progressed_since(earlier) {
                // That can have been just after the previous check.
                self.heard_at = self.heard_at.max(now - step);
            }
            let deadline = self.heard_at + self.limit;
            if deadline <= now {
                (self.abort)(&self.stream);
                let reason = format!("the peer was silent for {:?}", self.limit);
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, reason)));
            }
            self.next_check.as_mut().reset(deadline.min(now + step));
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Watchdog<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if read.is_pending() {
            return self.wait(cx);
        }
        (self.heard_at, self.socket.unread) = (Instant::now(), 0);
        read
    }
}

/// HTTP/2 stops reading while it cannot write the response to a ping, so writes check too.
impl<S: AsyncWrite + Unpin> AsyncWrite for Watchdog<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match Pin::new(&mut self.stream).poll_write_vectored(cx, slices) {
            Poll::Pending => self.wait(cx),
            written => written,
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(4);

    #[tokio::test(start_paused = true)]
    async fn the_limit_counts_from_the_last_byte() {
        let ((near, mut far), start) = (duplex(64), Instant::now());
        let trickle = async {
            for _ in 0..5 {
                sleep(Duration::from_millis(3900)).await;
                far.write_all(b"x").await.unwrap();
            }
        };
        let (mut near, mut bytes) = (Watchdog::new(near, LIMIT), [0; 6]);
        let ((), read) = tokio::join!(trickle, near.read_exact(&mut bytes));
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(start.elapsed(), Duration::from_millis(5 * 3900) + LIMIT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_blocked_write_fails_once_its_backlog_has_stopped_moving() {
        static CHECKED: AtomicU64 = AtomicU64::new(0);
        let ((near, _far), start) = (duplex(64), Instant::now());
        let moves_for_ten_seconds = |_: &_| SocketState {
            unread: 0,
            backlog_at: Some(CHECKED.fetch_add(1, Ordering::Relaxed).min(10)),
        };
        let mut near = Watchdog::new(near, LIMIT).with_socket(moves_for_ten_seconds, |_| {});
        let error = near.write_all(&[0; 65]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(start.elapsed(), Duration::from_secs(10) + LIMIT);
    }
}
