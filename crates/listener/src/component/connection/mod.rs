//! A component's connection: one task negotiates and reads, and another writes.
//!
//! This file accepts, authenticates and registers. `open_stream` then serves, and `ending` closes.

mod causes;
mod ending;
mod handler;
mod heartbeats;
mod negotiation;
mod open_stream;
mod pings;
mod resumable;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::registrar::{ConnectionId, RegisterError, Registrar};
use super::resumption::{Admission, Suspension};
use super::router::{Router, return_undelivered};
use super::stream::{Authenticated, ComponentStream, ResumptionRequest};
use crate::guard::{ConnectionPermit, Printable};
use crate::outbox::{Delivery, Outbox};
use crate::port::{
    AcceptedSocket, ConnectionSlot, Gauge, Listener, ListenerMetrics, ListenerState,
    NegotiationSlot, PeerEvent, PeerEventKind, ProxyReadError, proxy_source,
};
use crate::settings::{ConnectionSettings, ListenerConfig};
use crate::system::TcpStream;
use crate::tls::{ListenerTls, TlsMode};
use crate::wire::{ReadBuffer, ReadHalf, Shaper, TlsFailure, Transport, closing};
use crate::xmpp::xml::{Framer, Limits};
use crate::xmpp::{CloseFrame, Component, Domain, StreamCondition, XmppStreamId};
use heartbeats::PermitSources;
use negotiation::{ComponentNegotiation, NegotiationError, NegotiationStep};
use pings::{NameRecords, Pings};

pub(crate) use pings::PingKey;

impl Listener {
    /// Serves components until `shutdown` is cancelled.
    ///
    /// Then it stops accepting, and each connection unregisters, flushes and ends with
    /// `system-shutdown` (contract S12). Returns when all have ended, within `flush_timeout` plus a
    /// few seconds. [`ListenerHandle::remove`](crate::ListenerHandle::remove) does the same, with
    /// `reset`.
    pub async fn serve<R: Registrar, Q: Router>(
        self,
        registrar: Arc<R>,
        router: Arc<Q>,
        shutdown: CancellationToken,
    ) {
        let acceptor = self.open(&shutdown);
        let shared = Arc::new(ComponentContext {
            port: Arc::clone(&acceptor.port),
            registrar,
            router,
            ping_records: Mutex::default(),
            permits: PermitSources::default(),
        });
        acceptor
            .run(|accepted| receive(Arc::clone(&shared), Box::new(accepted)))
            .await;
    }
}

/// Serves a connection once the port has capacity for it.
async fn receive<R: Registrar, Q: Router>(
    shared: Arc<ComponentContext<R, Q>>,
    accepted: Box<AcceptedSocket>,
) {
    let Some(negotiating) = shared.port.wait_for_admission(&accepted).await else {
        return;
    };
    let peer = accepted.peer;
    let connection = match ComponentConnection::new(Arc::clone(&shared), peer) {
        Ok(connection) => connection,
        Err(error) => {
            tracing::error!(
                event = "random_source_failed",
                %error,
                "No random numbers from the system"
            );
            return;
        }
    };
    let id = connection.id();
    let source = tracing::field::Empty;
    let span = tracing::debug_span!("component", %peer, source, connection = %id);
    let _connections = Gauge::new(&shared.port.metrics.connections);
    let span = span.or_current();
    span.in_scope(|| tracing::debug!("Connection accepted"));
    connection.run(accepted, negotiating).instrument(span).await;
}

/// State shared by the connections of one listener.
struct ComponentContext<R, Q> {
    port: Arc<ListenerState>,
    registrar: Arc<R>,
    router: Arc<Q>,
    ping_records: Mutex<NameRecords>,
    permits: PermitSources,
}

struct ComponentConnection<R, Q> {
    shared: Arc<ComponentContext<R, Q>>,
    /// The listener's settings until the stream names its domain, and then those for that name.
    settings: Arc<ConnectionSettings>,
    id: ConnectionId,
    /// The client's address. A PROXY header replaces it.
    peer: SocketAddr,
    /// The deadline for the whole negotiation (contract S7).
    deadline: Instant,
    /// Present if the header has waited for the node (contract S1), with the result.
    header_wait: Option<Result<(), RegisterError>>,
    stream: ComponentStream,
    /// Present during negotiation only. The reader takes it over.
    framer: Option<Box<Framer>>,
    buffer: ReadBuffer,
    shaper: Shaper,
}

