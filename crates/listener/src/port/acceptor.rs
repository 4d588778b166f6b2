use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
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
    pub(crate) log: LogLimit,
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
        loop {
            let accepted = tokio::select! {
                biased;
                () = self.stop.token.cancelled() => break,
                () = self.stop.removed.cancelled() => break,
                _ = changes.changed() => {
                    sockets::set_backlog(&self.socket, self.config.load().backlog);
                    self.places.look_again();
                    continue;
                }
                accepted = self.socket.accept() => accepted,
            };
            match accepted {
                Ok((socket, mut peer)) => {
                    // An IPv4 address is shown as one, whatever the socket that took the connection.
                    peer.set_ip(peer.ip().to_canonical());
                    let guest = self.strangers.admit(peer.ip()).await;
                    let accepted = Accepted {
                        socket,
                        peer,
                        guest,
                    };
                    connections.spawn(serve(accepted));
                }
                Err(error) if is_of_one_connection(&error) => {
                    tracing::debug!(%error, "Connection lost before it was accepted");
                }
                Err(error) => {
                    ListenerMetrics::add(&self.metrics.accept_errors, 1);
                    if let Some(suppressed) = self.log.admit() {
                        let listener = self.places.listener;
                        tracing::warn!(
                            event = "accept_failed",
                            %error, %listener, suppressed,
                            "Cannot accept connections"
                        );
                    }
                    sleep(ACCEPT_BACKOFF).await;
                }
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
