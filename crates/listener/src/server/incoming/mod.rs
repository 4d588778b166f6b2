//! Incoming connections from remote servers, which authenticate domains and send stanzas (contract
//! F3). This file runs a connection, and `stream.rs` decides its negotiation.

mod handler;
mod stream;

use std::convert::Infallible;
use std::future::{pending, ready};
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tokio_rustls::rustls::ServerConfig;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use self::handler::{ClaimVerifier, ServerHandler};
use super::ServerRouter;
use super::inbound_session::InboundSession;
use crate::component::RouteSession;
use crate::guard::{ConnectionPermit, FairShare};
use crate::outbox::Outbox;
use crate::port::{
    AcceptedSocket, ConnectionSlot, Gauge, Listener, ListenerMetrics, ListenerState,
    NegotiationSlot, PeerEvent, PeerEventKind, proxy_source,
};
use crate::settings::ListenerConfig;
use crate::system::TcpStream;
use crate::timers::S2S_HANDOVER_TIMEOUT;
use crate::tls::TlsMode;
use crate::wire::{
    AckTracker, ClosePolicy, Flush, LateInput, ReadEnd, Reader, Shaper, StreamHandler, Transport,
    Writer, WriterTask, close_stream, closing,
};
use crate::xmpp::xml::{Framer, Limits};
use crate::xmpp::{Domain, StreamCondition, StreamError, XmppStreamId};

pub use stream::{IncomingAction, IncomingNegotiation};

impl Listener {
    /// Accepts remote servers until `shutdown` is cancelled, and authenticates them as the
    /// listener's configuration requires. It then ends each stream with `system-shutdown`, and
    /// returns when all are closed, which takes at most a few seconds.
    pub async fn serve_servers<F: ServerRouter>(
        self,
        federation: Arc<F>,
        shutdown: CancellationToken,
    ) {
        let acceptor = self.open(&shutdown);
        let port = Arc::clone(&acceptor.port);
        acceptor
            .run(|accepted| serve_connection(Arc::clone(&port), Arc::clone(&federation), accepted))
            .await;
    }
}

async fn serve_connection<F: ServerRouter>(
    port: Arc<ListenerState>,
    federation: Arc<F>,
    accepted: AcceptedSocket,
) {
    let Some(negotiating) = port.wait_for_admission(&accepted).await else {
        return;
    };
    let metrics = Arc::clone(&port.metrics);
    let _connections = Gauge::new(&metrics.connections);
    let AcceptedSocket {
        socket,
        peer,
        permit,
    } = accepted;
    let connection = ServerConnection::new(port, federation, peer);
    let serving = Box::pin(connection.run(socket, permit, negotiating));
    let span = tracing::debug_span!("server", %peer);
    serving.instrument(span.or_current()).await;
}

/// How often the authenticated domains are checked against the current policy.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// One incoming connection from a remote server.
struct ServerConnection<F> {
    port: Arc<ListenerState>,
    federation: Arc<F>,
    /// The configuration when it was accepted.
    config: Arc<ListenerConfig>,
    peer: SocketAddr,
}

/// A socket that is ready for the TLS handshake.
struct TlsUpgrade {
    socket: TcpStream,
    /// The local domain that the peer asked for, which selects the certificate.
    own: Option<Domain>,
}

// === impl ServerConnection ===

impl<F: ServerRouter> ServerConnection<F> {
    fn new(port: Arc<ListenerState>, federation: Arc<F>, peer: SocketAddr) -> Self {
        let config = port.config.current();
        Self {
            port,
            federation,
            config,
            peer,
        }
    }

    /// Runs until the socket is closed.
    async fn run(
        mut self,
        socket: TcpStream,
        permit: ConnectionPermit,
        negotiating: NegotiationSlot,
    ) {
        let deadline = Instant::now() + self.config.state_timeout;
        let prepared = tokio::select! {
            prepared = self.prepare(socket, deadline) => prepared,
            () = permit.evicted() => None,
        };
        let Some((mut transport, mut in_tls)) = prepared else {
            return;
        };
        permit.set_source(self.peer.ip());
        let permit = Arc::new(permit);
        let mut gate = AuthGate::new(Arc::clone(&permit), negotiating, deadline);
        let serving = async {
            while let Some(upgrade) = self.serve_transport(transport, in_tls, &mut gate).await {
                let Some(next) = self.start_tls(upgrade, deadline).await else {
                    return;
                };
                (transport, in_tls) = (next, true);
            }
        };
        let evicted = async {
            permit.evicted().await;
            // An authenticated server gets time to finish. Otherwise the connection closes at once,
            // because other unauthenticated clients wait for its permit.
            if permit.is_in(&self.port.servers) {
                pending::<()>().await;
            }
        };
        tokio::select! {
            () = serving => {}
            () = evicted => tracing::debug!("Connection closed to make room for others"),
        }
    }