/// The state of a stream whose component is registered.
struct RegisteredStream {
    authenticated: Authenticated,
    outbox: Arc<Outbox>,
    admission: Admission,
    ping_key: PingKey,
    /// Present if the listener had a `ping_timeout` when the stream opened.
    pings: Option<Arc<Pings>>,
}

/// A connection that is authenticated but not yet registered.
struct AuthenticatedClient {
    authenticated: Authenticated,
    request: Option<ResumptionRequest>,
    transport: Transport,
    /// Held until the socket is closed.
    slot: ConnectionSlot,
}

impl<R: Registrar, Q: Router> ComponentConnection<R, Q> {
    /// Fails if the system has no randomness for the stream id.
    fn new(
        shared: Arc<ComponentContext<R, Q>>,
        peer: SocketAddr,
    ) -> Result<Box<Self>, getrandom::Error> {
        // One sequence for all listeners: a connection to another listener may take over a name,
        // and only this id tells the two apart when one unregisters.
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let settings = ConnectionSettings::of_listener(Arc::clone(&shared.port.config));
        let config = settings.fixed();
        Ok(Box::new(Self {
            shaper: Shaper::new(Arc::clone(&shared.port.config)),
            shared,
            id: ConnectionId(NEXT.fetch_add(1, Ordering::Relaxed)),
            peer,
            deadline: Instant::now() + config.state_timeout,
            header_wait: None,
            stream: ComponentStream::new(Arc::clone(config), XmppStreamId::random()?),
            framer: None,
            buffer: ReadBuffer::default(),
            settings,
        }))
    }

    fn id(&self) -> ConnectionId {
        self.id
    }

    /// Runs until the socket is closed. Eviction before authentication closes it at once.
    async fn run(mut self: Box<Self>, accepted: Box<AcceptedSocket>, negotiating: NegotiationSlot) {
        // Boxed so that the negotiation state is freed once the stream is open.
        let Some((open, transport, _slot)) = Box::pin(self.open(*accepted, negotiating)).await
        else {
            return;
        };
        self.serve(&open, transport).await;
    }

    /// Authenticates and registers the component, or closes the connection.
    async fn open(
        &mut self,
        AcceptedSocket { socket, permit, .. }: AcceptedSocket,
        negotiating: NegotiationSlot,
    ) -> Option<(Box<RegisteredStream>, Box<Transport>, ConnectionSlot)> {
        let extra_time = negotiating.extra_time(self.settings.fixed().state_timeout);
        self.deadline = (self.deadline.checked_add(extra_time)).unwrap_or(self.deadline);
        let authenticating = negotiating.pace(Box::pin(self.authenticate_client(socket, &permit)));
        let client = tokio::select! {
            biased;
            client = authenticating => client,
            () = permit.evicted() => {
                tracing::debug!("Connection closed to make room for others");
                None
            }
        };
        drop((permit, negotiating));
        let AuthenticatedClient {
            authenticated,
            request,
            mut transport,
            slot,
        } = client?;
        match Box::pin(self.register(authenticated, request, &mut transport)).await {
            Ok(open) => Some((Box::new(open), Box::new(transport), slot)),
            Err(failure) => {
                let kind = PeerEventKind::StreamRefused;
                self.refuse(transport, failure, kind).await;
                None
            }
        }
    }

    fn direct_tls(&self) -> Option<ListenerTls> {
        let tls = self.stream.tls();
        tls.filter(|tls| tls.mode == TlsMode::Tls).cloned()
    }

    /// Authenticates the component and acquires a connection slot, or closes the connection.
    async fn authenticate_client(
        &mut self,
        mut socket: TcpStream,
        permit: &ConnectionPermit,
    ) -> Option<AuthenticatedClient> {
        let direct_tls = self.direct_tls();
        // Read from the bare socket, because the PROXY header precedes TLS.
        if let Err(failure) = self.read_proxy_header(&mut socket).await {
            let transport = Transport::tcp(socket);
            let kind = PeerEventKind::ProxyRefused;
            self.refuse(transport, failure, kind).await;
            return None;
        }
        permit.set_source(self.peer.ip());
        let transport = match direct_tls {
            Some(tls) => self.start_tls(socket, &tls).await,
            None => Ok(Transport::tcp(socket)),
        };
        match transport {
            Ok(transport) => self.run_streams(transport).await,
            Err(failure) => {
                self.close_without_tls(failure).await;
                None
            }
        }
    }

