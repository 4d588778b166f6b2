//! Socket creation and options.

use std::io;
use std::time::Duration;

use socket2::{Domain as Family, Protocol, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::{TcpListener, TcpStream};

use crate::settings::ListenerConfig;

/// Idle time before the first TCP keepalive probe, and the interval between probes.
const TCP_KEEPALIVE: Duration = Duration::from_secs(30);
/// Limit on unsent bytes in the kernel. Without it the kernel buffers megabytes for a component
/// that does not read, and they all count as written. 128 KiB is ample to keep a fast link busy
/// until the next write.
#[cfg(target_os = "linux")]
const MAX_UNSENT: u32 = 128 * 1024;

/// Binds a listening socket as `config` specifies.
pub(crate) fn listen(config: &ListenerConfig) -> io::Result<TcpListener> {
    let socket = Socket::new(
        Family::for_address(config.address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    if config.address.is_ipv6() {
        // Always set explicitly, because the default differs between systems.
        socket.set_only_v6(config.ipv6_only)?;
    }
    // A restarted node must get its port although old connections linger in TIME_WAIT.
    socket.set_reuse_address(true)?;
    if config.reuse_port {
        socket.set_reuse_port(true)?;
    }
    socket.bind(&config.address.into())?;
    socket.listen(backlog_len(config.backlog))?;
    socket.set_nonblocking(true)?;
    TcpListener::from_std(socket.into())
}

/// Changes the backlog of a listening socket by calling `listen` again.
pub(crate) fn set_backlog(socket: &TcpListener, backlog: u32) {
    if let Err(error) = SockRef::from(socket).listen(backlog_len(backlog)) {
        tracing::warn!(
            event = "backlog_change_failed",
            %error, backlog,
            "The backlog cannot be changed"
        );
    }
}

/// Disables Nagle's algorithm and enables detection of dead peers (contract S11).
pub(crate) fn set_options(socket: &TcpStream, write_timeout: Duration) -> io::Result<()> {
    socket.set_nodelay(true)?;
    limit_unsent(socket, None)?;
    let socket = SockRef::from(socket);
    socket.set_tcp_keepalive(
        &TcpKeepalive::new()
            .with_time(TCP_KEEPALIVE)
            .with_interval(TCP_KEEPALIVE),
    )?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(write_timeout))?;
    // On other systems the writer's timer enforces the timeout.
    #[cfg(not(target_os = "linux"))]
    let _ = write_timeout;
    Ok(())
}

/// Sets how many unsent bytes the kernel takes. `None` is the usual limit.
pub(crate) fn limit_unsent(socket: &TcpStream, bytes: Option<u32>) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    SockRef::from(socket).set_tcp_notsent_lowat(bytes.unwrap_or(MAX_UNSENT))?;
    #[cfg(not(target_os = "linux"))]
    let _ = (socket, bytes);
    Ok(())
}

/// Limits the pause between retransmissions to a second, or restores the default. Needs Linux 6.15.
///
/// It must be off unless packets are in flight. The kernel otherwise sends window probes at that
/// rate, and closes the connection after 15 of them despite `TCP_USER_TIMEOUT`.
pub(crate) fn retransmit_often(socket: &Socket, is_on: bool) {
    #[cfg(target_os = "linux")]
    {
        const TCP_RTO_MAX_MS: i32 = 44;
        let fd = std::os::fd::AsRawFd::as_raw_fd(socket);
        let millis: i32 = if is_on { 1000 } else { 120_000 };
        let _unsupported = uapi::setsockopt(fd, uapi::c::IPPROTO_TCP, TCP_RTO_MAX_MS, &millis);
    }
    #[cfg(not(target_os = "linux"))]
    let _ = (socket, is_on);
}

fn backlog_len(backlog: u32) -> i32 {
    i32::try_from(backlog).unwrap_or(i32::MAX)
}