    /// Reads the PROXY header and performs direct TLS, where configured. Returns the transport, and
    /// whether it uses TLS.
    async fn prepare(
        &mut self,
        mut socket: TcpStream,
        deadline: Instant,
    ) -> Option<(Transport, bool)> {
        if self.config.proxy_protocol {
            match timeout_at(deadline, proxy_source::read(&mut socket)).await {
                Ok(Ok(source)) => self.peer = source.unwrap_or(self.peer),
                Ok(Err(error)) => {
                    ListenerMetrics::add(&self.port.metrics.proxy_refused, 1);
                    self.note(PeerEventKind::ProxyRefused, None, &error.to_string());
                    return None;
                }
                Err(_) => return None,
            }
        }
        let tls = self.config.tls.as_ref();
        if tls.is_none_or(|tls| tls.mode != TlsMode::Tls) {
            return Some((Transport::tcp(socket), false));
        }
        let upgrade = TlsUpgrade { socket, own: None };
        Some((self.start_tls(upgrade, deadline).await?, true))
    }

    async fn start_tls(&self, upgrade: TlsUpgrade, deadline: Instant) -> Option<Transport> {
        let TlsUpgrade { socket, own } = upgrade;
        let mut server = ServerConfig::clone(&self.config.tls.as_ref()?.server);
        if let Some(rules) = &self.config.servers {
            let own = own.map(|own| own.as_str().to_owned());
            server.cert_resolver = rules.certificates.resolver(own);
        }
        let server = Arc::new(server);
        match Transport::tls(socket, self.peer.ip(), &server, deadline).await {
            Ok(transport) => Some(transport),
            Err(failure) => {
                ListenerMetrics::add(&self.port.metrics.tls_handshake_failures, 1);
                let reason = format!("TLS not negotiated: {failure}");
                self.note(PeerEventKind::ServerRefused, None, &reason);
                if let Some(socket) = failure.into_socket() {
                    closing::close_after_alert(socket).await;
                }
                None
            }
        }
    }