    /// Negotiates one stream, or two if the component restarts it after STARTTLS.
    async fn run_streams(&mut self, mut transport: Transport) -> Option<AuthenticatedClient> {
        loop {
            let failure = match self.authenticate(&mut transport).await {
                Ok(NegotiationStep::Authenticated(authenticated, request)) => {
                    match self.acquire_slot().await {
                        Ok(slot) => {
                            return Some(AuthenticatedClient {
                                authenticated,
                                request,
                                transport,
                                slot,
                            });
                        }
                        Err(failure) => failure,
                    }
                }
                Ok(NegotiationStep::StartTls) => match self.restart(transport).await {
                    Ok(secured) => {
                        transport = secured;
                        continue;
                    }
                    Err(failure) => {
                        self.close_without_tls(failure).await;
                        return None;
                    }
                },
                Err(failure) => failure,
            };
            let kind = PeerEventKind::StreamRefused;
            self.refuse(transport, failure, kind).await;
            return None;
        }
    }

    /// Waits for a connection slot. Another component may have taken the one that was free at the
    /// accept.
    async fn acquire_slot(&mut self) -> Result<ConnectionSlot, NegotiationError> {
        let stop = &self.shared.port.stop;
        let taken = tokio::select! {
            biased;
            () = stop.token.cancelled() => return Err(self.stream.close(stop.reason()).into()),
            taken = timeout_at(self.deadline, self.shared.port.slots.take()) => taken,
        };
        match taken {
            Ok(Some(slot)) => Ok(slot),
            Ok(None) | Err(_) => {
                let full = "the connection limit for components is reached".to_owned();
                let refused = self
                    .stream
                    .registered(Err(RegisterError::Unavailable(full)));
                Err(refused
                    .err()
                    .unwrap_or_else(|| self.stream.timeout())
                    .into())
            }
        }
    }

    /// Closes a connection whose negotiation has failed.
    async fn refuse(
        &self,
        mut transport: Transport,
        failure: NegotiationError,
        kind: PeerEventKind,
    ) {
        match failure {
            NegotiationError::Close(mut close_frame) => {
                self.log_refusal(kind, &close_frame);
                if close_frame.is(StreamCondition::NotAuthorized) {
                    self.delay_refusal(&mut transport.reading).await;
                }
                if kind == PeerEventKind::ProxyRefused && self.direct_tls().is_some() {
                    // The client expects TLS and could not read a plain-text error.
                    close_frame.bytes = Bytes::new();
                }
                closing::close(transport, &close_frame).await;
            }
            NegotiationError::Lost(error) => tracing::debug!(%error, "Connection lost"),
        }
    }

    /// Takes the client's address from the PROXY header, if the listener expects one.
    async fn read_proxy_header(&mut self, socket: &mut TcpStream) -> Result<(), NegotiationError> {
        if !self.settings.fixed().proxy_protocol {
            return Ok(());
        }
        let stop = &self.shared.port.stop;
        let read = tokio::select! {
            biased;
            () = stop.token.cancelled() => return Err(self.stream.close(stop.reason()).into()),
            read = timeout_at(self.deadline, proxy_source::read(socket)) => read,
        };
        match read {
            Ok(Ok(None)) => {}
            Ok(Ok(Some(source))) => {
                tracing::Span::current().record("source", tracing::field::display(source));
                self.peer = source;
            }
            Ok(Err(ProxyReadError::Refused(fault))) => {
                ListenerMetrics::add(&self.shared.port.metrics.proxy_refused, 1);
                return Err(self.stream.proxy_refused(&fault).into());
            }
            Ok(Err(ProxyReadError::Lost(error))) => return Err(error.into()),
            Err(_) => return Err(self.stream.timeout().into()),
        }
        Ok(())
    }

