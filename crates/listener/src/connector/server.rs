//! The connector's port.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::common::Common;
use super::dial::NodeAddress;
use super::failure::StreamFailure;
use super::login::{Authenticator, SecretSource};
use super::relay::{Relay, close_with};
use super::supervisor::{Candidate, Driver, Program, release};
use crate::guard::{LogLimit, Printable, RefusalDelays};
use crate::port::{accept, sockets};
use crate::settings::{ListenerConfig, Secrets};
use crate::wire::{Transport, closing};
use crate::xmpp::{Domain, Farewell, StreamCondition, StreamId};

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

    /// Tells the cluster that the command of the instance with `token` is gone. See [`Program::guard`].
    pub async fn release(&self, domain: &Domain, token: String) {
        if let Ok(secret) = (self.secret)() {
            let nodes = Common::new(self.nodes.clone(), self.timeout).nodes;
            release(nodes, None, domain.clone(), (secret, token)).await;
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
    /// The domain of the supervised command, and where its connections go.
    command: OnceLock<(Domain, mpsc::Sender<Candidate>)>,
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
            command: OnceLock::new(),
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

    /// Like [`Self::serve`], and also registers `domain` and runs `program` while that instance takes traffic. Cancelling
    /// `stop` drains the instance and stops the program.
    pub async fn supervise(self, domain: Domain, program: impl Program, stop: CancellationToken) {
        let (shared, (sender, candidates)) = (Arc::clone(&self.shared), mpsc::channel(1));
        shared.command.get_or_init(|| (domain.clone(), sender));
        let common = Arc::clone(&shared.common);
        let driver = Driver::new((domain, program), common, &shared.authenticator, candidates);
        let stop_serving = CancellationToken::new();
        let serving = tokio::spawn(self.serve(stop_serving.clone()));
        driver.run(&stop).await;
        stop_serving.cancel();
        let _finished = serving.await;
    }

    /// Serves components until `stop` is cancelled, and then ends their streams.
    pub async fn serve(self, stop: CancellationToken) {
        let sessions = TaskTracker::new();
        while let Some((socket, peer)) = stop.run_until_cancelled(accept(&self.socket, || ())).await
        {
            sessions.spawn(Arc::clone(&self.shared).serve(socket, peer, stop.child_token()));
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
            Ok(login) => match self.command.get().filter(|it| it.0 == login.domain) {
                Some(_) if login.is_subdomain => {
                    let text = "A connector with a command does not support is_subdomain";
                    let mut bytes = StreamFailure::new("host-unknown", text).to_xml();
                    bytes.extend_from_slice(b"</stream:stream>");
                    close_with(transport, bytes);
                }
                Some((_, command)) => drop(command.send((transport, login)).await),
                None => {
                    let relay = Relay::new(transport, login, Arc::clone(&self.common));
                    relay.run(&stop).await;
                }
            },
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
