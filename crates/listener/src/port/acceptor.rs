use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;
use tokio_util::task::TaskTracker;

use super::metrics::ListenerMetrics;
use super::places::Places;
use super::sockets;
use super::stop::Stop;
use crate::guard::{Crowd, Guest, LogLimit};
use crate::settings::LiveConfig;

/// Pause after the system failed to accept: for want of file descriptors, say.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Accepts connections, always: whether there is room for components is asked later.
pub(crate) struct Acceptor {
    pub(crate) socket: TcpListener,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) strangers: Arc<Crowd>,
    pub(crate) places: Arc<Places>,
    pub(crate) metrics: Arc<ListenerMetrics>,
    pub(crate) stop: Stop,
}

/// A connection that has been accepted.
pub(crate) struct Accepted {
    pub(crate) socket: TcpStream,
    pub(crate) peer: SocketAddr,
    pub(crate) guest: Guest,
}

// === impl Acceptor ===

impl Acceptor {
    /// Runs until the listener is to stop, and `serve` for each connection among `connections`.
    pub(crate) async fn run<S>(self, connections: &TaskTracker, serve: impl Fn(Accepted) -> S)
    where
        S: Future<Output = ()> + Send + 'static,
    {
        let mut changes = self.config.subscribe();
        let count_error = || ListenerMetrics::add(&self.metrics.accept_errors, 1);
        loop {
            let (socket, mut peer) = tokio::select! {
                biased;
                () = self.stop.token.cancelled() => break,
                () = self.stop.removed.cancelled() => break,
                _ = changes.changed() => {
                    sockets::set_backlog(&self.socket, self.config.load().backlog);
                    self.places.look_again();
                    continue;
                }
                accepted = accept(&self.socket, count_error) => accepted,
            };
            // An IPv4 address is shown as one, whatever the socket that took the connection.
            peer.set_ip(peer.ip().to_canonical());
            let guest = self.strangers.admit(peer.ip()).await;
            connections.spawn(serve(Accepted {
                socket,
                peer,
                guest,
            }));
        }
    }
}

/// Waits for the next connection of any port. After a failure it calls `on_error`, logs, pauses and tries again.
pub async fn accept(socket: &TcpListener, on_error: impl Fn()) -> (TcpStream, SocketAddr) {
    // The usual cause, a lack of descriptors, affects all ports of the process.
    static LOG: LazyLock<LogLimit> = LazyLock::new(LogLimit::default);
    loop {
        match socket.accept().await {
            Ok(accepted) => return accepted,
            Err(error) if is_of_one_connection(&error) => {
                tracing::debug!(%error, "Connection lost before it was accepted");
            }
            Err(error) => {
                on_error();
                if let Some(suppressed) = LOG.admit() {
                    let listener = socket.local_addr().ok().map(tracing::field::display);
                    tracing::warn!(
                        event = "accept_failed",
                        %error, listener, suppressed,
                        "Cannot accept connections"
                    );
                }
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// An error of a connection that had gone when it was accepted, or of the network that it came from
/// (accept(2)); the next is not affected.
fn is_of_one_connection(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionRefused
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::HostUnreachable
            | io::ErrorKind::Interrupted
            | io::ErrorKind::NetworkDown
            | io::ErrorKind::NetworkUnreachable
    )
}
