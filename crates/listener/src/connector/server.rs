//! The connector's port: accepts components and hands each to a relay or to the supervisor.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::BytesMut;
use futures::FutureExt;
use rustix::process::{Resource, getrlimit};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::checks::{self, Checker};
use super::dial::{DialContext, NodeAddress};
use super::login::{Authenticator, Login};
use super::relay::SessionRelay;
use super::secrets::{PasswordFiles, SecretSource};
use super::status::ConnectorStatus;
use super::supervisor::{CommandConnection, RoleClient, SupervisorDriver};
use crate::guard::{ConnectionLimiter, LogLimit, Printable, Secret};
use crate::port::{AcceptedSocket, ConnectionSlot, Listener, ListenerState};
use crate::settings::{ListenerConfig, Secrets};
use crate::system::Program;
use crate::timers::CONNECTOR_STOP_TIMEOUT;
use crate::wire::{Transport, closing};
use crate::xmpp::{CloseFrame, Domain, StreamCondition, StreamError, XmppStreamId};

/// How long the nodes may take to say whether a secret is the command's.
const SECRET_TIMEOUT: Duration = Duration::from_secs(5);
/// Unauthenticated connections reach this number only with descriptors that no component needs.
const MAX_UNAUTHENTICATED: usize = 4096;

/// The settings of a [`Connector`].
pub struct ConnectorConfig {
    /// Where components connect.
    pub listen: SocketAddr,
    /// The nodes, in order of preference.
    pub nodes: Vec<NodeAddress>,
    /// The secret that components must prove.
    pub secret: SecretSource,
    /// Further secrets that they may prove instead.
    pub more_secrets: Vec<SecretSource>,
    /// How long a component stays connected without a node. Default: 60 s.
    pub timeout: Duration,
}

impl ConnectorConfig {
    /// A configuration with the default timeout.
    #[must_use]
    pub fn new(listen: SocketAddr, nodes: Vec<NodeAddress>, secret: SecretSource) -> Self {
        Self {
            listen,
            nodes,
            secret,
            more_secrets: Vec::new(),
            timeout: Duration::from_secs(60),
        }
    }

    /// Tells the cluster that the command of the instance with `token` is gone. See
    /// [`Program::guard`].
    pub async fn release(&self, domain: &Domain, token: String) {
        if let Some(client) = self.role_client(domain, token) {
            client.release().await;
        }
    }

    /// Keeps other copies from starting while the command of the instance with `token` cannot be
    /// killed. Returns only if the secret cannot be read.
    pub async fn keep_role(&self, domain: &Domain, token: String) {
        if let Some(client) = self.role_client(domain, token) {
            match client.keep().await {}
        }
    }

    fn role_client(&self, domain: &Domain, token: String) -> Option<RoleClient> {
        let sources = [&self.secret].into_iter().chain(&self.more_secrets);
        let secrets: Vec<_> = sources.filter_map(|read| read().ok()).collect();
        secrets.first()?;
        let nodes = DialContext::new(self.nodes.clone(), self.timeout).nodes;
        Some(RoleClient::new(nodes, None, domain, (secrets, token)))
    }
}

/// Accepts XEP-0114 components, and keeps them connected while their instances move between nodes.
pub struct Connector {
    listener: Listener,
    shared: Arc<ConnectorContext>,
}

struct ConnectorContext {
    dial_context: Arc<DialContext>,
    authenticator: Authenticator,
    refusal_log: LogLimit,
    /// The domain of the supervised command, and where its connections go.
    command: OnceLock<(Domain, mpsc::Sender<CommandConnection>)>,
}

