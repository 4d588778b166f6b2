//! Socket creation and options.

use std::io;
use std::time::Duration;

use crate::settings::ListenerConfig;
use crate::system::{DuplicateSocket, ListenOptions, SocketOption, SocketRef, TcpListener};

/// Idle time before the first TCP keepalive probe, and the interval between probes.
const TCP_KEEPALIVE: Duration = Duration::from_secs(30);
/// Limit on unsent bytes in the kernel. Without it the kernel buffers megabytes for a component
/// that does not read, and they all count as written. 128 KiB is ample to keep a fast link busy
/// until the next write.
const MAX_UNSENT: u32 = 128 * 1024;

/// Binds a listening socket as `config` specifies.
pub(crate) fn listen(config: &ListenerConfig) -> io::Result<TcpListener> {
    let options = ListenOptions {
        ipv6_only: config.ipv6_only,
        reuse_port: config.reuse_port,
        backlog: config.backlog,
    };
    TcpListener::listen(config.address, options)
}

/// Changes the backlog of a listening socket.
pub(crate) fn set_backlog(socket: &TcpListener, backlog: u32) {
    if let Err(error) = socket.set_backlog(backlog) {
        tracing::warn!(
            event = "backlog_change_failed",
            %error, backlog,
            "The backlog cannot be changed"
        );
    }
}

/// Disables Nagle's algorithm and enables detection of dead peers (contract S11).
pub(crate) fn set_options(socket: SocketRef<'_>, write_timeout: Duration) -> io::Result<()> {
    socket.set(SocketOption::NoDelay)?;
    limit_unsent(socket, None)?;
    socket.set(SocketOption::Keepalive(TCP_KEEPALIVE))?;
    // On systems other than Linux, the writer's timer enforces the timeout.
    socket.set(SocketOption::UserTimeout(write_timeout))
}

/// Sets how many unsent bytes the kernel takes. `None` is the usual limit.
pub(crate) fn limit_unsent(socket: SocketRef<'_>, bytes: Option<u32>) -> io::Result<()> {
    socket.set(SocketOption::MaxUnsent(bytes.unwrap_or(MAX_UNSENT)))
}

/// Limits the pause between retransmissions to a second, or restores the default. Needs Linux 6.15.
///
/// It must be off unless packets are in flight. The kernel otherwise sends window probes at that
/// rate, and closes the connection after 15 of them despite `TCP_USER_TIMEOUT`.
pub(crate) fn retransmit_often(socket: &DuplicateSocket, is_on: bool) {
    let pause = Duration::from_secs(if is_on { 1 } else { 120 });
    let _unsupported = socket.set(SocketOption::MaxRetransmitPause(pause));
}
