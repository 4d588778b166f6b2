use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::metrics::ListenerMetrics;
use super::peer_log::PeerLog;
use super::slots::{Negotiating, SlotPool};
use super::sockets;
use crate::guard::{Crowd, Guest, LogLimit, RefusalDelays};
use crate::outbox::{CloseReason, OutboxAccount};
use crate::settings::LiveConfig;

/// Pause after the system failed to accept: for want of file descriptors, say.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Accepts connections, always: whether there is room for components is asked later.
pub(crate) struct Acceptor {
    pub(crate) socket: TcpListener,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) unauthenticated: Arc<Crowd>,
    pub(crate) slots: Arc<SlotPool>,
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
                    self.slots.notify_limit_changed();
                    continue;
                }
                accepted = accept(&self.socket, count_error) => accepted,
            };
            // An IPv4 address is shown as one, whatever the socket that took the connection.
            peer.set_ip(peer.ip().to_canonical());
            let guest = self.unauthenticated.admit(peer.ip()).await;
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
            Err(error) if is_per_connection(&error) => {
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
fn is_per_connection(error: &io::Error) -> bool {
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

/// What the connections of one listener share, whatever is spoken on them.
pub(crate) struct Port {
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) metrics: Arc<ListenerMetrics>,
    pub(crate) places: Arc<SlotPool>,
    /// Servers that have shown who they are: where there are too many, the address with the most loses its oldest.
    pub(crate) known: Arc<Crowd>,
    pub(crate) log: PeerLog,
    pub(crate) refusals: Mutex<RefusalDelays>,
    /// What waits to be written to them.
    pub(crate) outboxes: Arc<OutboxAccount>,
    pub(crate) stop: Stop,
}

impl Port {
    /// Waits until a connection that was accepted may negotiate; until then nothing is read from it. None if it has
    /// to end before.
    pub(crate) async fn let_in(&self, accepted: &Accepted) -> Option<Negotiating> {
        let peer = accepted.peer;
        if let Err(error) = sockets::set_options(&accepted.socket, self.config.load().write_timeout)
        {
            tracing::debug!(%error, %peer, "Socket options not set");
        }
        let negotiating = tokio::select! {
            biased;
            () = self.stop.token.cancelled() => return None,
            negotiating = self.places.enter() => negotiating,
            () = accepted.guest.sent_away() => return None,
        };
        ListenerMetrics::add(&self.metrics.accepted, 1);
        Some(negotiating)
    }
}

/// Tells the connections of a listener to end, and why.
#[derive(Debug, Clone)]
pub(crate) struct Stop {
    /// Cancelled when they are to end.
    pub(crate) token: CancellationToken,
    /// Cancelled before, if it is this listener alone that ends and not the node.
    pub(crate) removed: CancellationToken,
}

impl Stop {
    /// Why the connections end.
    pub(crate) fn reason(&self) -> CloseReason {
        match self.removed.is_cancelled() {
            true => CloseReason::Reset,
            false => CloseReason::SystemShutdown,
        }
    }
}
