use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::acceptor::{Accepted, Acceptor};
use super::bind_error::BindError;
use super::handle::ListenerHandle;
use super::metrics::ListenerMetrics;
use super::peer_log::PeerLog;
use super::places::Places;
use super::shared::Port;
use super::sockets;
use super::stop::Stop;
use crate::guard::Crowd;
use crate::outbox::OutboxAccount;
use crate::settings::{ListenerConfig, LiveConfig};

/// Connections that are not authenticated, at the same time on one listener.
const STRANGERS: usize = 1024;

/// A port where components connect, or servers.
#[derive(Debug)]
pub struct Listener {
    socket: TcpListener,
    handle: ListenerHandle,
    /// What may be shared with other listeners: see [`Self::within`].
    budget: Arc<Semaphore>,
    /// Likewise: see [`Self::beside`].
    strangers: Arc<Crowd>,
    /// Servers that have shown who they are: see [`Self::knowing`].
    known: Arc<Crowd>,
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
            strangers: Crowd::new("components", STRANGERS),
            known: Crowd::new("servers", STRANGERS),
            outboxes: Arc::default(),
        })
    }

    /// Binds the port of a listener that has stopped, whose configuration and counters it takes over.
    ///
    /// # Errors
    ///
    /// As [`Self::bind`].
    pub fn bind_again(former: &ListenerHandle) -> Result<Self, BindError> {
        let mut listener = Self::bind(ListenerConfig::clone(&former.config.load()))?;
        listener.handle.config = Arc::clone(&former.config);
        listener.handle.metrics = former.metrics();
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
    /// `strangers`. Default: 1024 on each listener.
    #[must_use]
    pub fn beside(self, strangers: Arc<Crowd>) -> Self {
        Self { strangers, ..self }
    }

    /// Bounds the servers that have shown who they are, on all listeners that are given the same `known`. Default: 1024
    /// on each listener.
    #[must_use]
    pub fn knowing(self, known: Arc<Crowd>) -> Self {
        Self { known, ..self }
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
    pub(crate) fn open(self, shutdown: &CancellationToken) -> Door {
        let ListenerHandle {
            local_addr,
            config,
            metrics,
            removed,
            unbound,
        } = self.handle;
        let places = Places::new(
            local_addr,
            Arc::clone(&config),
            self.budget,
            Arc::clone(&metrics),
        );
        let port = Arc::new(Port {
            config,
            metrics,
            places,
            known: self.known,
            log: PeerLog::new(local_addr),
            refusals: Mutex::default(),
            outboxes: self.outboxes,
            stop: Stop {
                token: shutdown.child_token(),
                removed,
            },
        });
        Door {
            acceptor: Acceptor {
                socket: self.socket,
                config: Arc::clone(&port.config),
                strangers: self.strangers,
                places: Arc::clone(&port.places),
                metrics: Arc::clone(&port.metrics),
                stop: port.stop.clone(),
            },
            port,
            unbound: unbound.drop_guard(),
        }
    }
}

/// A listener that accepts connections.
pub(crate) struct Door {
    acceptor: Acceptor,
    pub(crate) port: Arc<Port>,
    unbound: DropGuard,
}

impl Door {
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