    /// Serves streams on `transport` until the connection ends or STARTTLS begins.
    async fn serve_transport(
        &self,
        transport: Transport,
        in_tls: bool,
        gate: &mut AuthGate,
    ) -> Option<TlsUpgrade> {
        let certificates = transport.peer_certificates();
        let listener = Arc::clone(&self.port.config);
        let outbox = Arc::new(Outbox::of_listener(
            listener,
            Arc::clone(&self.port.outboxes),
        ));
        outbox
            .meter()
            .connected(self.peer.to_string(), transport.tls_version());
        let Transport { reading, writing } = transport;
        let abandon = CancellationToken::new();
        let _when_dropped = abandon.clone().drop_guard();
        let writer = Writer {
            acks: AckTracker::default(),
            socket: writing,
            outbox: Arc::clone(&outbox),
            metrics: Arc::clone(&self.port.metrics),
            keepalive: self.config.keepalive,
            may_never_read: false,
            write_timeout: self.config.write_timeout,
            size_limit: None,
        };
        let writer = WriterTask::spawn(writer, abandon);
        let stream = IncomingNegotiation::new(
            Arc::clone(&self.config),
            XmppStreamId::random().ok()?,
            in_tls,
        );
        let verifier = ClaimVerifier {
            federation: Arc::clone(&self.federation),
            config: Arc::clone(&self.config),
            certificates,
            chain_error: OnceLock::new(),
            port: Arc::clone(&self.port),
            peer: self.peer,
        };
        let handler = ServerHandler::new(verifier, stream, Arc::clone(&outbox));
        let inbound = Arc::clone(&handler.inbound);
        let reader = Reader::new(
            reading,
            self.framer(),
            handler,
            Arc::clone(&outbox),
            Shaper::new(Arc::clone(&self.port.config)),
            Arc::clone(&self.port.metrics),
        );
        let stop = self.port.stop.token.child_token();
        let mut reading = FairShare::new(Box::pin(self.read_streams(reader, stop.clone())));
        let (mut reader, end) = tokio::select! {
            ended = &mut reading => ended,
            _ = outbox.closed() => {
                stop.cancel();
                ((&mut reading).await.0, ReadEnd::Ended)
            }
            error = gate.until_rejected(&inbound, &self.port) => {
                stop.cancel();
                ((&mut reading).await.0, ReadEnd::Refused(error))
            }
            never = self.recheck_domains(&inbound) => match never {},
        };
        drop(reading);
        match end {
            ReadEnd::Lost(_) => writer.abandon(),
            ReadEnd::Stopped => reader = read_last_input(reader).await,
            _ => {}
        }
        let mut finished = writer.finish(Flush::All).await?;
        let is_start_tls = matches!(end, ReadEnd::StartTls);
        let is_stopped = matches!(end, ReadEnd::Stopped);
        // Pipelined input was sent in plain text, so an attacker may have injected it (RFC 6120
        // §5.4.2.3).
        let pipelined = reader.buffer.as_slice();
        if is_start_tls
            && pipelined.iter().all(u8::is_ascii_whitespace)
            && let Some(writing) = finished.socket.take()
        {
            let own = reader.handler.stream.own().cloned();
            let transport = Transport {
                reading: reader.socket,
                writing,
            };
            let socket = transport.into_tcp()?;
            return Some(TlsUpgrade { socket, own });
        }
        let error = self.stream_error(end);
        self.note_end(&reader.handler, error.as_ref());
        let mut frame = reader.handler.stream.close_frame(error);
        frame.bytes = [reader.handler.acknowledgement(), frame.bytes]
            .concat()
            .into();
        self.port.metrics.count_close(&frame);
        let late = if is_stopped && !reader.handler.is_counting {
            LateInput::Route
        } else {
            LateInput::Discard
        };
        if finished.socket.is_some() {
            // This stream carries no stanzas to the server, so none await an acknowledgement.
            let close = ClosePolicy {
                frame: &frame,
                late,
                count_timeout: ready(()),
                tcp_timeout: ready(()),
            };
            close_stream(finished, reader, close, ready).await;
        }
        None
    }

    /// Revokes the session if one of its domains is no longer admitted, for example because it has
    /// become local.
    async fn recheck_domains(&self, inbound: &InboundSession) -> Infallible {
        loop {
            sleep(RECHECK_INTERVAL).await;
            inbound.check(|domain| self.federation.admits(domain));
        }
    }

    /// Reads streams until one ends without a restart.
    async fn read_streams(
        &self,
        mut reader: Box<Reader<ServerHandler<F>>>,
        stop: CancellationToken,
    ) -> (Box<Reader<ServerHandler<F>>>, ReadEnd) {
        loop {
            let header = tokio::select! {
                biased;
                () = stop.cancelled() => return (reader, ReadEnd::Stopped),
                header = reader.read_header() => header,
            };
            let header = match header {
                Ok(header) => header,
                Err(end) => return (reader, end),
            };
            if let Err(error) = reader.handler.handle_header(&header).await {
                return (reader, ReadEnd::Refused(error));
            }
            let end;
            (reader, end) = reader.run(stop.clone()).await;
            match end {
                ReadEnd::Restart => reader.framer = self.framer(),
                end => return (reader, end),
            }
        }
    }

    fn framer(&self) -> Framer {
        Framer::new(Limits {
            max_stanza_size: self.config.max_stanza_size,
            ..Limits::routed()
        })
        .lenient()
    }

    /// The stream error to send, if any.
    fn stream_error(&self, end: ReadEnd) -> Option<StreamError> {
        match end {
            ReadEnd::Refused(error) => Some(error),
            ReadEnd::Stopped => self.port.stop.reason().stream_error(),
            ReadEnd::Xml(error) => {
                Some(StreamError::new(error.kind.condition(), error.to_string()))
            }
            ReadEnd::Ended | ReadEnd::Lost(_) | ReadEnd::StartTls | ReadEnd::Restart => None,
        }
    }

