//! The state machine of a component's stream (XEP-0114 §3), without I/O.

mod handshake;
mod header;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use super::check::{ANY_NAME, CHECK_FLAG};
use super::registrar::RegisterError;
use super::resumption::{Admission, Arrival, LoginObstacle, RS, ResumeToken, Resumption};
use crate::guard::Secret;
use crate::outbox::CloseReason;
use crate::port::ProxyFault;
use crate::settings::{ConflictBehaviour, ListenerConfig, Secrets};
use crate::tls::{ListenerTls, TlsMode};
use crate::wire::SM;
use crate::xmpp::xml::{
    COMPONENT_ACCEPT, Protocol, STREAMS, StreamHeader, XmlError, XmlErrorKind, escape,
};
use crate::xmpp::{
    CloseFrame, Component, Domain, StreamCondition, StreamError, Tree, XmppStreamId, start_tag,
};
use handshake::{DigestCheck, proven, text_of_handshake, verify};

pub(super) use handshake::Authenticated;

/// The response to a handshake, sent once the name is registered (contract S6).
pub(crate) const HANDSHAKE: &[u8] = b"<handshake/>";
/// The namespace of STARTTLS (RFC 6120 §5.4.2.1).
const TLS: &str = "urn:ietf:params:xml:ns:xmpp-tls";
/// The response to `<starttls/>`.
const PROCEED: &[u8] = b"<proceed xmlns='urn:ietf:params:xml:ns:xmpp-tls'/>";
const END: &[u8] = b"</stream:stream>";
/// Enough for a usual response header.
const HEADER_CAPACITY: usize = 256;

/// The server's side of one component stream.
///
/// Call [`Self::header`], [`Self::handshake`] and [`Self::registered`], in that order, to open it.
/// Methods that end the stream return the [`CloseFrame`] to write.
#[derive(Debug)]
pub struct ComponentStream {
    /// The listener's configuration at the accept, which decides on TLS and the allowed names.
    port: Arc<ListenerConfig>,
    /// The settings for the requested name: see [`Self::configure`].
    config: Arc<ListenerConfig>,
    id: XmppStreamId,
    state: State,
    /// Set once the client's header has named a valid domain.
    requested_domain: Option<Domain>,
    /// Whether TLS has begun.
    in_tls: bool,
    pub(super) client: ClientOffer,
    /// What the response header tells a resumable client.
    obstacle: Option<LoginObstacle>,
}

/// What a client says beyond XEP-0114, before its handshake.
#[derive(Debug, Default)]
pub(super) struct ClientOffer {
    /// Its header has `resumption='1'`.
    supports_resumption: bool,
    /// It also has `command='1'`: see [`Arrival::runs_command`].
    pub(super) runs_command: bool,
    /// It also has `heartbeats='1'`.
    pub(super) sends_heartbeats: bool,
    /// Its `leases` attribute.
    lease_key: Option<String>,
    /// It asks only for a check, so that the stream registers nothing.
    pub(super) is_check: bool,
    /// The `rooms` attribute of its `<enable/>` or `<resume/>`, which its previous node has left.
    pub(super) rooms: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    AwaitHeader,
    AwaitHandshake(Component),
    AwaitTls,
    Registering(Component),
    Open,
    Closed,
}

impl ComponentStream {
    /// A stream that awaits the client's header.
    pub fn new(config: Arc<ListenerConfig>, id: XmppStreamId) -> Self {
        let tls = config.tls.as_ref();
        let in_tls = tls.is_some_and(|tls| tls.mode == TlsMode::Tls);
        Self {
            port: Arc::clone(&config),
            config,
            id,
            state: State::AwaitHeader,
            requested_domain: None,
            in_tls,
            client: ClientOffer::default(),
            obstacle: None,
        }
    }

    /// Resets the state for the new stream that follows STARTTLS.
    pub fn restart(&mut self, id: XmppStreamId) {
        self.id = id;
        self.state = State::AwaitHeader;
        self.in_tls = true;
        self.requested_domain = None;
        self.client = ClientOffer::default();
    }

