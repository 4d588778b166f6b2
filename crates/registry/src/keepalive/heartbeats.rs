//! Keeps the receiver of a long transfer from being silent.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};
use tonic::transport::server::Connected;

use super::PEER_PING_INTERVAL;

/// An empty HTTP/2 frame of an unassigned type, which every receiver ignores (RFC 9113 §5.5).
const HEARTBEAT: &[u8] = &[0, 0, 0, 0xf0, 0, 0, 0, 0, 0];
/// Pings come sooner, so an idle connection needs no heartbeats.
const INTERVAL: Duration = PEER_PING_INTERVAL.saturating_add(Duration::from_millis(200));

/// The stream directly below HTTP/2. It sends a heartbeat whenever it has sent nothing for a while.
///
/// It does so in a flush, which h2 calls whenever its task runs, and only between frames.
#[derive(Debug)]
pub struct Heartbeats<S> {
    stream: S,
    /// `None` until the first write, because the preface must come first.
    written_at: Option<Instant>,
    timer: Pin<Box<Sleep>>,
    /// What is left to write of a heartbeat.
    unwritten: &'static [u8],
}

impl<S: AsyncWrite + Unpin> Heartbeats<S> {
    /// Wraps a new connection.
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            written_at: None,
            timer: Box::pin(sleep(INTERVAL)),
            unwritten: &[],
        }
    }

    fn poll_unwritten(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unwritten.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, self.unwritten))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.unwritten = &self.unwritten[count..],
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Heartbeats<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Heartbeats<S> {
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
        ready!(self.poll_unwritten(cx))?;
        self.written_at = Some(Instant::now());
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(written_at) = self.written_at
            && self.timer.as_mut().poll(cx).is_ready()
        {
            let (now, mut due) = (Instant::now(), written_at + INTERVAL);
            if due <= now {
                (self.written_at, due) = (Some(now), now + INTERVAL);
                if self.unwritten.is_empty() {
                    self.unwritten = HEARTBEAT;
                }
            }
            self.timer.as_mut().reset(due);
        }
        ready!(self.poll_unwritten(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl<S: Connected> Connected for Heartbeats<S> {
    type ConnectInfo = S::ConnectInfo;

    fn connect_info(&self) -> S::ConnectInfo {
        self.stream.connect_info()
    }
}