    fn negotiation<'a>(
        &'a mut self,
        shared: &'a ComponentContext<R, Q>,
        transport: &'a mut Transport,
    ) -> ComponentNegotiation<'a, R> {
        ComponentNegotiation {
            live: &shared.port.config,
            registrar: &*shared.registrar,
            permits: &shared.permits,
            connection: self.id,
            source: self.peer.ip(),
            stop: &shared.port.stop,
            transport,
            stream: &mut self.stream,
            framer: self
                .framer
                .get_or_insert_with(|| Box::new(new_framer(self.settings.fixed()))),
            settings: &mut self.settings,
            buffer: &mut self.buffer,
            shaper: &mut self.shaper,
            deadline: &mut self.deadline,
            header_wait: &mut self.header_wait,
            received: 0,
            holds_name: false,
        }
    }

    async fn authenticate(
        &mut self,
        transport: &mut Transport,
    ) -> Result<NegotiationStep, NegotiationError> {
        let shared = Arc::clone(&self.shared);
        self.negotiation(&shared, transport).authenticate().await
    }

    async fn register(
        &mut self,
        mut authenticated: Authenticated,
        request: Option<ResumptionRequest>,
        transport: &mut Transport,
    ) -> Result<RegisteredStream, NegotiationError> {
        let shared = Arc::clone(&self.shared);
        self.negotiation(&shared, transport)
            .authorize(&mut authenticated, request.as_ref())
            .await?;
        let component = &authenticated.component;
        let account = Arc::clone(&shared.port.outboxes);
        let outbox = Arc::new(Outbox::of_connection(Arc::clone(&self.settings), account));
        outbox
            .meter()
            .connected(self.peer.to_string(), transport.tls_version());
        outbox.meter().set_logging_in(true);
        if let Some(rooms) = &self.stream.client.rooms {
            outbox.restore_rooms(rooms, self.stream.client.runs_command);
        }
        let mut negotiation = self.negotiation(&shared, transport);
        let outcome = negotiation
            .register(component, request.as_ref(), &outbox)
            .await;
        if outcome.is_err() {
            if negotiation.holds_name {
                let is_expected_back = request.as_ref().is_some_and(ResumptionRequest::is_resume)
                    || shared.port.stop.token.is_cancelled();
                let why = is_expected_back.then_some(Suspension::Moved);
                self.release(component, why).await;
            }
            // A refused component may have held the name briefly, and received stanzas.
            self.return_undelivered(&outbox, outbox.finish()).await;
        }
        let (admission, ping_key) = outcome?;
        outbox.meter().set_logging_in(false);
        let pings = self
            .settings
            .instance_options()
            .ping_timeout
            .map(|timeout| {
                transport.acknowledge_promptly();
                let hosts = &self.settings.fixed().hosts;
                let has_sibling = shared.registrar.has_several_instances(component);
                let around = (self.stream.client.runs_command, has_sibling);
                let name = shared.ping_records.lock().of(&component.domain);
                Pings::new(component, hosts, ping_key, timeout, around, name, &outbox)
            });
        Ok(RegisteredStream {
            pings,
            authenticated,
            outbox,
            admission,
            ping_key,
        })
    }

    /// Runs the TLS handshake. No TLS bytes may have been read from `socket` yet.
    async fn start_tls(
        &self,
        socket: TcpStream,
        tls: &ListenerTls,
    ) -> Result<Transport, TlsFailure> {
        tokio::select! {
            biased;
            () = self.shared.port.stop.token.cancelled() => Err(TlsFailure::Stopped),
            transport = Transport::tls(socket, self.peer.ip(), &tls.server, self.deadline) => transport,
        }
    }

    /// Runs the TLS handshake after `<proceed/>`, and discards the earlier stream (RFC 6120
    /// §5.4.3.3).
    async fn restart(&mut self, transport: Transport) -> Result<Transport, TlsFailure> {
        let (Some(tls), Some(socket)) = (self.stream.tls(), transport.into_tcp()) else {
            return Err(TlsFailure::Lost(io::ErrorKind::NotConnected.into()));
        };
        let id =
            XmppStreamId::random().map_err(|error| TlsFailure::Lost(io::Error::other(error)))?;
        let transport = self.start_tls(socket, tls).await?;
        self.stream.restart(id);
        self.framer = None;
        self.buffer = ReadBuffer::default();
        Ok(transport)
    }

    /// Closes a connection after a failed TLS handshake. Only the TLS alert reports the error.
    async fn close_without_tls(&self, failure: TlsFailure) {
        if !matches!(failure, TlsFailure::Stopped) {
            ListenerMetrics::add(&self.shared.port.metrics.tls_handshake_failures, 1);
        }
        let reason = format!("TLS not negotiated: {failure}");
        match &failure {
            // Port checks connect and disconnect, which deserves no warning.
            TlsFailure::Lost(_) | TlsFailure::Stopped => {
                tracing::debug!(error = %failure, "TLS not negotiated");
            }
            TlsFailure::TimedOut => self.log(PeerEventKind::TimedOut, None, &reason),
            _ => self.log(PeerEventKind::StreamRefused, None, &reason),
        }
        if let Some(socket) = failure.into_socket() {
            closing::close_after_alert(socket).await;
        }
    }

    /// Suspends the instance, or unregisters it if `suspension` is `None`. After `flush_timeout`,
    /// that continues in the background.
    async fn release(&self, component: &Component, suspension: Option<Suspension>) {
        let registrar = Arc::clone(&self.shared.registrar);
        let component = component.clone();
        let id = self.id;
        let task = tokio::spawn(async move {
            match suspension {
                Some(why) => registrar.suspend(&component, id, why).await,
                None => registrar.unregister(&component, id).await,
            }
        });
        if timeout(self.settings.fixed().flush_timeout, task)
            .await
            .is_err()
        {
            tracing::debug!("Component is still being unregistered");
        }
    }

    async fn return_undelivered(&self, outbox: &Arc<Outbox>, deliveries: Vec<Delivery>) {
        let ComponentContext { router, port, .. } = &*self.shared;
        return_undelivered(outbox, deliveries, router, &port.metrics).await;
    }

    /// Counts and logs a failed negotiation. `kind` applies unless the error has a more specific
    /// one.
    fn log_refusal(&self, kind: PeerEventKind, close_frame: &CloseFrame) {
        self.shared.port.metrics.count_close(close_frame);
        let Some(error) = &close_frame.error else {
            tracing::debug!("Stream closed");
            return;
        };
        let kind = match error.condition {
            StreamCondition::NotAuthorized => PeerEventKind::HandshakeFailed,
            StreamCondition::ConnectionTimeout => PeerEventKind::TimedOut,
            // Not caused by the peer, and logged elsewhere.
            StreamCondition::SystemShutdown | StreamCondition::Reset => {
                tracing::debug!(error = %Printable(&error.to_string()), "Stream closed");
                return;
            }
            _ => kind,
        };
        let (domain, mut reason) = (self.stream.requested_domain(), error.to_string());
        if error.condition == StreamCondition::HostUnknown
            && let snapshot = self.shared.port.config.snapshot()
            && let Some(nearest) = domain.and_then(|name| snapshot.declarations.nearest(name))
        {
            // Only the log says so: the client may not know the other names.
            reason = format!("{reason}; did you mean {nearest}?");
        }
        self.log(kind, domain, &reason);
    }

    fn log(&self, kind: PeerEventKind, domain: Option<&Domain>, reason: &str) {
        self.shared.port.log.record(PeerEvent {
            kind,
            peer: self.peer,
            domain,
            reason,
        });
    }

    /// Delays the response to a failed handshake, increasingly for repeated failures from one
    /// source. Returns early at the negotiation deadline, on shutdown, or if the client
    /// disconnects.
    async fn delay_refusal(&self, reading: &mut ReadHalf) {
        let now = Instant::now();
        let source = self.peer.ip().into();
        let delay = self.shared.port.refusals.lock().fail(source, now);
        if delay.is_zero() {
            return;
        }
        ListenerMetrics::add(&self.shared.port.metrics.refusals_delayed, 1);
        tokio::select! {
            () = sleep_until((now + delay).min(self.deadline)) => {}
            () = self.shared.port.stop.token.cancelled() => {}
            _ = closing::drain(reading) => {}
        }
    }
}

fn new_framer(config: &ListenerConfig) -> Framer {
    let limits = Limits {
        max_stanza_size: config.max_stanza_size,
        ..Limits::routed()
    };
    Framer::new(limits).lenient()
}
