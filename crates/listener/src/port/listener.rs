//! Binding, running and reconfiguring a listener.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::acceptor::{Acceptor, ListenerState, StopSignal};
use super::metrics::ListenerMetrics;
use super::peer_log::PeerLog;
use super::slots::SlotPool;
use super::sockets;
use crate::guard::ConnectionLimiter;
use crate::outbox::OutboxAccount;
use crate::settings::{Declarations, ListenerConfig, LiveConfig, SettingsSnapshot};
use crate::system::TcpListener;

/// Default limit per listener on unauthenticated connections, and on authenticated servers.
const DEFAULT_CONNECTION_LIMIT: usize = 1024;

/// A port for components or servers.
#[derive(Debug)]
pub struct Listener {
    socket: TcpListener,
    handle: ListenerHandle,
    /// See [`Self::with_budget`].
    budget: Arc<Semaphore>,
    /// See [`Self::with_unauthenticated_limiter`].
    unauthenticated: Arc<ConnectionLimiter>,
    /// See [`Self::with_server_limiter`].
    servers: Arc<ConnectionLimiter>,
    /// See [`Self::with_outbox_account`].
    outboxes: Arc<OutboxAccount>,
}

// === impl Listener ===

impl Listener {
    /// Binds the port. Connections wait in the backlog until [`Self::serve`] runs. Needs a Tokio
    /// runtime.
    ///
    /// # Errors
    ///
    /// When the system refuses, for example because the port is in use.
    pub fn bind(config: ListenerConfig) -> Result<Self, BindError> {
        let address = config.address;
        let key = match config.servers {
            Some(_) => "listen.s2s",
            None => "listen.component",
        };
        let bound = || {
            let socket = sockets::listen(&config)?;
            let local_addr = socket.local_addr()?;
            Ok((socket, local_addr))
        };
        let (socket, local_addr) = bound().map_err(|source| BindError {
            key,
            address,
            source,
        })?;
        Ok(Self {
            socket,
            handle: ListenerHandle {
                local_addr,
                config: Arc::new(LiveConfig::new(config)),
                metrics: Arc::default(),
                removed: CancellationToken::new(),
                unbound: CancellationToken::new(),
            },
            budget: Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)),
            unauthenticated: ConnectionLimiter::new("components", DEFAULT_CONNECTION_LIMIT),
            servers: ConnectionLimiter::new("servers", DEFAULT_CONNECTION_LIMIT),
            outboxes: Arc::default(),
        })
    }

    /// Binds the port of a stopped listener, and takes over its configuration and counters.
    ///
    /// # Errors
    ///
    /// As [`Self::bind`].
    pub fn bind_again(previous: &ListenerHandle) -> Result<Self, BindError> {
        let mut listener = Self::bind(ListenerConfig::clone(&previous.config.current()))?;
        listener.handle.config = Arc::clone(&previous.config);
        listener.handle.metrics = previous.metrics();
        Ok(listener)
    }

    /// Takes one permit of `budget` per component. Listeners share the budget, so that components
    /// leave file descriptors for the rest of the process. When it is exhausted, connections wait
    /// as they do at `max_connections`.
    #[must_use]
    pub fn with_budget(self, budget: Arc<Semaphore>) -> Self {
        Self { budget, ..self }
    }

    /// Sets the limiter for unauthenticated connections, which listeners can share. Default: 1024
    /// per listener.
    #[must_use]
    pub fn with_unauthenticated_limiter(self, unauthenticated: Arc<ConnectionLimiter>) -> Self {
        Self {
            unauthenticated,
            ..self
        }
    }

    /// Sets the limiter for authenticated servers, which listeners can share. Default: 1024 per
    /// listener.
    #[must_use]
    pub fn with_server_limiter(self, servers: Arc<ConnectionLimiter>) -> Self {
        Self { servers, ..self }
    }

    /// Sets the memory budget for the components' outboxes, which listeners can share.
    #[must_use]
    pub fn with_outbox_account(self, outboxes: Arc<OutboxAccount>) -> Self {
        Self { outboxes, ..self }
    }

    /// The bound address. If port 0 was requested, it has the port that the system chose.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.handle.local_addr()
    }

    /// A handle to reconfigure or remove the listener while it serves.
    #[must_use]
    pub fn handle(&self) -> ListenerHandle {
        self.handle.clone()
    }

    /// Builds the shared state and the accept loop, which stop when `shutdown` is cancelled.
    pub(crate) fn open(self, shutdown: &CancellationToken) -> Acceptor {
        let ListenerHandle {
            local_addr,
            config,
            metrics,
            removed,
            unbound,
        } = self.handle;
        let slots = SlotPool::new(
            local_addr,
            Arc::clone(&config),
            self.budget,
            Arc::clone(&metrics),
        );
        let port = Arc::new(ListenerState {
            config,
            metrics,
            slots,
            servers: self.servers,
            log: PeerLog::new(local_addr),
            refusals: Mutex::default(),
            outboxes: self.outboxes,
            stop: StopSignal {
                token: shutdown.child_token(),
                removed,
            },
        });
        Acceptor {
            socket: self.socket,
            unauthenticated: self.unauthenticated,
            port,
            unbound: unbound.drop_guard(),
        }
    }
}

/// Why a listener could not be bound.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address} ({key})")]
pub struct BindError {
    /// The listener's configuration key.
    pub key: &'static str,
    /// The requested address.
    pub address: SocketAddr,
    /// The system's error.
    pub source: io::Error,
}

/// Reconfigures or removes a running [`Listener`] (contract A4).
#[derive(Debug, Clone)]
pub struct ListenerHandle {
    pub(crate) local_addr: SocketAddr,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) metrics: Arc<ListenerMetrics>,
    /// Cancelled to remove this listener.
    pub(crate) removed: CancellationToken,
    /// Cancelled once the listener has stopped accepting.
    pub(crate) unbound: CancellationToken,
}

// === impl ListenerHandle ===

impl ListenerHandle {
    /// The bound address. If port 0 was requested, it has the port that the system chose.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// The configured address, which never changes.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.config.current().address
    }

    /// The listener's counters.
    #[must_use]
    pub fn metrics(&self) -> Arc<ListenerMetrics> {
        Arc::clone(&self.metrics)
    }

    /// The live configuration, for settings that apply to open connections.
    #[must_use]
    pub fn config(&self) -> &Arc<LiveConfig> {
        &self.config
    }

    /// Applies `config`, which has the listener's address, and the declared components (contract L5)
    /// to new connections. Open connections keep their settings, except for the live ones.
    pub fn reload(&self, config: ListenerConfig, declarations: Arc<Declarations>) {
        self.config
            .publish(SettingsSnapshot::new(Arc::new(config), declarations));
    }

    /// Removes the listener, which must be serving. It stops accepting, and its connections
    /// unregister, flush and close with the stream error `reset`.
    ///
    /// Completes when the address is free. `Listener::serve` returns when the last connection has
    /// ended.
    pub async fn remove(&self) {
        self.removed.cancel();
        self.unbound.cancelled().await;
    }
}
