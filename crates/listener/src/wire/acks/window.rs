//! Keeps stanzas from other nodes out of the kernel's buffer until the peer has room for them (contract D1).
//! While memory is short, this applies to all stanzas (contract G3).
//!
//! The kernel of a killed or frozen process goes on sending its buffer, while the sending node bounces what is
//! unacknowledged. A writer therefore stops one byte after the peer's receive window. That byte makes the kernel probe
//! the window, and with the lowest `TCP_NOTSENT_LOWAT` the socket becomes writable when the byte is sent.

use std::io;
use std::task::{Context, Poll, ready};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::io::Interest;
use tokio::net::TcpStream;

use crate::port::sockets::limit_unsent;

/// Ready when the kernel has sent every byte, or the connection has failed. [`resume`] must follow.
pub(super) fn poll_all_sent(cx: &mut Context<'_>, socket: &TcpStream) -> Poll<io::Result<()>> {
    limit_unsent(socket, Some(1))?;
    let is_writable = || {
        // A negative result also makes the kernel send the next readiness event.
        let mut asked = [PollFd::new(socket, PollFlags::OUT)];
        match poll(&mut asked, Some(&Timespec::default()))? {
            0 => Err(io::ErrorKind::WouldBlock.into()),
            _ => Ok(()),
        }
    };
    loop {
        ready!(socket.poll_write_ready(cx))?;
        match socket.try_io(Interest::WRITABLE, is_writable) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            result => return Poll::Ready(result),
        }
    }
}

/// Lets the kernel buffer output again.
pub(super) fn resume(socket: &TcpStream) {
    let _reported_by_the_next_write = limit_unsent(socket, None);
}
