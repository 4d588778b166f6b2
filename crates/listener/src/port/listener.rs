use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::acceptor::{Accepted, Acceptor, Port, Stop};
use super::metrics::ListenerMetrics;
use super::peer_log::PeerLog;
use super::slots::SlotPool;
use super::sockets;
use crate::guard::Crowd;
use crate::outbox::OutboxAccount;
use crate::settings::{InstanceOptions, ListenerConfig, LiveConfig};

/// Connections that are not authenticated, at the same time on one listener.
const DEFAULT_CONNECTION_LIMIT: usize = 1024;

/// A port where components connect, or servers.
#[derive(Debug)]
pub struct Listener {
    socket: TcpListener,
    handle: ListenerHandle,
    /// What may be shared with other listeners: see [`Self::within`].
    budget: Arc<Semaphore>,
    /// Likewise: see [`Self::beside`].
    unauthenticated: Arc<Crowd>,
    /// Servers that have shown who they are: see [`Self::knowing`].
    servers: Arc<Crowd>,
    /// The same: see [`Self::accounted`].
    outboxes: Arc<OutboxAccount>,
}

// === impl Listener ===

impl Listener {
    /// Binds the port. Connections are kept waiting until [`Self::serve`] runs.
    ///
    /// # Errors
    ///
    /// When the system refuses, because the port is in use for example. Needs a tokio runtime.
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
            unauthenticated: Crowd::new("components", DEFAULT_CONNECTION_LIMIT),
            servers: Crowd::new("servers", DEFAULT_CONNECTION_LIMIT),
            outboxes: Arc::default(),
        })
    }

    /// Binds the port of a listener that has stopped, whose configuration and counters it takes over.
    ///
    /// # Errors
    ///
    /// As [`Self::bind`].
    pub fn bind_again(previous: &ListenerHandle) -> Result<Self, BindError> {
        let mut listener = Self::bind(ListenerConfig::clone(&previous.config.load()))?;
        listener.handle.config = Arc::clone(&previous.config);
        listener.handle.metrics = previous.metrics();
        Ok(listener)
    }

    /// Bounds the components of all listeners that are given the same `budget`, one permit each, so
    /// that they leave the process descriptors for everything else. Beyond it connections wait, as
    /// they do beyond `max_connections`.
    #[must_use]
    pub fn within(self, budget: Arc<Semaphore>) -> Self {
        Self { budget, ..self }
    }

    /// Bounds the connections that are not authenticated, on all listeners that are given the same
    /// `unauthenticated`. Default: 1024 on each listener.
    #[must_use]
    pub fn beside(self, unauthenticated: Arc<Crowd>) -> Self {
        Self {
            unauthenticated,
            ..self
        }
    }

    /// Bounds the servers that have shown who they are, on all listeners that are given the same `known`. Default: 1024
    /// on each listener.
    #[must_use]
    pub fn knowing(self, servers: Arc<Crowd>) -> Self {
        Self { servers, ..self }
    }

    /// Bounds what waits for the components of all listeners that are given the same account.
    #[must_use]
    pub fn accounted(self, outboxes: Arc<OutboxAccount>) -> Self {
        Self { outboxes, ..self }
    }

    /// Where it listens: the port that the system chose if port 0 was asked for.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.handle.local_addr()
    }

    /// What it counts.
    #[must_use]
    pub fn metrics(&self) -> Arc<ListenerMetrics> {
        self.handle.metrics()
    }

    /// To replace its configuration, or to end it alone, while it serves.
    #[must_use]
    pub fn handle(&self) -> ListenerHandle {
        self.handle.clone()
    }

    /// Begins to serve, until `shutdown` is cancelled.
    pub(crate) fn open(self, shutdown: &CancellationToken) -> OpenListener {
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
        let port = Arc::new(Port {
            config,
            metrics,
            places: slots,
            known: self.servers,
            log: PeerLog::new(local_addr),
            refusals: Mutex::default(),
            outboxes: self.outboxes,
            stop: Stop {
                token: shutdown.child_token(),
                removed,
            },
        });
        OpenListener {
            acceptor: Acceptor {
                socket: self.socket,
                config: Arc::clone(&port.config),
                unauthenticated: self.unauthenticated,
                slots: Arc::clone(&port.places),
                metrics: Arc::clone(&port.metrics),
                stop: port.stop.clone(),
            },
            port,
            unbound: unbound.drop_guard(),
        }
    }
}

