//! The I/O of stream negotiation: headers, STARTTLS, the handshake and registration.

use std::future::ready;
use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;

use bytes::BytesMut;
use futures::FutureExt;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::heartbeats::PermitSources;
use super::pings::PingKey;
use crate::component::check::ConnectorReport;
use crate::component::registrar::{ConnectionId, RegisterError, RegisterRequest, Registrar};
use crate::component::resumption::{Admission, Arrival, LoginObstacle, RS, Resumption};
use crate::component::stream::{Authenticated, ComponentStream, ResumptionRequest};
use crate::component::uplink_check;
use crate::outbox::Outbox;
use crate::port::StopSignal;
use crate::settings::{ConnectionSettings, ListenerConfig, LiveConfig, Secrets};
use crate::timers::{COMMAND_LEASE, HEARTBEAT_INTERVAL};
use crate::wire::{ReadBuffer, Shaper, Transport, note_stream_error};
use crate::xmpp::xml::{Framer, Outcome};
use crate::xmpp::{CloseFrame, Component, StreamCondition, StreamError, Tree};

/// Bytes that a component may send before its handshake is complete (contract S7).
const MAX_BYTES: usize = 8 * 1024;
/// The longest read before then, which spares a login a large buffer.
const MAX_READ: usize = 512;
/// Bytes that a component may pipeline while its name is being registered.
const MAX_PIPELINED: usize = 64 * 1024;

/// Borrows a connection's state until its stream is open.
pub(super) struct ComponentNegotiation<'a, R> {
    pub(super) settings: &'a mut Arc<ConnectionSettings>,
    /// The current configuration, so that a secret revoked during the negotiation is refused.
    pub(super) live: &'a Arc<LiveConfig>,
    pub(super) registrar: &'a R,
    pub(super) permits: &'a PermitSources,
    pub(super) connection: ConnectionId,
    pub(super) source: IpAddr,
    pub(super) stop: &'a StopSignal,
    pub(super) transport: &'a mut Transport,
    pub(super) stream: &'a mut ComponentStream,
    pub(super) framer: &'a mut Framer,
    pub(super) buffer: &'a mut ReadBuffer,
    /// Charged for input here, but enforced only once the stream is open. Until then, the byte
    /// limits above apply.
    pub(super) shaper: &'a mut Shaper,
    /// The deadline for the whole negotiation (contract S7).
    pub(super) deadline: &'a mut Instant,
    pub(super) header_wait: &'a mut Option<Result<(), RegisterError>>,
    pub(super) received: usize,
    /// The name may be registered, so the caller must unregister it after a failure.
    pub(super) holds_name: bool,
}

/// The result of negotiating one stream.
pub(super) enum NegotiationStep {
    Authenticated(Authenticated, Option<ResumptionRequest>),
    /// The TLS handshake follows, and then a new stream.
    StartTls,
}

#[derive(Debug)]
pub(super) enum NegotiationError {
    /// The stream must be closed with these bytes.
    Close(CloseFrame),
    /// The connection broke.
    Lost(io::Error),
}

impl From<CloseFrame> for NegotiationError {
    fn from(close_frame: CloseFrame) -> Self {
        Self::Close(close_frame)
    }
}

impl From<io::Error> for NegotiationError {
    fn from(error: io::Error) -> Self {
        Self::Lost(error)
    }
}