    pub(crate) fn requested_domain(&self) -> Option<&Domain> {
        self.requested_domain.as_ref()
    }

    /// The component that the client's header has named, until its handshake.
    pub(crate) const fn requested(&self) -> Option<&Component> {
        match &self.state {
            State::AwaitHandshake(component) => Some(component),
            _ => None,
        }
    }

    pub(crate) fn tls(&self) -> Option<&ListenerTls> {
        self.port.tls.as_ref()
    }

    /// Continues with the settings for the name in the client's header.
    pub(crate) fn configure(&mut self, config: Arc<ListenerConfig>) {
        self.config = config;
    }

    /// Ends the stream of a name that no secret can authenticate (contract L5).
    pub(crate) fn undeclared(&mut self) -> CloseFrame {
        let text = "No [[component]] declares this name";
        self.fail(StreamError::new(StreamCondition::HostUnknown, text))
    }

    /// Handles the client's header and returns the response header (contract S1).
    pub fn header(&mut self, header: &StreamHeader) -> Result<Bytes, CloseFrame> {
        let component = self.component_in(header)?;
        self.respond(header, component)
    }

    /// The first half of [`Self::header`]: checks the header, and returns the component it names.
    pub(crate) fn component_in(&mut self, header: &StreamHeader) -> Result<Component, CloseFrame> {
        if self.state != State::AwaitHeader {
            return Err(self.fail(out_of_order()));
        }
        let is_nameless = self.client.is_check && header.to.as_deref() == Some(ANY_NAME);
        let allowed = self.port.domains.as_ref().filter(|_| !is_nameless);
        let domain = match header::check(header, &self.config.hosts, allowed) {
            Ok(domain) => domain,
            Err(fault) => {
                self.requested_domain = fault.domain;
                return Err(self.fail(fault.error));
            }
        };
        self.requested_domain = Some(domain.clone());
        Ok(Component {
            domain,
            is_subdomain: header.is_subdomain,
            hidden: self.config.hidden_components,
        })
    }

    /// The second half of [`Self::header`].
    pub(crate) fn respond(
        &mut self,
        header: &StreamHeader,
        component: Component,
    ) -> Result<Bytes, CloseFrame> {
        let mut out = BytesMut::with_capacity(HEADER_CAPACITY);
        let required = self.offered_tls() == Some(TlsMode::StartTlsRequired);
        let features = self.offers_features(header);
        self.write_header(Some(&component.domain), features, &mut out);
        if features && !header.is_empty {
            write_features(required, &mut out);
        }
        if header.is_empty {
            out.put_slice(END);
            self.state = State::Closed;
            return Err(CloseFrame {
                bytes: out.freeze(),
                error: None,
            });
        }
        self.state = State::AwaitHandshake(component);
        Ok(out.freeze())
    }

    /// An XEP-0114 client without a version expects nothing before the handshake response, so it gets
    /// features only if TLS is required.
    fn offers_features(&self, header: &StreamHeader) -> bool {
        self.offered_tls().is_some_and(|mode| {
            mode == TlsMode::StartTlsRequired || header::expects_features(header.version.as_deref())
        })
    }

    /// Whether a plain login follows the response to `header`.
    pub(crate) fn precedes_plain_login(&self, header: &StreamHeader) -> bool {
        !(self.client.supports_resumption
            || self.client.is_check
            || header.is_empty
            || self.offers_features(header))
    }

    /// Must precede [`Self::respond`].
    pub(crate) const fn set_obstacle(&mut self, obstacle: Option<LoginObstacle>) {
        self.obstacle = obstacle;
    }

