//! The two directions of a [`TcpStream`], which different tasks can own.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::BufMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::tcp;

use super::simulated_io;
use super::simulator::SimulatedStream;
use super::socket::SocketRef;
use super::stream::TcpStream;

/// The receiving side of a connection.
#[derive(Debug)]
pub enum OwnedReadHalf {
    /// A socket of the operating system.
    Real(tcp::OwnedReadHalf),
    /// A socket of a simulator.
    Simulated(Arc<dyn SimulatedStream>),
}

/// The sending side of a connection. Dropping it closes that direction.
#[derive(Debug)]
pub enum OwnedWriteHalf {
    /// A socket of the operating system.
    Real(tcp::OwnedWriteHalf),
    /// A socket of a simulator. The box keeps the enum as small as Tokio's type.
    Simulated(Box<SimulatedWriteHalf>),
}

#[derive(Debug)]
pub struct SimulatedWriteHalf {
    stream: Arc<dyn SimulatedStream>,
    is_reunited: bool,
}

impl TcpStream {
    /// Splits the connection. It stays open until both halves are dropped.
    #[must_use]
    pub fn into_split(self) -> (OwnedReadHalf, OwnedWriteHalf) {
        match self {
            Self::Real(stream) => {
                let (reading, writing) = stream.into_split();
                (OwnedReadHalf::Real(reading), OwnedWriteHalf::Real(writing))
            }
            Self::Simulated(stream) => {
                let reading = OwnedReadHalf::Simulated(Arc::clone(&stream));
                let writing = SimulatedWriteHalf {
                    stream,
                    is_reunited: false,
                };
                (reading, OwnedWriteHalf::Simulated(Box::new(writing)))
            }
        }
    }
}

// === impl OwnedReadHalf ===

impl OwnedReadHalf {
    /// Reverses [`TcpStream::into_split`]. `None` if the halves belong to different connections.
    pub(crate) fn reunite(self, writing: OwnedWriteHalf) -> Option<TcpStream> {
        match (self, writing) {
            (Self::Real(reading), OwnedWriteHalf::Real(writing)) => {
                reading.reunite(writing).ok().map(TcpStream::Real)
            }
            (Self::Simulated(stream), OwnedWriteHalf::Simulated(mut writing)) => {
                writing.is_reunited = Arc::ptr_eq(&stream, &writing.stream);
                writing.is_reunited.then_some(TcpStream::Simulated(stream))
            }
            _ => None,
        }
    }

    /// Reads into `room`. After a short read, Tokio normally waits for the next readiness event. With
    /// `expects_more`, the next read asks the kernel, which costs a system call if nothing has arrived.
    #[inline]
    pub(crate) fn poll_read_buf(
        &mut self,
        cx: &mut Context<'_>,
        room: &mut impl BufMut,
        expects_more: bool,
    ) -> Poll<io::Result<usize>> {
        match self {
            Self::Real(half) if expects_more => loop {
                match half.try_read_buf(room) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    result => return Poll::Ready(result),
                }
                ready!(half.as_ref().poll_read_ready(cx))?;
            },
            _ => pin!(self.read_buf(room)).poll(cx),
        }
    }

    #[inline]
    pub(crate) fn socket(&self) -> SocketRef<'_> {
        match self {
            Self::Real(half) => SocketRef::Real(half.as_ref()),
            Self::Simulated(stream) => SocketRef::Simulated(stream),
        }
    }
}

impl AsyncRead for OwnedReadHalf {
    #[inline]
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Real(half) => Pin::new(half).poll_read(cx, buffer),
            Self::Simulated(stream) => simulated_io::poll_read(stream, cx, buffer),
        }
    }
}

// === impl OwnedWriteHalf ===

impl OwnedWriteHalf {
    #[inline]
    pub(crate) fn socket(&self) -> SocketRef<'_> {
        match self {
            Self::Real(half) => SocketRef::Real(half.as_ref()),
            Self::Simulated(half) => SocketRef::Simulated(&half.stream),
        }
    }
}

impl AsyncWrite for OwnedWriteHalf {
    #[inline]
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Real(half) => Pin::new(half).poll_write(cx, bytes),
            Self::Simulated(half) => {
                simulated_io::poll_write(&half.stream, cx, &[IoSlice::new(bytes)])
            }
        }
    }

    #[inline]
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Real(half) => Pin::new(half).poll_write_vectored(cx, parts),
            Self::Simulated(half) => simulated_io::poll_write(&half.stream, cx, parts),
        }
    }

    #[inline]
    fn is_write_vectored(&self) -> bool {
        true
    }

    #[inline]
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Real(half) => Pin::new(half).poll_shutdown(cx),
            Self::Simulated(half) => Poll::Ready(simulated_io::shutdown(&half.stream)),
        }
    }
}

impl Drop for SimulatedWriteHalf {
    fn drop(&mut self) {
        if !self.is_reunited {
            let _already_closed = simulated_io::shutdown(&self.stream);
        }
    }
}
