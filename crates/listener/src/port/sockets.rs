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
    TcpListener::listen(config.address, listen_options(config))
}

/// Applies a new `config` to a listening socket, and so to its next connections.
pub(crate) fn reconfigure(socket: &mut TcpListener, config: &ListenerConfig) {
    if let Err(error) = socket.configure(listen_options(config)) {
        tracing::warn!(
            event = "backlog_change_failed",
            %error, backlog = config.backlog,
            "The backlog cannot be changed"
        );
    }
}

const fn listen_options(config: &ListenerConfig) -> ListenOptions {
    ListenOptions {
        ipv6_only: config.ipv6_only,
        reuse_port: config.reuse_port,
        backlog: config.backlog,
        inherited: connection_options(config.write_timeout),
    }
}

/// Disables Nagle's algorithm and enables detection of dead peers (contract S11).
const fn connection_options(write_timeout: Duration) -> [SocketOption; 4] {
    [
        SocketOption::NoDelay,
        SocketOption::MaxUnsent(MAX_UNSENT),
        SocketOption::Keepalive(TCP_KEEPALIVE),
        // On systems other than Linux, the writer's timer enforces the timeout.
        SocketOption::UserTimeout(write_timeout),
    ]
}

/// Gives a dialled connection the options that an accepted one inherits.
pub(crate) fn set_options(socket: SocketRef<'_>, write_timeout: Duration) -> io::Result<()> {
    let mut options = connection_options(write_timeout).into_iter();
    options.try_for_each(|option| socket.set(option))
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

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use socket2::SockRef;

    use super::*;
    use crate::guard::Secret;
    use crate::system::TcpStream;

    #[tokio::test]
    async fn contract_s11_a_connection_inherits_the_current_options_of_its_listener() {
        let mut config = ListenerConfig::new(([127, 0, 0, 1], 0).into(), Secret::new("secret"));
        let mut listener = listen(&config).unwrap();
        for _ in 0..2 {
            let _client = TcpStream::connect(listener.local_addr().unwrap()).await;
            let (TcpStream::Real(accepted), _) = listener.accept().await.unwrap() else {
                panic!("the socket is simulated");
            };
            let socket = SockRef::from(&accepted);
            assert!(socket.tcp_nodelay().unwrap() && socket.keepalive().unwrap());
            assert_eq!(socket.tcp_keepalive_time().unwrap(), TCP_KEEPALIVE);
            assert_eq!(socket.tcp_keepalive_interval().unwrap(), TCP_KEEPALIVE);
            assert_eq!(socket.tcp_notsent_lowat().unwrap(), MAX_UNSENT);
            assert_eq!(
                socket.tcp_user_timeout().unwrap(),
                Some(config.write_timeout)
            );
            config.write_timeout *= 2;
            reconfigure(&mut listener, &config);
        }
    }
}