    /// Verifies the first element as a handshake against `secrets` (contract S5). `element` must be
    /// self-contained (contract X5). A name without a secret gets the same error as a wrong secret.
    pub fn handshake(
        &mut self,
        element: &[u8],
        secrets: &Secrets,
    ) -> Result<Authenticated, CloseFrame> {
        let State::AwaitHandshake(component) = &self.state else {
            return Err(self.fail(out_of_order()));
        };
        let component = component.clone();
        let text = text_of_handshake(element);
        if text.is_some() && self.offered_tls() == Some(TlsMode::StartTlsRequired) {
            return Err(self.fail(StreamError::new(
                StreamCondition::PolicyViolation,
                "This port requires TLS: ask for it with <starttls/> before the handshake \
                 (RFC 6120 section 5)",
            )));
        }
        let Some(text) = text else {
            return Err(self.fail(not_authorized(
                "The first element must be <handshake/> (XEP-0114 section 3)",
            )));
        };
        let candidates = secrets.candidates_for(&component, &self.config.hosts);
        let secret = match verify(&self.id, &candidates, &text) {
            DigestCheck::Valid(secret) => secret,
            DigestCheck::NotLowerCase => {
                return Err(self.fail(not_authorized(
                    "The handshake must be in lower-case hexadecimal (XEP-0114 section 3)",
                )));
            }
            DigestCheck::Wrong => {
                return Err(self.fail(not_authorized(
                    "The handshake is not the SHA-1 of stream id and secret: check the secret",
                )));
            }
        };
        self.state = State::Registering(component.clone());
        Ok(Authenticated { component, secret })
    }

    /// Like [`Self::handshake`], but any of `secrets` is valid.
    pub(crate) fn handshake_with_any(
        &mut self,
        element: &[u8],
        secrets: &[Secret],
    ) -> Result<Authenticated, CloseFrame> {
        let text = text_of_handshake(element).unwrap_or_default();
        let secret = proven(&self.id, secrets, &text).cloned();
        self.handshake(element, &secret.map(Secrets::from).unwrap_or_default())
    }

    /// Whether the first element is `<starttls/>`, and TLS is on offer (RFC 6120 §5.4.2.1).
    pub fn wants_tls(&self, element: &[u8]) -> bool {
        self.may_start_tls()
            && Tree::read(element).is_some_and(|element| element.is("starttls", TLS))
    }