impl Connector {
    /// Opens the port. Needs a tokio runtime.
    ///
    /// # Errors
    ///
    /// When the port cannot be opened, or the secret cannot be read.
    pub fn bind(config: ConnectorConfig) -> io::Result<Self> {
        let files = PasswordFiles::new(config.secret, config.more_secrets);
        let shared = Arc::new(ConnectorContext {
            dial_context: Arc::new(DialContext::new(config.nodes, config.timeout)),
            authenticator: Authenticator::new(config.listen, files.map_err(io::Error::other)?),
            refusal_log: LogLimit::default(),
            command: OnceLock::new(),
        });
        let mut port = ListenerConfig::new(config.listen, Secrets::default());
        // The session applies the node's write timeout instead.
        port.write_timeout = Duration::ZERO;
        let listener = Listener::bind(port).map_err(|error| error.source)?;
        let (unauthenticated, components) = connection_limits(getrlimit(Resource::Nofile).current);
        let components = Arc::new(Semaphore::new(components));
        let pool = ConnectionLimiter::with_spare(
            "components",
            unauthenticated,
            &components,
            MAX_UNAUTHENTICATED,
        );
        let listener = listener
            .with_budget(components)
            .with_unauthenticated_limiter(pool);
        Ok(Self { listener, shared })
    }

    /// The address of the port.
    ///
    /// # Errors
    ///
    /// When the operating system does not report it.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.listener.local_addr())
    }

    /// The connector's readiness and counters.
    #[must_use]
    pub fn status(&self) -> ConnectorStatus {
        self.shared.dial_context.status.clone()
    }

    /// Checks the CA and the secrets against every node, now and periodically, for
    /// [`Self::status`]. `domain` is that of [`Self::supervise`].
    pub fn checks(&self, domain: Option<Domain>) -> impl Future<Output = Infallible> + use<> {
        let files = Arc::clone(&self.shared.authenticator.files);
        Checker::new(Arc::clone(&self.shared.dial_context), files, domain).run()
    }

    /// Like [`Self::serve`], and also registers `domain` and runs `program` while that instance
    /// takes traffic. Cancelling `stop` drains the instance and stops the program.
    pub async fn supervise(
        self,
        domain: Domain,
        program: Box<dyn Program>,
        stop: CancellationToken,
    ) {
        let (shared, (sender, candidates)) = (Arc::clone(&self.shared), mpsc::channel(1));
        shared.command.get_or_init(|| (domain.clone(), sender));
        let dial_context = Arc::clone(&shared.dial_context);
        let driver = SupervisorDriver::new(
            (domain, program),
            dial_context,
            Arc::clone(&shared.authenticator.files),
            candidates,
        );
        let stop_serving = CancellationToken::new();
        let serving = tokio::spawn(self.serve(stop_serving.clone()));
        driver.run(&stop).await;
        stop_serving.cancel();
        let _finished = serving.await;
    }

    /// Serves components until `stop` is cancelled, and then ends their streams.
    pub async fn serve(self, stop: CancellationToken) {
        let acceptor = self.listener.open(&stop);
        let port = Arc::clone(&acceptor.port);
        let serving =
            acceptor.run(|accepted| Arc::clone(&self.shared).serve(Arc::clone(&port), accepted));
        tokio::select! {
            () = serving => {}
            () = stop.cancelled().then(|()| sleep(CONNECTOR_STOP_TIMEOUT)) => {}
        }
    }
}

/// Divides the limit of open files between unauthenticated connections and components, which take
/// two each. The reserve is for the process, and for sessions that look for another node.
fn connection_limits(open_files: Option<u64>) -> (usize, usize) {
    let open_files = open_files.map_or(u32::MAX, |it| it.try_into().unwrap_or(u32::MAX)) as usize;
    let share = open_files / 16;
    let (unauthenticated, reserve) = (share.clamp(2, MAX_UNAUTHENTICATED / 4), share + 16);
    let components = open_files.saturating_sub(unauthenticated + reserve) / 2;
    (unauthenticated, components.clamp(1, Semaphore::MAX_PERMITS))
}