impl<R: Registrar> ComponentNegotiation<'_, R> {
    /// Exchanges headers, and then verifies the handshake or accepts STARTTLS.
    pub(super) async fn authenticate(&mut self) -> Result<NegotiationStep, NegotiationError> {
        let header = loop {
            let read = self.framer.read_header(self.buffer.as_slice());
            match read.map_err(|error| self.stream.xml_error(&error))? {
                Some(header) => break header,
                None => self.read().await?,
            }
        };
        self.stream.note_header(&self.buffer.split_to(header.len));
        let name = header.to.as_deref().unwrap_or_default();
        if let Some(error) = uplink_check::respond(name, || self.registrar.cluster_id()) {
            // The uplink's node logs the result.
            let bytes = self.stream.fail(error).bytes;
            return Err(CloseFrame { bytes, error: None }.into());
        }
        let mut component = self.stream.component_in(&header)?;
        let obstacle = self.obstacle(&component);
        self.stream.set_obstacle(obstacle);
        if obstacle.is_some() && self.stream.precedes_plain_login(&header) {
            *self.header_wait = Some(self.wait_before_header(&component).await?);
        }
        self.resolve_settings(&mut component);
        let response = self.stream.respond(&header, component)?;
        self.write(&response).await?;
        if let Some(key) = self.stream.lease_key().map(str::to_owned) {
            return Err(self.repeat_permits(&key).await?.into());
        }
        if self.current_config().secrets == Secrets::default() && !self.stream.is_nameless_check() {
            return Err(self.stream.undeclared().into());
        }
        let mut element = BytesMut::new();
        self.read_element(&mut element).await?;
        if self.stream.wants_tls(&element) {
            self.proceed().await?;
            return Ok(NegotiationStep::StartTls);
        }
        if self.stream.client.is_check {
            return Err(self.check(element).await?.into());
        }
        let request = self.stream.resumption_request(&element);
        if request.is_some() {
            element.clear();
            self.read_element(&mut element).await?;
        }
        let config = self.current_config();
        let authenticated = self.stream.handshake(&element, &config.secrets)?;
        Ok(NegotiationStep::Authenticated(authenticated, request))
    }

    const fn plain_arrival(&self) -> Arrival {
        Arrival {
            source: self.source,
            resumption: None,
            runs_command: false,
        }
    }

    fn obstacle(&self, component: &Component) -> Option<LoginObstacle> {
        if self.registrar.lacks_quorum() {
            return Some(LoginObstacle::Quorum);
        }
        let arrival = self.plain_arrival();
        let uplink = self.registrar.until_admissible(component, &arrival);
        uplink
            .now_or_never()
            .is_none()
            .then_some(LoginObstacle::Uplink)
    }

    /// Waits for what would otherwise delay `<handshake/>`. xmpp.js takes a late header, but never
    /// goes online after a late `<handshake/>`. The inner error is the refusal for the handshake.
    async fn wait_before_header(
        &mut self,
        component: &Component,
    ) -> Result<Result<(), RegisterError>, NegotiationError> {
        let (registrar, arrival, began) = (self.registrar, self.plain_arrival(), Instant::now());
        let mut waiting = pin!(async {
            registrar.update_declarations().await?;
            registrar.until_admissible(component, &arrival).await;
            Ok(())
        });
        let outcome = loop {
            tokio::select! {
                outcome = &mut waiting => break outcome,
                read = self.read_untimed() => read?,
            }
        };
        *self.deadline += began.elapsed();
        Ok(outcome)
    }

    /// Gives the connection, its stream and its framer the current settings for `component`.
    fn resolve_settings(&mut self, component: &mut Component) {
        *self.settings = ConnectionSettings::resolve(self.live, component);
        let config = self.settings.fixed();
        component.hidden = config.hidden_components;
        self.framer.limits.max_stanza_size = config.max_stanza_size;
        self.stream.configure(Arc::clone(config));
    }

    /// The current settings for the name in the client's header.
    fn current_config(&self) -> Arc<ListenerConfig> {
        match self.stream.requested() {
            Some(component) => self.live.snapshot().resolve(component).config,
            None => self.live.current(),
        }
    }

    /// Repeats the permits of the connection with `key`, until either ends. The client needs no
    /// secret, because that connection gets the same permits anyway.
    async fn repeat_permits(&mut self, key: &str) -> Result<CloseFrame, NegotiationError> {
        while let Some(permits) = self.permits.get(key) {
            *self.deadline = Instant::now() + COMMAND_LEASE;
            self.write(permits.next(false).as_bytes()).await?;
            tokio::select! {
                read = self.read() => return read.map(|()| self.stream.end()),
                () = sleep(HEARTBEAT_INTERVAL) => {}
            }
        }
        Ok(self.stream.end())
    }

    /// Verifies the secret of a connector's check, and ends the stream. `element` is the first.
    async fn check(&mut self, mut element: BytesMut) -> Result<CloseFrame, NegotiationError> {
        let check = Tree::read(&element).filter(|it| it.is("check", RS));
        if check.is_some() {
            element.clear();
            self.read_element(&mut element).await?;
        }
        if self.stream.is_nameless_check() {
            let secrets = self.live.snapshot().all_secrets();
            self.stream.handshake_with_any(&element, &secrets)?;
        } else {
            let config = self.current_config();
            let authenticated = self.stream.handshake(&element, &config.secrets)?;
            self.check_majority(&authenticated, true)?;
            let component = authenticated.component;
            if let Some(check) = check {
                let report = ConnectorReport::read(&check, component.domain, self.source);
                self.registrar.note_report(report);
            }
        }
        Ok(self.stream.checked(self.registrar.is_isolated()))
    }

    /// Refuses a component that only this node's configuration admits (contract L6).
    pub(super) async fn authorize(
        &mut self,
        authenticated: &mut Authenticated,
        request: Option<&ResumptionRequest>,
    ) -> Result<(), NegotiationError> {
        let updated = match self.header_wait.clone() {
            Some(Err(refusal)) => Err(refusal),
            _ => {
                let updating = self.registrar.update_declarations();
                self.await_registrar(updating, true).await?
            }
        };
        if let Err(error) = updated {
            self.stream.registered(Err(error))?;
        }
        // A reload, or the other nodes, may have changed the declaration since the header.
        self.resolve_settings(&mut authenticated.component);
        let can_move = matches!(
            request,
            Some(ResumptionRequest::Enable | ResumptionRequest::Resume(_))
        );
        Ok(self.check_majority(authenticated, can_move)?)
    }

    /// A client that `can_move` is sent on even with a valid secret, because this node lacks the
    /// component's policy and uplink.
    fn check_majority(
        &mut self,
        Authenticated { component, secret }: &Authenticated,
        can_move: bool,
    ) -> Result<(), CloseFrame> {
        let snapshot = self.live.snapshot();
        let (declarations, hosts) = (&snapshot.declarations, snapshot.hosts());
        let error = if declarations.revokes(component, secret, hosts) {
            let text = "Most nodes do not accept this secret for this name";
            StreamError::new(StreamCondition::NotAuthorized, text)
        } else if can_move && declarations.lacks(component, hosts) {
            let text = "This node lacks the [[component]] that most nodes have for this name";
            StreamError::new(StreamCondition::HostUnknown, text)
        } else {
            return Ok(());
        };
        Err(self.stream.fail(error))
    }

    /// Accepts STARTTLS. Discards buffered input, because an attacker could have injected that
    /// plain text and it must not pass as encrypted.
    async fn proceed(&mut self) -> Result<(), NegotiationError> {
        let response = self.stream.start_tls(self.buffer.as_slice())?;
        *self.buffer = ReadBuffer::default();
        self.write(response).await
    }

    /// Registers `component` and sends the handshake response.
    pub(super) async fn register(
        &mut self,
        component: &Component,
        request: Option<&ResumptionRequest>,
        outbox: &Arc<Outbox>,
    ) -> Result<(Admission, PingKey), NegotiationError> {
        let arrival = Arrival {
            source: self.source,
            resumption: self.stream.resumption(request)?,
            runs_command: self.stream.client.runs_command,
        };
        let registrar = self.registrar;
        if self.header_wait.is_none() {
            let admissible = registrar.until_admissible(component, &arrival);
            self.await_registrar(admissible, false).await?;
        }
        let turn = registrar.until_turn(&arrival);
        if let Err(error) = self.await_registrar(turn, false).await? {
            self.stream.admitted(Err(error), request, &arrival)?;
        }
        let config = self.settings.fixed();
        *self.deadline = Instant::now() + config.state_timeout;
        let registration = RegisterRequest {
            component: component.clone(),
            connection: self.connection,
            conflict: config.conflict,
            scope: config.conflict_scope,
            balance: config.balance,
            hold: config.hold,
            deadline: *self.deadline,
            outbox: Arc::clone(outbox),
        };
        self.holds_name = true;
        let registering = registrar.admit(registration, arrival.clone());
        let outcome = self.await_registrar(registering, true).await?;
        self.holds_name = match &outcome {
            Ok(admission) => *admission != Admission::UplinkDown,
            Err(RegisterError::Unavailable(_)) => request.is_some_and(ResumptionRequest::is_resume),
            Err(RegisterError::Conflict(_)) => false,
        };
        let (admission, response) = self.stream.admitted(outcome, request, &arrival)?;
        self.write(&response).await?;
        let ping_key = match &arrival.resumption {
            Some(Resumption::Enable(token) | Resumption::Resume(token)) => PingKey::of(token),
            _ => PingKey::random(),
        };
        Ok((admission, ping_key))
    }

    /// Reads the next element into `out`, in self-contained form.
    async fn read_element(&mut self, out: &mut BytesMut) -> Result<(), NegotiationError> {
        let mut elements = Vec::with_capacity(1);
        loop {
            let progress = self
                .framer
                .read_elements(self.buffer.as_slice(), 1, &mut elements);
            let bytes = self.buffer.split_to(progress.consumed);
            if let Some(element) = elements.first() {
                if element.is_stream_error() {
                    note_stream_error(&bytes, element);
                    return Err(self.stream.end().into());
                }
                self.framer.rewrite(&bytes, element, out);
                return Ok(());
            }
            match progress.outcome {
                Outcome::More | Outcome::Limit => self.read().await?,
                Outcome::End => return Err(self.stream.end().into()),
                Outcome::Error(error) => return Err(self.stream.xml_error(&error).into()),
            }
        }
    }

    /// Waits for the registrar, unless the component disconnects first. One that has pipelined
    /// stanzas is still registered, so that they are routed (contract S5).
    async fn await_registrar<T>(
        &mut self,
        call: impl Future<Output = T>,
        is_timed: bool,
    ) -> Result<T, NegotiationError> {
        let (mut call, mut is_at_end) = (pin!(call), false);
        loop {
            let left = MAX_PIPELINED.saturating_sub(self.buffer.as_slice().len());
            tokio::select! {
                biased;
                outcome = &mut call => return Ok(outcome),
                () = self.stop.token.cancelled() => {
                    return Err(self.stream.close(self.stop.reason()).into());
                }
                () = sleep_until(*self.deadline), if is_timed => {
                    return Err(self.stream.timeout().into());
                }
                // A component that has given up must not displace its next connection.
                () = ready(()), if !is_timed && self.buffer.as_slice().trim_ascii().starts_with(b"</") => {
                    return Err(self.stream.end().into());
                }
                read = self.buffer.read_from(&mut self.transport.reading, left), if left > 0 && !is_at_end => {
                    match read? {
                        0 if !self.buffer.as_slice().trim_ascii().is_empty() => is_at_end = true,
                        0 => return Err(self.stream.end().into()),
                        read => self.shaper.charge(read),
                    }
                }
            }
        }
    }

    /// Reads more input, within the negotiation's deadline and byte limit.
    async fn read(&mut self) -> Result<(), NegotiationError> {
        let read = timeout_at(*self.deadline, self.read_untimed()).await;
        read.unwrap_or_else(|_| Err(self.stream.timeout().into()))
    }

    async fn read_untimed(&mut self) -> Result<(), NegotiationError> {
        let left = MAX_BYTES - self.received;
        if left == 0 {
            return Err(self.stream.flooded().into());
        }
        tokio::select! {
            biased;
            () = self.stop.token.cancelled() => {
                Err(self.stream.close(self.stop.reason()).into())
            }
            read = self.buffer.read_from(&mut self.transport.reading, left.min(MAX_READ)) => match read? {
                0 => Err(self.stream.end().into()),
                read => {
                    self.received += read;
                    self.shaper.charge(read);
                    Ok(())
                }
            },
        }
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), NegotiationError> {
        let writing = &mut self.transport.writing;
        let written = timeout_at(*self.deadline, async {
            writing.write_all(bytes).await?;
            writing.flush().await
        });
        match written.await {
            Ok(written) => Ok(written?),
            Err(_) => Err(io::Error::from(io::ErrorKind::TimedOut).into()),
        }
    }
}
