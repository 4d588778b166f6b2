use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;

use bytes::BytesMut;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout_at};

use super::pings::PingKey;
use crate::component::registrar::{ConnectionId, RegisterError, RegisterRequest, Registrar};
use crate::component::resumption::{Admission, Arrival, Resumption};
use crate::component::stream::{Authenticated, ResumptionRequest, Stream};
use crate::outbox::Outbox;
use crate::port::Stop;
use crate::settings::{ListenerConfig, LiveConfig};
use crate::wire::{ReadBuffer, Shaper, Transport, note_stream_error};
use crate::xmpp::xml::{Framer, Outcome};
use crate::xmpp::{Component, Farewell};

/// Bytes that a component may send before its handshake is complete (contract S7).
const MAX_BYTES: usize = 8 * 1024;
/// Bytes that a component may send ahead while its name is being registered.
const MAX_PIPELINED: usize = 64 * 1024;

/// A stream up to the point where it is open.
pub(super) struct ComponentNegotiation<'a, R> {
    /// As of when the connection was accepted.
    pub(super) config: &'a ListenerConfig,
    /// As of now: a secret that was revoked meanwhile opens nothing.
    pub(super) live: &'a LiveConfig,
    pub(super) registrar: &'a R,
    pub(super) connection: ConnectionId,
    pub(super) source: IpAddr,
    pub(super) stop: &'a Stop,
    pub(super) transport: &'a mut Transport,
    pub(super) stream: &'a mut Stream,
    pub(super) framer: &'a mut Framer,
    pub(super) buffer: &'a mut ReadBuffer,
    /// Charged for what is read here, and waited for once the stream is open: until then the bytes
    /// are bounded anyway.
    pub(super) shaper: &'a mut Shaper,
    /// When all of it must be over (contract S7).
    pub(super) deadline: Instant,
    pub(super) received: usize,
    /// The name may be registered: whoever ends the connection must unregister it.
    pub(super) holds_name: bool,
}

/// How far a stream has come.
pub(super) enum NegotiationStep {
    /// The component has proved that it knows the secret.
    Authenticated(Authenticated, Option<ResumptionRequest>),
    /// TLS begins, and a new stream in it.
    StartTls,
}

/// How a negotiation fails.
#[derive(Debug)]
pub(super) enum NegotiationError {
    /// The stream is ended in words.
    Close(Farewell),
    /// The connection broke.
    Lost(io::Error),
}

impl From<Farewell> for NegotiationError {
    fn from(close_frame: Farewell) -> Self {
        Self::Close(close_frame)
    }
}

impl From<io::Error> for NegotiationError {
    fn from(error: io::Error) -> Self {
        Self::Lost(error)
    }
}

// === impl Negotiation ===

impl<R: Registrar> ComponentNegotiation<'_, R> {
    /// Exchanges headers, and gives the component once its handshake is found valid, unless it
    /// wants TLS first and may have it.
    pub(super) async fn authenticate(&mut self) -> Result<NegotiationStep, NegotiationError> {
        let header = loop {
            let read = self.framer.read_header(self.buffer.as_slice());
            match read.map_err(|error| self.stream.xml_error(&error))? {
                Some(header) => break header,
                None => self.read().await?,
            }
        };
        self.stream.note_header(&self.buffer.split_to(header.len));
        let response = self.stream.header(&header)?;
        self.write(&response).await?;
        let mut element = BytesMut::new();
        self.read_element(&mut element).await?;
        if self.stream.wants_tls(&element) {
            self.proceed().await?;
            return Ok(NegotiationStep::StartTls);
        }
        let request = self.stream.resumption_request(&element);
        if request.is_some() {
            element.clear();
            self.read_element(&mut element).await?;
        }
        let live = self.live.current();
        let authenticated = self.stream.handshake(&element, &live.secrets)?;
        Ok(NegotiationStep::Authenticated(authenticated, request))
    }

    /// Agrees to TLS. Whatever was sent behind the request was sent in plain text, by anybody on
    /// the way perhaps: it must not be taken for part of what comes encrypted.
    async fn proceed(&mut self) -> Result<(), NegotiationError> {
        let response = self.stream.start_tls(self.buffer.as_slice())?;
        *self.buffer = ReadBuffer::default();
        self.write(response).await
    }

    /// Registers `component` and tells it so.
    pub(super) async fn register(
        &mut self,
        component: &Component,
        request: Option<&ResumptionRequest>,
        outbox: &Arc<Outbox>,
    ) -> Result<(Admission, PingKey), NegotiationError> {
        let arrival = Arrival {
            source: self.source,
            resumption: self.stream.resumption(request)?,
            runs_command: self.stream.runs_command(),
        };
        let registration = RegisterRequest {
            component: component.clone(),
            connection: self.connection,
            conflict: self.config.conflict,
            scope: self.config.conflict_scope,
            share: self.config.share,
            balance: self.config.balance,
            hold: self.config.hold,
            deadline: self.deadline,
            outbox: Arc::clone(outbox),
        };
        self.holds_name = true;
        let registering = self.registrar.admit(registration, arrival.clone());
        let outcome = self.await_registration(registering).await?;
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

    /// The first element, as it can stand alone.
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

    /// Waits for the registrar, and meanwhile for the component to leave. One that has pipelined stanzas is registered
    /// all the same, so that they are routed (contract S5).
    async fn await_registration(
        &mut self,
        registering: impl Future<Output = Result<Admission, RegisterError>>,
    ) -> Result<Result<Admission, RegisterError>, NegotiationError> {
        let (mut registering, mut is_at_end) = (pin!(registering), false);
        loop {
            let left = MAX_PIPELINED.saturating_sub(self.buffer.as_slice().len());
            tokio::select! {
                biased;
                outcome = &mut registering => return Ok(outcome),
                () = self.stop.token.cancelled() => {
                    return Err(self.stream.close(self.stop.reason()).into());
                }
                () = tokio::time::sleep_until(self.deadline) => {
                    return Err(self.stream.timeout().into());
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

    /// Reads on; bounded in time and bytes, whatever dribbles in.
    async fn read(&mut self) -> Result<(), NegotiationError> {
        let left = MAX_BYTES - self.received;
        if left == 0 {
            return Err(self.stream.flooded().into());
        }
        tokio::select! {
            biased;
            () = self.stop.token.cancelled() => {
                Err(self.stream.close(self.stop.reason()).into())
            }
            read = timeout_at(
                self.deadline,
                self.buffer.read_from(&mut self.transport.reading, left),
            ) => match read {
                Ok(Ok(0)) => Err(self.stream.end().into()),
                Ok(Ok(read)) => {
                    self.received += read;
                    self.shaper.charge(read);
                    Ok(())
                }
                Ok(Err(error)) => Err(error.into()),
                Err(_) => Err(self.stream.timeout().into()),
            },
        }
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), NegotiationError> {
        let writing = &mut self.transport.writing;
        let written = timeout_at(self.deadline, async {
            writing.write_all(bytes).await?;
            writing.flush().await
        });
        match written.await {
            Ok(written) => Ok(written?),
            Err(_) => Err(io::Error::from(io::ErrorKind::TimedOut).into()),
        }
    }
}