    /// Accepts STARTTLS and returns `<proceed/>`. The next byte after it belongs to TLS.
    ///
    /// `ahead` is the input that followed the request. It is unauthenticated plain text, so the
    /// caller must discard it. Anything but keepalive whitespace ends the stream.
    pub fn start_tls(&mut self, ahead: &[u8]) -> Result<&'static [u8], CloseFrame> {
        if !self.may_start_tls() {
            return Err(self.fail(out_of_order()));
        }
        if ahead.iter().any(|byte| !byte.is_ascii_whitespace()) {
            return Err(self.fail(StreamError::new(
                StreamCondition::PolicyViolation,
                "Nothing may follow <starttls/> before <proceed/> (RFC 6120 section 5.4.2.3)",
            )));
        }
        self.state = State::AwaitTls;
        Ok(PROCEED)
    }

    /// Handles the registrar's result. Returns the handshake response, which must be written first
    /// and on its own (contract S6).
    pub fn registered(
        &mut self,
        outcome: Result<(), RegisterError>,
    ) -> Result<&'static [u8], CloseFrame> {
        if !matches!(self.state, State::Registering(_)) {
            return Err(self.fail(out_of_order()));
        }
        match outcome {
            Ok(()) => {
                self.state = State::Open;
                Ok(HANDSHAKE)
            }
            Err(RegisterError::Conflict(text)) => {
                Err(self.fail(StreamError::new(StreamCondition::Conflict, text)))
            }
            Err(RegisterError::Unavailable(text)) => {
                Err(self.fail(StreamError::new(StreamCondition::ResourceConstraint, text)))
            }
        }
    }

    /// Ends the stream after invalid or forbidden XML (contract X1 to X3, S9).
    pub fn xml_error(&mut self, error: &XmlError) -> CloseFrame {
        let text = match error.kind {
            XmlErrorKind::LooksLike(Protocol::Tls) => {
                let here = match self.offered_tls() {
                    Some(_) => "on this port TLS begins after <starttls/>",
                    None if self.in_tls => "TLS is already active",
                    None => "this port speaks XMPP without TLS",
                };
                format!("{error}: {here}")
            }
            XmlErrorKind::LooksLike(Protocol::Http) => {
                format!("{error}: this port speaks XMPP for components (XEP-0114)")
            }
            XmlErrorKind::LooksLike(Protocol::Proxy) => {
                format!("{error}: this listener has no proxy_protocol = true")
            }
            _ => error.to_string(),
        };
        self.fail(StreamError::new(error.kind.condition(), text))
    }

    /// Ends the stream after the component has closed it, or has stopped sending.
    pub fn end(&mut self) -> CloseFrame {
        let bytes = match self.state {
            State::AwaitHeader | State::AwaitTls | State::Closed => Bytes::new(),
            _ => Bytes::from_static(END),
        };
        self.state = State::Closed;
        CloseFrame { bytes, error: None }
    }

    /// Ends a negotiation that has exceeded `state_timeout` (contract S7).
    pub fn timeout(&mut self) -> CloseFrame {
        let error = match self.state {
            State::Registering(_) => StreamError::new(
                StreamCondition::ResourceConstraint,
                "The cluster has not confirmed the registration in time",
            ),
            _ => StreamError::new(
                StreamCondition::ConnectionTimeout,
                "Stream negotiation timed out",
            ),
        };
        self.fail(error)
    }

    /// Ends a connection without a valid PROXY header (contract L). The error tells a component
    /// that bypasses the proxy why it is refused.
    pub(crate) fn proxy_refused(&mut self, fault: &ProxyFault) -> CloseFrame {
        self.fail(StreamError::new(
            StreamCondition::PolicyViolation,
            fault.to_string(),
        ))
    }

    /// Ends a stream that has exceeded the byte limit before authentication (contract S7).
    pub fn flooded(&mut self) -> CloseFrame {
        self.fail(StreamError::new(
            StreamCondition::PolicyViolation,
            "Too many bytes before the handshake",
        ))
    }

    /// Ends the stream on the node's initiative.
    pub(crate) fn close(&mut self, reason: CloseReason) -> CloseFrame {
        match reason.stream_error() {
            Some(error) => self.fail(error),
            None => self.end(),
        }
    }

    /// Ends the stream with `error`, preceded by a header if none was sent yet. Its `from` is the
    /// requested name, or else the first served host: RFC 6120 §4.9.1.3 leaves the choice to the
    /// server.
    pub(crate) fn fail(&mut self, error: StreamError) -> CloseFrame {
        let mut out = BytesMut::new();
        match self.state {
            State::AwaitHeader => {
                let from = self
                    .requested_domain
                    .as_ref()
                    .or_else(|| self.config.hosts.first());
                self.write_header(from, false, &mut out);
            }
            State::AwaitTls | State::Closed => {
                return CloseFrame {
                    bytes: Bytes::new(),
                    error: None,
                };
            }
            _ => {}
        }
        self.state = State::Closed;
        error.write(&mut out);
        out.put_slice(END);
        CloseFrame {
            bytes: out.freeze(),
            error: Some(error),
        }
    }

    fn may_start_tls(&self) -> bool {
        let awaited = matches!(self.state, State::AwaitHandshake(_));
        awaited && self.offered_tls().is_some()
    }

    /// The STARTTLS mode, if TLS is configured and not yet active.
    fn offered_tls(&self) -> Option<TlsMode> {
        let tls = self.tls().filter(|_| !self.in_tls);
        tls.map(|tls| tls.mode)
    }

    /// Writes `version` only if features follow (RFC 6120 §4.7.5), because XEP-0114 has none
    /// (contract S1).
    fn write_header(&self, from: Option<&Domain>, features: bool, out: &mut BytesMut) {
        out.put_slice(b"<?xml version='1.0'?><stream:stream xmlns='");
        out.put_slice(COMPONENT_ACCEPT.as_bytes());
        out.put_slice(b"' xmlns:stream='");
        out.put_slice(STREAMS.as_bytes());
        if let Some(from) = from {
            out.put_slice(b"' from='");
            escape(from.as_str(), out);
        }
        if self.client.supports_resumption {
            let (size, timeout) = (self.config.max_stanza_size, self.config.write_timeout);
            let terms = format!(
                "' resumption='1' revision='1' causes='1' checks='1' history='1' \
                 heartbeats='1' max_stanza_size='{size}' write_timeout='{}",
                timeout.as_millis()
            );
            out.put_slice(terms.as_bytes());
            if self.config.conflict != ConflictBehaviour::Disconnect {
                out.put_slice(b"' duplicates='1");
            }
            if let Some(obstacle) = self.obstacle {
                out.put_slice(b"' lacks='");
                out.put_slice(<&str>::from(obstacle).as_bytes());
            }
        }
        out.put_slice(b"' id='");
        out.put_slice(self.id.as_str().as_bytes());
        out.put_slice(match features {
            true => b"' version='1.0'>",
            false => b"'>",
        });
    }
}