impl ConnectorContext {
    async fn serve(self: Arc<Self>, port: Arc<ListenerState>, accepted: AcceptedSocket) {
        let Some(negotiating) = port.wait_for_admission(&accepted).await else {
            return;
        };
        let AcceptedSocket {
            socket,
            peer,
            permit,
        } = accepted;
        let admitted = tokio::select! {
            biased;
            admitted = self.admit(&port, Transport::tcp(socket), peer) => admitted,
            () = permit.evicted() => None,
        };
        drop((permit, negotiating));
        let Some((transport, login, _slot)) = admitted else {
            return;
        };
        match self.command.get().filter(|it| it.0 == login.domain) {
            Some((_, command)) => drop(command.send((transport, login)).await),
            None => {
                let relay = SessionRelay::new(transport, login, Arc::clone(&self.dial_context));
                relay.run(&port.stop.token.child_token()).await;
            }
        }
    }

    /// The command joins an instance that is already registered, so no node sees its handshake.
    /// Another component's secret must not be enough for that.
    async fn has_command_secret(&self, domain: &Domain, secret: &Secret) -> bool {
        if self.authenticator.files.is_for_command(secret) {
            return true;
        }
        let asking = checks::is_accepted(&self.dial_context, domain, secret);
        timeout(SECRET_TIMEOUT, asking).await == Ok(true)
    }

    /// Authenticates a component and acquires a connection slot, or closes the connection.
    async fn admit(
        &self,
        port: &ListenerState,
        mut transport: Transport,
        peer: SocketAddr,
    ) -> Option<(Transport, Login, ConnectionSlot)> {
        let (id, stop) = (XmppStreamId::random().ok()?, &port.stop.token);
        let command = self.command.get().map(|it| &it.0);
        let is_command = |login: &Login| command == Some(&login.domain);
        let nodes = (&*self.dial_context, command);
        let close_frame = match self
            .authenticator
            .log_in(&mut transport, id, nodes, stop)
            .await
        {
            Ok(login) if login.is_subdomain && is_command(&login) => refusal(
                StreamCondition::HostUnknown,
                "A connector with a command does not support is_subdomain",
            ),
            Ok(Login { domain, secret, .. })
                if command == Some(&domain) && !self.has_command_secret(&domain, &secret).await =>
            {
                refusal(
                    StreamCondition::NotAuthorized,
                    "No node has accepted this secret for the command's domain: check the secret",
                )
            }
            Ok(login) => {
                let limit = port.config.current().state_timeout;
                match timeout(limit, port.slots.take()).await {
                    Ok(Some(slot)) => return Some((transport, login, slot)),
                    Ok(None) | Err(_) => refusal(
                        StreamCondition::ResourceConstraint,
                        "The connector's limit of open files allows no further component",
                    ),
                }
            }
            Err(close_frame) => close_frame,
        };
        if let Some(error) = close_frame
            .error
            .as_ref()
            .filter(|_| close_frame.is_fault())
            && let Some(suppressed) = self.refusal_log.admit()
        {
            let mut reason = Printable(&error.to_string()).to_string();
            if close_frame.is(StreamCondition::NotAuthorized) {
                reason += &self.authenticator.files.hints();
            }
            tracing::warn!(
                event = "connector_refused",
                %peer, %reason, suppressed,
                "Refused a component"
            );
        }
        if close_frame.is(StreamCondition::NotAuthorized) {
            let delay = port.refusals.lock().fail(peer.ip().into(), Instant::now());
            sleep(delay).await;
        }
        closing::close(transport, &close_frame).await;
        None
    }
}

/// The end of a stream whose header has been sent.
fn refusal(condition: StreamCondition, text: &'static str) -> CloseFrame {
    let (error, mut bytes) = (StreamError::new(condition, text), BytesMut::new());
    error.write(&mut bytes);
    bytes.extend_from_slice(b"</stream:stream>");
    CloseFrame {
        bytes: bytes.freeze(),
        error: Some(error),
    }
}
