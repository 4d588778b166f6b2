//! The accept loop, and the state that the accepted connections of a listener share.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::metrics::ListenerMetrics;
use super::peer_log::PeerLog;
use super::slots::{NegotiationSlot, SlotPool};
use super::sockets;
use crate::guard::{ConnectionLimiter, ConnectionPermit, LogLimit, RefusalDelays};
use crate::outbox::{CloseReason, OutboxAccount};
use crate::settings::LiveConfig;
use crate::system::{TcpListener, TcpStream};

/// Pause after a failed `accept`, for example when file descriptors run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The accept loop. It ignores `max_connections`, which [`ListenerState::wait_for_admission`]
/// enforces later.
pub(crate) struct Acceptor {
    pub(super) socket: TcpListener,
    pub(super) unauthenticated: Arc<ConnectionLimiter>,
    pub(crate) port: Arc<ListenerState>,
    /// Reports that the address is free.
    pub(super) unbound: DropGuard,
}

/// An accepted connection, with its permit as an unauthenticated client.
pub(crate) struct AcceptedSocket {
    pub(crate) socket: TcpStream,
    pub(crate) peer: SocketAddr,
    pub(crate) permit: ConnectionPermit,
}

// === impl Acceptor ===

impl Acceptor {
    /// Runs `serve` for each connection. Returns when the listener has stopped and all connections
    /// have ended.
    pub(crate) async fn run<S>(self, serve: impl Fn(AcceptedSocket) -> S)
    where
        S: Future<Output = ()> + Send + 'static,
    {
        let (port, connections) = (Arc::clone(&self.port), TaskTracker::new());
        let ended = async {
            self.accept(&connections, serve).await;
            port.stop.token.cancel();
            connections.close();
            connections.wait().await;
        };
        tokio::select! {
            () = ended => port.log.finish(),
            never = port.log.summarise() => match never {},
        }
    }

    /// Spawns `serve` on `connections` for each connection, until the listener stops.
    async fn accept<S>(mut self, connections: &TaskTracker, serve: impl Fn(AcceptedSocket) -> S)
    where
        S: Future<Output = ()> + Send + 'static,
    {
        let port = &self.port;
        let mut changes = port.config.subscribe();
        // A reload can have come since the port was bound.
        changes.mark_changed();
        let count_error = || ListenerMetrics::add(&port.metrics.accept_errors, 1);
        loop {
            let (socket, mut peer) = tokio::select! {
                biased;
                () = port.stop.token.cancelled() => break,
                () = port.stop.removed.cancelled() => break,
                _ = changes.changed() => {
                    sockets::reconfigure(&mut self.socket, &port.config.current());
                    port.slots.notify_limit_changed();
                    continue;
                }
                accepted = accept_on(&self.socket, count_error) => accepted,
            };
            // A dual-stack socket reports IPv4 peers as IPv4-mapped addresses.
            peer.set_ip(peer.ip().to_canonical());
            let permit = self.unauthenticated.admit(peer.ip()).await;
            connections.spawn(serve(AcceptedSocket {
                socket,
                peer,
                permit,
            }));
        }
        drop(self.socket);
        drop(self.unbound);
    }
}

/// Accepts the next connection on `socket`. After a failure it calls `on_error`, logs, pauses and
/// retries.
pub async fn accept_on(socket: &TcpListener, on_error: impl Fn()) -> (TcpStream, SocketAddr) {
    // The usual cause, a lack of descriptors, affects all ports of the process. Simulated processes
    // never reach this limit, because their `accept` cannot fail.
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

/// Whether the error concerns only one connection or its network (accept(2)), so that the next
/// `accept` can follow at once.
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

/// State shared by the connections of one listener, whichever protocol they use.
pub(crate) struct ListenerState {
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) metrics: Arc<ListenerMetrics>,
    pub(crate) slots: Arc<SlotPool>,
    /// Limits authenticated servers.
    pub(crate) servers: Arc<ConnectionLimiter>,
    pub(crate) log: PeerLog,
    pub(crate) refusals: Mutex<RefusalDelays>,
    /// The memory budget of the connections' outboxes.
    pub(crate) outboxes: Arc<OutboxAccount>,
    pub(crate) stop: StopSignal,
}

impl ListenerState {
    /// Waits until an accepted connection may negotiate; nothing is read from it before. Returns
    /// `None` if it is evicted or the listener stops first.
    pub(crate) async fn wait_for_admission(
        &self,
        accepted: &AcceptedSocket,
    ) -> Option<NegotiationSlot> {
        self.slots.take_turn().await;
        let negotiating = tokio::select! {
            biased;
            () = self.stop.token.cancelled() => return None,
            negotiating = self.slots.enter() => negotiating,
            () = accepted.permit.evicted() => return None,
        };
        ListenerMetrics::add(&self.metrics.accepted, 1);
        Some(negotiating)
    }
}

/// Signals the connections of a listener to close, and why.
#[derive(Debug, Clone)]
pub(crate) struct StopSignal {
    /// Cancelled when the connections must close.
    pub(crate) token: CancellationToken,
    /// Cancelled before `token` if only this listener is removed and the node keeps running.
    pub(crate) removed: CancellationToken,
}

impl StopSignal {
    pub(crate) fn reason(&self) -> CloseReason {
        match self.removed.is_cancelled() {
            true => CloseReason::Reset,
            false => CloseReason::SystemShutdown,
        }
    }
}