/// What a client sent before its handshake.
#[derive(Debug)]
pub(crate) enum ResumptionRequest {
    Enable,
    /// `<enable/>` without `resume='true'`, which is not supported.
    AcksOnly,
    /// `None` if the token is malformed.
    Resume(Option<ResumeToken>),
    Release(Option<ResumeToken>),
}

impl ResumptionRequest {
    pub(crate) const fn is_resume(&self) -> bool {
        matches!(self, Self::Resume(_))
    }
}

// === resumption (`docs/internals/resumption.md`) ===

impl ComponentStream {
    /// Looks for `resumption='1'` in the bytes of the client's header. Must precede
    /// [`Self::header`].
    pub(crate) fn note_header(&mut self, header: &[u8]) {
        let tag = start_tag(header);
        let value = |name| Some(tag.as_ref()?.try_get_attribute(name).ok()??.value);
        let has = |name| value(name).is_some_and(|it| it == "1");
        let client = &mut self.client;
        client.supports_resumption = has("resumption");
        client.runs_command = client.supports_resumption && has("command");
        client.sends_heartbeats = client.runs_command && has("heartbeats");
        let lease_key = client
            .supports_resumption
            .then(|| value("leases"))
            .flatten();
        client.lease_key = lease_key.map(Cow::into_owned);
        client.is_check = has(CHECK_FLAG);
    }

    /// Whether this is a check that any component's secret passes.
    pub(crate) fn is_nameless_check(&self) -> bool {
        self.client.is_check && self.requested_domain().map(Domain::as_str) == Some(ANY_NAME)
    }

    /// Ends a check whose secret is valid. Neither outcome is the client's fault.
    pub(crate) fn checked(&mut self, is_isolated: bool) -> CloseFrame {
        let bytes = match is_isolated {
            true => {
                let (condition, text) = (StreamCondition::ResourceConstraint, "No quorum");
                self.fail(StreamError::new(condition, text)).bytes
            }
            false => {
                let checked = format!("<checked xmlns='{RS}'/>");
                [checked.as_bytes(), &self.end().bytes].concat().into()
            }
        };
        CloseFrame { bytes, error: None }
    }

    /// The key of the connection whose leases the client asks for, unless it must start TLS first.
    pub(crate) fn lease_key(&self) -> Option<&str> {
        let needs_tls = self.offered_tls() == Some(TlsMode::StartTlsRequired);
        self.client.lease_key.as_deref().filter(|_| !needs_tls)
    }

    /// The request in the first element, if it is one.
    pub(crate) fn resumption_request(&mut self, element: &[u8]) -> Option<ResumptionRequest> {
        let element = self
            .client
            .supports_resumption
            .then(|| Tree::read(element))??;
        self.client.rooms = element.attribute("rooms").map(str::to_owned);
        match (element.namespace(), element.name()) {
            (SM, "enable") => Some(match element.attribute("resume") {
                Some("true" | "1") => ResumptionRequest::Enable,
                _ => ResumptionRequest::AcksOnly,
            }),
            (SM, "resume") => Some(ResumptionRequest::Resume(
                element.attribute("previd").and_then(ResumeToken::from_hex),
            )),
            (RS, "release") => Some(ResumptionRequest::Release(
                element.attribute("previd").and_then(ResumeToken::from_hex),
            )),
            _ => None,
        }
    }