/// A listener that accepts connections.
pub(crate) struct OpenListener {
    acceptor: Acceptor,
    pub(crate) port: Arc<Port>,
    unbound: DropGuard,
}

impl OpenListener {
    /// Has each connection served by `serve`. Returns when the listener has stopped and all of them have ended.
    pub(crate) async fn run<S>(self, serve: impl Fn(Accepted) -> S)
    where
        S: Future<Output = ()> + Send + 'static,
    {
        let connections = TaskTracker::new();
        let Self {
            acceptor,
            port,
            unbound,
        } = self;
        let ended = async {
            acceptor.run(&connections, serve).await;
            drop(unbound);
            port.stop.token.cancel();
            connections.close();
            connections.wait().await;
        };
        tokio::select! {
            () = ended => port.log.finish(),
            never = port.log.summarise() => match never {},
        }
    }
}

/// Why a listener could not be bound.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address} ({key})")]
pub struct BindError {
    /// What the port is called in the configuration.
    pub key: &'static str,
    /// Where it was to listen.
    pub address: SocketAddr,
    /// What the system says.
    pub source: io::Error,
}

/// What is left in hand of a [`Listener`](crate::Listener) that serves: it replaces the
/// configuration, or ends the listener alone (contract A4).
#[derive(Debug, Clone)]
pub struct ListenerHandle {
    pub(crate) local_addr: SocketAddr,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) metrics: Arc<ListenerMetrics>,
    /// Cancelled when the listener alone is to end.
    pub(crate) removed: CancellationToken,
    /// Cancelled when it has stopped accepting.
    pub(crate) unbound: CancellationToken,
}

/// Why a configuration cannot replace the one that a listener has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a listener on {bound} cannot move to {wanted}: bind another")]
pub struct ReloadError {
    /// Where it listens.
    pub bound: SocketAddr,
    /// Where the configuration wants it.
    pub wanted: SocketAddr,
}

// === impl ListenerHandle ===

impl ListenerHandle {
    /// Where the listener listens: the port that the system chose if port 0 was asked for.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// The address that it was configured with, and keeps.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.config.load().address
    }

    /// What the listener counts.
    #[must_use]
    pub fn metrics(&self) -> Arc<ListenerMetrics> {
        Arc::clone(&self.metrics)
    }

    /// Its configuration, for parts that follow it while a connection is open.
    #[must_use]
    pub fn config(&self) -> &Arc<LiveConfig> {
        &self.config
    }

    /// Connections from here on have `config`; those that are open keep what they were accepted
    /// with, save for what follows [`Self::config`].
    ///
    /// # Errors
    ///
    /// When `config` is for another address; then nothing has changed.
    pub fn reload(&self, config: ListenerConfig) -> Result<(), ReloadError> {
        let bound = self.address();
        if config.address != bound {
            let wanted = config.address;
            return Err(ReloadError { bound, wanted });
        }
        self.config.replace(config);
        Ok(())
    }

    /// Replaces the options for instances, which [`Self::reload`] leaves unchanged.
    pub fn set_instance_options(&self, options: InstanceOptions) {
        self.config.set_instance_options(options);
    }

    /// Ends the listener, which must be serving: it stops accepting, and its connections
    /// unregister, flush and end with the stream error `reset`. Ready when the address is free;
    /// `Listener::serve` returns when the last connection has ended.
    pub async fn remove(&self) {
        self.removed.cancel();
        self.unbound.cancelled().await;
    }
}