    fn note_end(&self, handler: &ServerHandler<F>, error: Option<&StreamError>) {
        let reason = error.map(ToString::to_string).unwrap_or_default();
        let known = handler.inbound.name();
        match (&known, error) {
            (Some(_), _) => self.note(PeerEventKind::ServerDisconnected, known.as_ref(), &reason),
            (None, Some(_)) => {
                self.note(
                    PeerEventKind::ServerRefused,
                    handler.stream.remote(),
                    &reason,
                );
            }
            (None, None) => tracing::debug!("Stream closed"),
        }
    }

    fn note(&self, kind: PeerEventKind, domain: Option<&Domain>, reason: &str) {
        self.port.log.record(PeerEvent {
            kind,
            peer: self.peer,
            domain,
            reason,
        });
    }
}

/// Keeps the stream of a stopping listener open while the server's next stream could overtake its
/// stanzas (contract F3).
async fn read_last_input<F: ServerRouter>(
    mut reader: Box<Reader<ServerHandler<F>>>,
) -> Box<Reader<ServerHandler<F>>> {
    let deadline = Instant::now() + S2S_HANDOVER_TIMEOUT;
    // A server that counts stanzas bounces whatever follows the last acknowledgement.
    let mut must_read = reader.handler.is_counting || reader.handler.session().may_be_overtaken();
    while must_read {
        let end;
        (reader, end) = reader.run_until_pause(closing::DRAIN_TIMEOUT).await;
        must_read = matches!(end, ReadEnd::Stopped)
            && reader.handler.session().may_be_overtaken()
            && Instant::now() < deadline;
    }
    reader
}

/// Decides how long a connection may stay open: briefly until a domain is authenticated, and then
/// while its domains are admitted.
struct AuthGate {
    permit: Arc<ConnectionPermit>,
    /// The authentication deadline. After STARTTLS, the server must authenticate again.
    deadline: Instant,
    negotiating: Option<NegotiationSlot>,
    /// The connection slot, taken after authentication.
    slot: Option<ConnectionSlot>,
}

impl AuthGate {
    const fn new(
        permit: Arc<ConnectionPermit>,
        negotiating: NegotiationSlot,
        deadline: Instant,
    ) -> Self {
        Self {
            permit,
            deadline,
            negotiating: Some(negotiating),
            slot: None,
        }
    }

    /// Waits until the connection must end, and returns the reason.
    async fn until_rejected(
        &mut self,
        inbound: &InboundSession,
        port: &ListenerState,
    ) -> StreamError {
        let Self {
            permit,
            deadline,
            negotiating,
            slot,
        } = self;
        let rejected = async {
            if let Err(error) = wait_for_auth(deadline, inbound, port).await {
                return error;
            }
            permit.transfer_to(&port.servers);
            if slot.is_none() {
                let deadline = Instant::now() + port.config.current().state_timeout;
                *slot = timeout_at(deadline, port.slots.take()).await.ok().flatten();
                *negotiating = None;
            }
            if slot.is_none() {
                return too_many();
            }
            inbound.revoked().await;
            let text = "Federation with this domain is no longer allowed";
            StreamError::new(StreamCondition::PolicyViolation, text)
        };
        tokio::select! {
            error = rejected => error,
            () = permit.evicted() => too_many(),
        }
    }
}

/// Waits until a domain is authenticated. The deadline is extended while the peer has keys verified
/// or waits for a verdict.
async fn wait_for_auth(
    deadline: &mut Instant,
    inbound: &InboundSession,
    port: &ListenerState,
) -> Result<(), StreamError> {
    loop {
        tokio::select! {
            biased;
            () = inbound.authenticated() => return Ok(()),
            () = sleep_until(*deadline) => {}
        }
        if !inbound.is_busy() {
            let text = "Authentication timed out";
            return Err(StreamError::new(StreamCondition::ConnectionTimeout, text));
        }
        *deadline = Instant::now() + port.config.current().state_timeout;
    }
}

fn too_many() -> StreamError {
    StreamError::new(
        StreamCondition::ResourceConstraint,
        "The connection limit for servers is reached",
    )
}