    /// What to ask the registrar for, once the client is authenticated.
    pub(crate) fn resumption(
        &mut self,
        request: Option<&ResumptionRequest>,
    ) -> Result<Option<Resumption>, CloseFrame> {
        let (condition, text) = match request {
            None | Some(ResumptionRequest::AcksOnly) => return Ok(None),
            Some(ResumptionRequest::Resume(Some(token))) => {
                return Ok(Some(Resumption::Resume(token.clone())));
            }
            Some(ResumptionRequest::Release(Some(token))) => {
                return Ok(Some(Resumption::Release(token.clone())));
            }
            Some(ResumptionRequest::Release(None)) => (
                StreamCondition::Conflict,
                "The previd of <release/> must be a token of 64 hexadecimal digits",
            ),
            Some(ResumptionRequest::Resume(None)) => (
                StreamCondition::Conflict,
                "The previd of <resume/> must be a token of 64 hexadecimal digits",
            ),
            Some(ResumptionRequest::Enable) => match ResumeToken::random() {
                Ok(token) => return Ok(Some(Resumption::Enable(token))),
                Err(_) => (
                    StreamCondition::InternalServerError,
                    "No random numbers for a resumption token",
                ),
            },
        };
        Err(self.fail(StreamError::new(condition, text)))
    }

    /// Like [`Self::registered`], with the response to `request`.
    pub(crate) fn admitted(
        &mut self,
        outcome: Result<Admission, RegisterError>,
        request: Option<&ResumptionRequest>,
        arrival: &Arrival,
    ) -> Result<(Admission, Cow<'static, [u8]>), CloseFrame> {
        if outcome == Ok(Admission::UplinkDown) {
            let text = LoginObstacle::Uplink.text();
            let condition = match arrival.resumption {
                Some(_) => StreamCondition::ResourceConstraint,
                None => StreamCondition::PolicyViolation,
            };
            return Err(self.fail(StreamError::new(condition, text)));
        }
        if outcome == Ok(Admission::Released) {
            let mut close_frame = self.end();
            let released = format!("<released xmlns='{RS}'/>");
            close_frame.bytes = [released.as_bytes(), &close_frame.bytes].concat().into();
            return Err(close_frame);
        }
        let granted = arrival.resumption.as_ref();
        let granted = granted.filter(|_| outcome == Ok(Admission::Resumable));
        let outcome = match outcome {
            Ok(_) if granted.is_none() && request.is_some_and(ResumptionRequest::is_resume) => Err(
                RegisterError::Conflict("the instance cannot be resumed".to_owned()),
            ),
            outcome => outcome.map(drop),
        };
        let handshake = self.registered(outcome)?;
        let response = match granted {
            Some(Resumption::Enable(token)) => format!(
                "<enabled xmlns='{SM}' id='{}' resume='true' max='{}'/>",
                token.to_hex(),
                // XEP-0198's schema forbids zero.
                self.config.hold.as_secs().max(1)
            ),
            Some(Resumption::Resume(token)) => {
                format!("<resumed xmlns='{SM}' previd='{}' h='0'/>", token.to_hex())
            }
            _ if request.is_some() => format!("<failed xmlns='{SM}'/>"),
            _ => return Ok((Admission::Plain, handshake.into())),
        };
        let admission = granted.map_or(Admission::Plain, |_| Admission::Resumable);
        Ok((admission, [handshake, response.as_bytes()].concat().into()))
    }
}

fn write_features(required: bool, out: &mut BytesMut) {
    out.put_slice(b"<stream:features><starttls xmlns='urn:ietf:params:xml:ns:xmpp-tls'");
    out.put_slice(match required {
        true => b"><required/></starttls></stream:features>",
        false => b"/></stream:features>",
    });
}

fn not_authorized(text: &'static str) -> StreamError {
    StreamError::new(StreamCondition::NotAuthorized, text)
}

/// A method was called in the wrong state. That is a bug in this crate, not in the component.
fn out_of_order() -> StreamError {
    StreamError::new(
        StreamCondition::InternalServerError,
        "The stream is in another state",
    )
}
