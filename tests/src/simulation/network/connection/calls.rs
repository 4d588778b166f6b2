//! The system calls on a connection.

use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::task::Poll;
use std::time::Duration;

use rustix::io::Errno;
use switchyard_listener::system::{SocketOption, TcpInfo};
use tokio::io::ReadBuf;

use super::{Connection, State};

impl Connection {
    pub(crate) fn connected(&self) -> Poll<io::Result<()>> {
        match (self.state, self.error) {
            (State::SynSent, _) => Poll::Pending,
            (_, Some(error)) => Poll::Ready(Err(error.into())),
            (_, None) => Poll::Ready(Ok(())),
        }
    }

    pub(crate) const fn unread(&self) -> usize {
        self.input.queue.len()
    }

    pub(crate) const fn is_hung_up(&self) -> bool {
        self.input.has_fin || self.input.is_shut || self.has_ended()
    }

    pub(crate) const fn is_readable(&self) -> bool {
        self.unread() > 0 || self.is_hung_up()
    }

    pub(crate) fn is_writable(&self) -> bool {
        match self.state {
            State::Open => self.output.is_shut || self.output.is_writable(),
            _ => self.has_ended(),
        }
    }

    pub(crate) fn peek(&mut self, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if !self.is_readable() {
            return Poll::Pending;
        }
        if self.unread() == 0
            && !self.input.has_fin
            && let Some(error) = self.error.take()
        {
            return Poll::Ready(Err(error.into()));
        }
        let count = self.unread().min(buffer.remaining());
        buffer.put_slice(&self.input.queue.as_slice()[..count]);
        Poll::Ready(Ok(()))
    }

    pub(crate) fn read(&mut self, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let room = buffer.remaining();
        std::task::ready!(self.peek(buffer))?;
        self.input.queue.consume(room);
        if matches!(self.state, State::Open) && self.input.needs_update() {
            self.acknowledge();
        }
        Poll::Ready(Ok(()))
    }

    pub(crate) fn write(
        &mut self,
        parts: &[IoSlice<'_>],
        now: Duration,
    ) -> Poll<io::Result<usize>> {
        if self.has_ended() || self.output.is_shut {
            return Poll::Ready(Err(self.error.take().unwrap_or(Errno::PIPE).into()));
        }
        let (start, mut room) = (self.output.written, self.output.room());
        if room == 0 || !matches!(self.state, State::Open) {
            return Poll::Pending;
        }
        for part in parts {
            let mut rest = &**part;
            while !rest.is_empty() && room > 0 {
                let count = rest.len().min(room);
                self.output.queue.push(&rest[..count]);
                self.output.written += count as u64;
                (rest, room) = (&rest[count..], room - count);
                if room == 0 {
                    self.transmit(now);
                    room = self.output.room();
                }
            }
        }
        self.transmit(now);
        Poll::Ready(Ok((self.output.written - start) as usize))
    }

    pub(crate) fn shutdown(&mut self, how: Shutdown, now: Duration) -> io::Result<()> {
        match self.state {
            State::TimeWait | State::Closed => return Err(Errno::NOTCONN.into()),
            State::SynSent | State::SynReceived => self.fail(Errno::CONNRESET),
            State::Open => {
                self.input.is_shut |= how != Shutdown::Write;
                self.output.is_shut |= how != Shutdown::Read;
                self.transmit(now);
            }
        }
        Ok(())
    }

    /// Leaves the connection to the kernel, which still delivers its output unless it resets it.
    pub(crate) fn close(&mut self, now: Duration) {
        self.is_orphan = true;
        self.timers.closed = now;
        if self.state == State::Open && (self.resets_on_close || self.unread() > 0) {
            self.reset(Errno::CONNRESET);
        } else {
            let _already_ended = self.shutdown(Shutdown::Both, now);
        }
    }

    /// Ends the connection without a packet, as a power loss does.
    pub(crate) const fn forget(&mut self) {
        self.is_orphan = true;
        self.state = State::Closed;
    }

    pub(crate) fn set(&mut self, option: SocketOption) {
        match option {
            SocketOption::NoDelay | SocketOption::QuickAck => {}
            SocketOption::ResetOnClose => self.resets_on_close = true,
            SocketOption::Keepalive(interval) => self.timers.keepalive = Some(interval),
            SocketOption::UserTimeout(timeout) => {
                self.timers.user_timeout = (!timeout.is_zero()).then_some(timeout);
            }
            SocketOption::MaxUnsent(bytes) => {
                self.output.max_unsent = (bytes > 0).then_some(bytes as usize);
            }
            SocketOption::ReceiveBuffer(bytes) => self.input.set_capacity(bytes),
            SocketOption::MaxRetransmitPause(pause) => self.timers.max_pause = pause,
        }
    }

    pub(crate) fn info(&self, now: Duration) -> TcpInfo {
        let (output, timers) = (&self.output, &self.timers);
        let has_in_flight = output.has_in_flight() && !self.has_ended();
        let is_sending = matches!(self.state, State::Open) && !output.is_shut;
        TcpInfo {
            acknowledged: output.acknowledged + u64::from(self.has_connected),
            // Linux counts a FIN here until it is sent.
            written: output.sent.min(output.written) + output.unsent() as u64,
            is_drained: is_sending && output.acknowledged == output.written,
            has_unsent: output.unsent() > 0,
            window: Some((output.window_end - output.acknowledged) as u32),
            is_closed: self.has_ended(),
            awaits_ack: timers.probes > 1 || has_in_flight && timers.last_sent > timers.last_ack,
            since_ack: now - timers.last_ack,
            has_in_flight,
            since_sent: now - timers.last_sent,
        }
    }
}
