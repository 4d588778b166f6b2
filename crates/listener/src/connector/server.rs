//! The connector's port.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::common::Common;
use super::dial::NodeAddress;
use super::login::{Authenticator, SecretSource};
use super::relay::Relay;
use crate::guard::{LogLimit, Printable, RefusalDelays};
use crate::port::sockets;
use crate::settings::{ListenerConfig, Secrets};
use crate::wire::{Transport, closing};
use crate::xmpp::{Farewell, StreamCondition, StreamId};

/// The pause after a failed accept, which usually means that the process has no descriptors left.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// How long a stopping connector waits for its sessions.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings of a [`Connector`].
#[non_exhaustive]
pub struct ConnectorConfig {
    /// Where components connect.
    pub listen: SocketAddr,
    /// The nodes, in order of preference.
    pub nodes: Vec<NodeAddress>,
    /// The secret that components must prove.
    pub secret: SecretSource,
    /// How long a component stays connected without a node. Default: 60 s.
    pub timeout: Duration,
}

impl ConnectorConfig {
    /// The defaults, with the settings that have none.
    #[must_use]
    pub fn new(listen: SocketAddr, nodes: Vec<NodeAddress>, secret: SecretSource) -> Self {
        Self {
            listen,
            nodes,
            secret,
            timeout: Duration::from_secs(60),
        }
    }
}

/// Accepts XEP-0114 components, and keeps them connected while their instances move between nodes.
pub struct Connector {
    socket: TcpListener,
    shared: Arc<Shared>,
}

struct Shared {
    common: Arc<Common>,
    authenticator: Authenticator,
    refusal_delays: Mutex<RefusalDelays>,
    refusal_log: LogLimit,
}

impl Connector {
    /// Opens the port. Needs a tokio runtime.
    ///
    /// # Errors
    ///
    /// When the port cannot be opened, or the secret cannot be read.
    pub fn bind(config: ConnectorConfig) -> io::Result<Self> {
        let authenticator = Authenticator::new(config.listen, config.secret);
        let shared = Arc::new(Shared {
            common: Arc::new(Common::new(config.nodes, config.timeout)),
            authenticator: authenticator.map_err(io::Error::other)?,
            refusal_delays: Mutex::default(),
            refusal_log: LogLimit::default(),
        });
        let socket = sockets::listen(&ListenerConfig::new(config.listen, Secrets::default()))?;
        Ok(Self { socket, shared })
    }

    /// The address of the port.
    ///
    /// # Errors
    ///
    /// When the operating system does not report it.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Serves components until `stop` is cancelled, and then ends their streams.
    pub async fn serve(self, stop: CancellationToken) {
        let (sessions, log_limit) = (TaskTracker::new(), LogLimit::default());
        while let Some(accepted) = stop.run_until_cancelled(self.socket.accept()).await {
            match accepted {
                Ok((socket, peer)) => {
                    let shared = Arc::clone(&self.shared);
                    sessions.spawn(shared.serve(socket, peer, stop.child_token()));
                }
                Err(error) => {
                    if let Some(suppressed) = log_limit.admit() {
                        tracing::warn!(
                            event = "accept_failed",
                            %error, suppressed,
                            "Cannot accept connections"
                        );
                    }
                    sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
        drop(self.socket);
        sessions.close();
        let _finished = timeout(STOP_TIMEOUT, sessions.wait()).await;
    }
}

impl Shared {
    async fn serve(self: Arc<Self>, socket: TcpStream, peer: SocketAddr, stop: CancellationToken) {
        // No write timeout: the node applies its own.
        let _best_effort = sockets::set_options(&socket, Duration::ZERO);
        let mut transport = Transport::tcp(socket);
        let Ok(id) = StreamId::random() else {
            return;
        };
        match self.authenticator.log_in(&mut transport, id, &stop).await {
            Ok(login) => {
                let relay = Relay::new(transport, login, Arc::clone(&self.common));
                relay.run(&stop).await;
            }
            Err(farewell) => self.refuse(transport, peer, &farewell).await,
        }
    }

    async fn refuse(&self, transport: Transport, peer: SocketAddr, farewell: &Farewell) {
        if let Some(error) = farewell.error.as_ref().filter(|_| farewell.is_fault())
            && let Some(suppressed) = self.refusal_log.admit()
        {
            tracing::warn!(
                event = "connector_refused",
                %peer, reason = %Printable(&error.to_string()), suppressed,
                "Refused a component"
            );
        }
        if farewell.is(StreamCondition::NotAuthorized) {
            let source = peer.ip().into();
            let delay = self.refusal_delays.lock().fail(source, Instant::now());
            sleep(delay).await;
        }
        closing::close(transport, farewell).await;
    }
}
