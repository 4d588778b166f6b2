//! The system calls on real sockets that Tokio does not offer.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpStream};

use super::simulator::SocketOption;

/// The options of a listening socket.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ListenOptions {
    pub(crate) ipv6_only: bool,
    pub(crate) reuse_port: bool,
    pub(crate) backlog: u32,
    /// The kernel copies these to each connection, which saves a system call for each.
    pub(crate) inherited: [SocketOption; 4],
}

pub(super) fn listen(address: SocketAddr, options: ListenOptions) -> io::Result<TcpListener> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    if address.is_ipv6() {
        // Always set explicitly, because the default differs between systems.
        socket.set_only_v6(options.ipv6_only)?;
    }
    // A restarted node must get its port although old connections linger in TIME_WAIT.
    socket.set_reuse_address(true)?;
    if options.reuse_port {
        socket.set_reuse_port(true)?;
    }
    socket.bind(&address.into())?;
    configure(&socket, options)?;
    socket.set_nonblocking(true)?;
    TcpListener::from_std(socket.into())
}

/// Starts to listen, or changes the backlog and the inherited options of a socket that already does.
pub(super) fn configure(socket: &impl AsFd, options: ListenOptions) -> io::Result<()> {
    let socket = SockRef::from(socket);
    for option in options.inherited {
        if let Err(error) = set(&socket, option) {
            tracing::debug!(%error, ?option, "Socket option not set");
        }
    }
    socket.listen(i32::try_from(options.backlog).unwrap_or(i32::MAX))
}

pub(super) fn set(socket: &Socket, option: SocketOption) -> io::Result<()> {
    match option {
        SocketOption::NoDelay => socket.set_tcp_nodelay(true),
        SocketOption::ResetOnClose => socket.set_linger(Some(Duration::ZERO)),
        SocketOption::Keepalive(time) => {
            socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(time).with_interval(time))
        }
        SocketOption::ReceiveBuffer(bytes) => socket.set_recv_buffer_size(bytes),
        #[cfg(target_os = "linux")]
        SocketOption::QuickAck => socket.set_tcp_quickack(true),
        #[cfg(target_os = "linux")]
        SocketOption::UserTimeout(timeout) => socket.set_tcp_user_timeout(Some(timeout)),
        #[cfg(target_os = "linux")]
        SocketOption::MaxUnsent(bytes) => socket.set_tcp_notsent_lowat(bytes),
        #[cfg(target_os = "linux")]
        SocketOption::MaxRetransmitPause(pause) => {
            const TCP_RTO_MAX_MS: i32 = 44;
            let fd = std::os::fd::AsRawFd::as_raw_fd(socket);
            let millis = i32::try_from(pause.as_millis()).unwrap_or(i32::MAX);
            uapi::setsockopt(fd, uapi::c::IPPROTO_TCP, TCP_RTO_MAX_MS, &millis).map_err(Into::into)
        }
        #[cfg(not(target_os = "linux"))]
        _ => Ok(()),
    }
}

pub(super) fn unread(socket: &TcpStream) -> usize {
    rustix::io::ioctl_fionread(socket).map_or(0, |bytes| bytes as usize)
}

/// Asks the kernel, because Tokio's cached readiness may predate a change of options.
pub(super) fn poll_writable(socket: &TcpStream, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
    let is_writable = || {
        // A negative result also makes the kernel send the next readiness event.
        let mut fds = [PollFd::new(socket, PollFlags::OUT)];
        match poll(&mut fds, Some(&Timespec::default()))? {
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

/// Detects the close even if data is unread.
#[cfg(target_os = "linux")]
pub(super) fn is_hung_up(socket: &TcpStream) -> bool {
    let mut fds = [PollFd::new(socket, PollFlags::RDHUP)];
    matches!(poll(&mut fds, Some(&Timespec::default())), Ok(1..))
}

#[cfg(not(target_os = "linux"))]
pub(super) fn is_hung_up(socket: &TcpStream) -> bool {
    is_at_end(socket)
}

/// For systems without `POLLRDHUP`. Sees the close only after all data has been read.
#[cfg(any(test, not(target_os = "linux")))]
fn is_at_end(socket: &TcpStream) -> bool {
    use std::io::ErrorKind::{Interrupted, WouldBlock};
    use std::mem::MaybeUninit;

    match SockRef::from(socket).peek(&mut [MaybeUninit::uninit()]) {
        Ok(length) => length == 0,
        Err(error) => !matches!(error.kind(), WouldBlock | Interrupted),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn the_portable_check_sees_a_close_and_consumes_nothing() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut far = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (mut near, _) = listener.accept().await.unwrap();
        assert!(!is_at_end(&near));
        far.write_all(b"x").await.unwrap();
        near.readable().await.unwrap();
        assert!(!is_at_end(&near));
        drop(far);
        assert_eq!(near.read_to_end(&mut Vec::new()).await.unwrap(), 1);
        assert!(is_at_end(&near));
    }
}
