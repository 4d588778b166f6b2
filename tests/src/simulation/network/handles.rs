//! The sockets as processes hold them.

use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use rustix::io::Errno;
use switchyard_listener::system::{SimulatedListener, SimulatedStream, SocketOption, TcpInfo};
use tokio::io::ReadBuf;

use super::Network;
use super::connection::{Connection, State};
use super::wire::Endpoint;

/// The error of a socket whose process has exited or whose machine has lost power.
const GONE: Errno = Errno::CONNABORTED;

#[derive(Debug)]
pub(super) struct Listener {
    pub(super) network: Network,
    pub(super) address: SocketAddr,
    pub(super) id: u64,
}

impl SimulatedListener for Listener {
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<(Arc<dyn SimulatedStream>, SocketAddr)> {
        let mut kernel = self.network.0.lock();
        let listening = kernel.ports.listening.get_mut(&self.address);
        let Some(listening) = listening.filter(|listening| listening.id == self.id) else {
            return Poll::Pending;
        };
        let Some((local, remote)) = listening.queue.pop_front() else {
            listening.acceptors.register(cx.waker());
            return Poll::Pending;
        };
        let (network, peer) = (self.network.clone(), remote.address);
        Poll::Ready((
            Arc::new(Stream {
                network,
                local,
                peer,
            }),
            peer,
        ))
    }

    fn local_addr(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.network
            .update(|kernel| kernel.close_listeners(|listening| listening.id == self.id));
    }
}

pub(super) struct Stream {
    pub(super) network: Network,
    pub(super) local: Endpoint,
    pub(super) peer: SocketAddr,
}

#[derive(Clone, Copy)]
enum Interest {
    Read,
    Write,
}

impl Stream {
    fn inspect<T>(&self, call: impl FnOnce(&Connection, Duration) -> T) -> Option<T> {
        let mut kernel = self.network.0.lock();
        let now = kernel.wire.now;
        Some(call(
            &kernel.open_socket(self.local.socket)?.connection,
            now,
        ))
    }

    fn change<T>(&self, call: impl FnOnce(&mut Connection, Duration) -> T) -> Option<T> {
        self.network.update(|kernel| {
            let now = kernel.wire.now;
            let result = call(&mut kernel.open_socket(self.local.socket)?.connection, now);
            kernel.flush(self.local.socket);
            Some(result)
        })
    }

    fn poll<T>(
        &self,
        cx: &Context<'_>,
        interest: Interest,
        call: impl FnOnce(&mut Connection, Duration) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        self.network.update(|kernel| {
            let now = kernel.wire.now;
            let Some(socket) = kernel.open_socket(self.local.socket) else {
                return Poll::Ready(Err(GONE.into()));
            };
            let result = call(&mut socket.connection, now);
            match (&result, interest) {
                (Poll::Ready(_), _) => kernel.flush(self.local.socket),
                (Poll::Pending, Interest::Read) => socket.readers.register(cx.waker()),
                (Poll::Pending, Interest::Write) => socket.writers.register(cx.waker()),
            }
            result
        })
    }

    fn poll_ready(&self, cx: &Context<'_>, interest: Interest) -> Poll<()> {
        let ready = self.poll(cx, interest, |connection, _| match interest {
            Interest::Read if connection.is_readable() => Poll::Ready(Ok(())),
            Interest::Write if connection.is_writable() => Poll::Ready(Ok(())),
            _ => Poll::Pending,
        });
        ready.map(drop)
    }
}

impl SimulatedStream for Stream {
    fn poll_connected(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(cx, Interest::Write, |connection, _| connection.connected())
    }

    fn poll_read(&self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.poll(cx, Interest::Read, |connection, _| connection.read(buffer))
    }

    fn poll_peek(&self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.poll(cx, Interest::Read, |connection, _| connection.peek(buffer))
    }

    fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_ready(cx, Interest::Read)
    }

    fn poll_write(
        &self,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll(cx, Interest::Write, |connection, now| {
            connection.write(parts, now)
        })
    }

    fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_ready(cx, Interest::Write)
    }

    fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        self.change(|connection, now| connection.shutdown(how, now))
            .ok_or(GONE)?
    }

    fn local_addr(&self) -> SocketAddr {
        self.local.address
    }

    fn peer_addr(&self) -> io::Result<SocketAddr> {
        match self.inspect(|connection, _| connection.state()) {
            Some(State::Open) => Ok(self.peer),
            _ => Err(Errno::NOTCONN.into()),
        }
    }

    fn unread(&self) -> usize {
        self.inspect(|connection, _| connection.unread())
            .unwrap_or(0)
    }

    fn is_hung_up(&self) -> bool {
        self.inspect(|connection, _| connection.is_hung_up())
            .unwrap_or(true)
    }

    fn info(&self) -> TcpInfo {
        self.inspect(Connection::info).unwrap_or_else(|| TcpInfo {
            is_closed: true,
            ..TcpInfo::default()
        })
    }

    fn set(&self, option: SocketOption) {
        self.change(|connection, _| connection.set(option));
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.change(Connection::close);
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} -> {}", self.local.address, self.peer)
    }
}
