//! Binds a node's ports, and runs its component and s2s listeners.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use parking_lot::Mutex;
use switchyard_listener::system::TcpListener;
use switchyard_listener::{BindError, ConnectionLimiter, Listener, ListenerHandle, OutboxAccount};
use tokio::net::TcpSocket;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::descriptors::DescriptorBudget;
use crate::admin::http::HttpServer;
use crate::config::NodeConfig;
use crate::instances::Instances;
use crate::router::Switch;

/// The listen backlog of the peer, API and HTTP ports.
const BACKLOG: u32 = 1024;

/// All ports of a node. They are bound before anything is written to disk.
#[derive(Debug)]
pub(super) struct BoundPorts {
    /// `cluster.listen`; `None` in a cluster of one.
    pub(super) peers: Option<TcpListener>,
    /// `api.listen`
    pub(super) api: TcpListener,
    /// `http.listen`
    pub(super) http: Option<HttpServer>,
    /// `[[listen.component]]` and `[[listen.s2s]]`
    pub(super) components: Vec<Listener>,
}

impl BoundPorts {
    /// Binds the ports of `config`.
    ///
    /// # Errors
    ///
    /// When a port cannot be bound. The error names its address and configuration key.
    pub(super) fn bind(config: &NodeConfig) -> anyhow::Result<Self> {
        let peers = config
            .cluster
            .as_ref()
            .map(|cluster| bind(cluster.listen, "cluster.listen"));
        let http = config
            .http
            .as_ref()
            .map(|http| bind(http.listen, "http.listen"));
        let components = config.listener_configs().map(Listener::bind);
        let components = components.collect::<Result<Vec<_>, _>>()?;
        Ok(Self {
            peers: peers.transpose()?,
            api: bind(config.api.listen, "api.listen")?,
            http: http.transpose()?.map(HttpServer::new),
            components,
        })
    }

    /// Logs the address of each port.
    pub(super) fn log(&self) {
        let log_port = |purpose, address: Option<SocketAddr>| {
            if let Some(address) = address {
                tracing::info!(event = "listening", %address, purpose, "Listening");
            }
        };
        log_port(
            "peers",
            self.peers
                .as_ref()
                .and_then(|peers| peers.local_addr().ok()),
        );
        log_port("API", self.api.local_addr().ok());
        log_port(
            "HTTP",
            self.http.as_ref().and_then(|http| http.local_addr().ok()),
        );
        for listener in &self.components {
            log_port(purpose(listener), Some(listener.local_addr()));
        }
    }
}

/// The kind of client that `listener` accepts, for the log.
pub(super) fn purpose(listener: &Listener) -> &'static str {
    match listener.handle().config().current().servers {
        Some(_) => "servers",
        None => "components",
    }
}

fn bind(address: SocketAddr, key: &str) -> anyhow::Result<TcpListener> {
    TcpListener::bind_with(address, || listen(address)).with_context(|| cannot_listen(address, key))
}

fn cannot_listen(address: SocketAddr, key: &str) -> String {
    format!("cannot listen on {address} ({key})")
}

fn listen(address: SocketAddr) -> std::io::Result<tokio::net::TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // Otherwise a restarted node would wait for its old connections to leave `TIME_WAIT`.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// The running component and s2s listeners. A reload adds and removes them.
pub(super) struct ComponentPorts {
    instances: Arc<Instances>,
    switch: Arc<Switch>,
    serving: TaskTracker,
    stop: Mutex<CancellationToken>,
    /// One permit for each component connection, shared by all listeners.
    components: Arc<Semaphore>,
    /// Limits authenticated inbound s2s streams.
    servers: Arc<ConnectionLimiter>,
    /// Limits unauthenticated connections on all listeners together.
    unauthenticated: Arc<ConnectionLimiter>,
    /// The node's outbox budget.
    outboxes: Arc<OutboxAccount>,
    /// The configured listeners. They accept connections unless the node is drained.
    open: Mutex<Vec<ListenerHandle>>,
}

impl ComponentPorts {
    /// Creates an empty set, whose listeners share the limits of `budget`.
    pub(super) fn new(
        instances: Arc<Instances>,
        switch: Switch,
        budget: &DescriptorBudget,
        outboxes: Arc<OutboxAccount>,
    ) -> Self {
        Self {
            instances,
            switch: Arc::new(switch),
            serving: TaskTracker::new(),
            stop: Mutex::default(),
            components: Arc::clone(&budget.components),
            servers: Arc::clone(&budget.servers),
            unauthenticated: Arc::clone(&budget.unauthenticated),
            outboxes,
            open: Mutex::default(),
        }
    }

    /// Serves components, or servers, on `listener` until it is removed or the node stops.
    pub(super) fn serve(&self, listener: Listener) {
        self.open.lock().push(listener.handle());
        let listener = listener
            .with_unauthenticated_limiter(Arc::clone(&self.unauthenticated))
            .with_outbox_account(Arc::clone(&self.outboxes));
        let (switch, stop) = (Arc::clone(&self.switch), self.stop.lock().clone());
        if listener.handle().config().current().servers.is_some() {
            let listener = listener.with_server_limiter(Arc::clone(&self.servers));
            self.serving.spawn(listener.serve_servers(switch, stop));
            return;
        }
        let listener = listener.with_budget(Arc::clone(&self.components));
        self.serving
            .spawn(listener.serve(Arc::clone(&self.instances), switch, stop));
    }

    pub(super) fn outboxes(&self) -> &Arc<OutboxAccount> {
        &self.outboxes
    }

    pub(super) fn handles(&self) -> Vec<ListenerHandle> {
        self.open.lock().clone()
    }

    /// Stops the listener on `address`, and waits until the address is free. Does not wait for its
    /// connections to close.
    pub(super) async fn remove(&self, address: SocketAddr) {
        let removed: Vec<_> = {
            let mut open = self.open.lock();
            let has_address = |handle: &mut ListenerHandle| handle.address() == address;
            open.extract_if(.., has_address).collect()
        };
        for handle in removed {
            handle.remove().await;
        }
    }

    /// Stops all listeners, and waits until every connection has closed.
    pub(super) async fn stop(&self) {
        self.stop.lock().cancel();
        self.serving.close();
        self.serving.wait().await;
    }

    /// Reopens the listeners after [`Self::stop`], with their current configuration. If one cannot
    /// be bound, none is opened.
    pub(super) fn resume(&self) -> Result<(), BindError> {
        let handles = self.handles();
        let bound = handles.iter().map(Listener::bind_again);
        let bound = bound.collect::<Result<Vec<_>, _>>()?;
        *self.stop.lock() = CancellationToken::new();
        self.serving.reopen();
        self.open.lock().clear();
        bound.into_iter().for_each(|listener| self.serve(listener));
        Ok(())
    }
}
