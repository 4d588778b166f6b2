//! One attempt to reach a node. [`open`] exchanges headers and registers nothing, so several can
//! run at once. [`handshake`] then registers or resumes an instance, [`release`] removes it, or
//! [`check`] only proves a secret.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error as TlsError};

use super::node::ConfiguredNode;
use crate::client::{ClientHandshake, HandshakeReply};
use crate::component::{RS, check_element};
use crate::connector::failure::StreamFailure;
use crate::connector::header::{ComponentHeader, NOT_SWITCHYARD, NodeCapabilities, OLD_NODE};
use crate::connector::session::{AcceptedStream, SM};
use crate::guard::Secret;
use crate::port::sockets;
use crate::system::{SocketOption, TcpStream, dial};
use crate::timers::{COMMIT_TIMEOUT, OPEN_TIMEOUT, RENEWAL_TIMEOUT};
use crate::wire::{DialError, Initiator, NegotiationTimeouts, TlsFailure, Transport, with_tcp};
use crate::xmpp::Tree;
use crate::xmpp::xml::{Limits, STREAMS};

pub(in crate::connector) const TIMED_OUT: &str = "timed out without a response";
const NOT_A_LISTENER: &str =
    "this is not a component listener: --node needs the port of a [[listen.component]]";
const NEEDS_CERTIFICATE: &str = "this port requires a client certificate, as the peer port does: \
                                 --node needs the port of a [[listen.component]] with \
                                 verify_mode = 'none'";

const STARTTLS: &str = "urn:ietf:params:xml:ns:xmpp-tls";

/// A stream that is ready for the handshake.
pub(in crate::connector) struct OpenedStream {
    pub(in crate::connector) node: Arc<ConfiguredNode>,
    pub(in crate::connector) address: SocketAddr,
    conversation: Initiator,
    handshake: ClientHandshake,
    pub(in crate::connector) capabilities: NodeCapabilities,
}

impl OpenedStream {
    /// The next element that arrives before `deadline`.
    pub(super) async fn element(&mut self, deadline: Instant) -> Result<Tree, AttemptError> {
        self.conversation.set_timeouts(until(deadline));
        next_element(&mut self.conversation).await
    }

    /// Ends the stream without a handshake.
    pub(in crate::connector) async fn close(mut self) {
        let end_tag = self.handshake.end_tag();
        let _best_effort = self.conversation.write(end_tag.as_bytes()).await;
    }
}

/// A stream that a node has accepted.
pub(in crate::connector) struct AcceptedConnection {
    pub(in crate::connector) transport: Transport,
    pub(in crate::connector) accepted: AcceptedStream,
}

#[derive(Debug)]
pub(in crate::connector) enum AttemptError {
    /// Another node or a later attempt may succeed.
    Failed(String),
    /// Like [`Self::Failed`], but this node cannot be used until an operator changes something.
    Misconfigured(String),
    TimedOut,
    /// A stream error that a later attempt on this node would get again. From a search, it is final.
    Refused(StreamFailure),
}

impl AttemptError {
    /// Logs a failure and adds the node to its text. A timeout becomes [`Self::Failed`].
    pub(in crate::connector) fn reported(
        self,
        node: &ConfiguredNode,
        address: Option<SocketAddr>,
    ) -> Self {
        match self {
            Self::Failed(cause) | Self::Misconfigured(cause) => {
                Self::Failed(node.report(address, &cause))
            }
            Self::TimedOut => Self::Failed(node.report(address, TIMED_OUT)),
            refused @ Self::Refused(_) => refused,
        }
    }
}

impl From<DialError> for AttemptError {
    fn from(error: DialError) -> Self {
        match error {
            DialError::TimedOut => Self::TimedOut,
            // With TLS 1.3, this alert arrives after the handshake.
            DialError::Lost(cause) if cause.ends_with("CertificateRequired") => {
                Self::Misconfigured(NEEDS_CERTIFICATE.to_owned())
            }
            DialError::Lost(cause) | DialError::Tls(cause) | DialError::Refused(cause) => {
                Self::Failed(cause)
            }
        }
    }
}

impl From<TlsFailure> for AttemptError {
    fn from(failure: TlsFailure) -> Self {
        match failure {
            TlsFailure::TimedOut => Self::TimedOut,
            TlsFailure::Refused(
                TlsError::InvalidCertificate(
                    CertificateError::UnknownIssuer | CertificateError::BadSignature,
                ),
                _,
            ) => Self::Misconfigured(
                "TLS failed: the peer's certificate is not from a CA in --ca: replace that file \
                 with the nodes' current CA (switchyard cluster ca)"
                    .to_owned(),
            ),
            TlsFailure::Refused(
                TlsError::AlertReceived(AlertDescription::CertificateRequired),
                _,
            ) => Self::Misconfigured(NEEDS_CERTIFICATE.to_owned()),
            failure @ TlsFailure::Refused(..) => {
                Self::Misconfigured(format!("TLS failed: {failure}"))
            }
            failure => Self::Failed(format!("TLS failed: {failure}")),
        }
    }
}

pub(in crate::connector) async fn open(
    node: Arc<ConfiguredNode>,
    address: SocketAddr,
    header: Arc<ComponentHeader>,
) -> Result<OpenedStream, AttemptError> {
    open_by(node, address, header, Instant::now() + OPEN_TIMEOUT).await
}

pub(super) async fn open_by(
    node: Arc<ConfiguredNode>,
    address: SocketAddr,
    header: Arc<ComponentHeader>,
    deadline: Instant,
) -> Result<OpenedStream, AttemptError> {
    let transport = match &node.address.tls {
        None => Transport::tcp(connect(address, deadline).await?),
        Some((config, name)) => {
            let tls = |socket| Transport::dial_tls(socket, config.clone(), name.clone(), deadline);
            // Only an attempt shows which of the two a listener expects. A failure resets the
            // choice.
            let direct = match node.uses_starttls.swap(false, Ordering::Relaxed) {
                true => None,
                false => match tls(connect(address, deadline).await?).await {
                    Err(TlsFailure::NotTls(_)) => None,
                    direct => Some(direct?),
                },
            };
            match direct {
                Some(transport) => transport,
                None => {
                    let socket = request_tls(address, &header, deadline).await?;
                    node.uses_starttls.store(true, Ordering::Relaxed);
                    tls(socket).await?
                }
            }
        }
    };
    let mut conversation = new_conversation(transport, deadline);
    let exchanged = exchange_headers(&mut conversation, &header).await;
    let (handshake, capabilities) = exchanged.map_err(|mut error| {
        if let AttemptError::Failed(cause) | AttemptError::Misconfigured(cause) = &mut error
            && node.address.tls.is_none()
        {
            cause.push_str(" (a listener with TLS needs --ca, and the peer port never works)");
        }
        error
    })?;
    // A node that refuses the connection sends its error in the same write.
    let is_refusal = conversation.buffer.as_slice().starts_with(b"<stream:error");
    if capabilities.is_outdated && !capabilities.is_foreign && !is_refusal {
        return Err(AttemptError::Misconfigured(OLD_NODE.to_owned()));
    }
    Ok(OpenedStream {
        node,
        address,
        conversation,
        handshake,
        capabilities,
    })
}

/// Resumes the instance of `token` with the text of its last `<rooms/>`, or registers a new one.
pub(super) async fn handshake(
    mut opened: OpenedStream,
    secret: Secret,
    (token, rooms): (Option<String>, String),
    timeout: Duration,
) -> Result<AcceptedConnection, AttemptError> {
    let deadline = Instant::now() + timeout;
    opened.conversation.set_timeouts(until(deadline));
    let outcome = negotiate(&mut opened, &secret, token, &rooms).await;
    let conversation = opened.conversation;
    match outcome {
        Ok(token) => Ok(AcceptedConnection {
            transport: conversation.transport,
            accepted: AcceptedStream {
                framer: conversation.framer,
                input: conversation.buffer.as_slice().to_vec(),
                token,
                capabilities: opened.capabilities,
            },
        }),
        Err(AttemptError::TimedOut) => {
            reset(conversation.transport);
            Err(AttemptError::TimedOut)
        }
        Err(error) => Err(error),
    }
}

/// Removes the instance of `token`.
pub(in crate::connector) async fn release(
    mut opened: OpenedStream,
    secret: &Secret,
    token: &str,
) -> Result<(), AttemptError> {
    let unsupported = || AttemptError::Failed("this node cannot release an instance".to_owned());
    let conversation = &mut opened.conversation;
    conversation.set_timeouts(until(Instant::now() + COMMIT_TIMEOUT));
    if !opened.capabilities.has_resumption {
        return Err(unsupported());
    }
    let handshake = opened.handshake.request(secret);
    let request = format!("<release xmlns='{RS}' previd='{token}'/>{handshake}");
    conversation.write(request.as_bytes()).await?;
    let is_released = next_element(conversation).await?.is("released", RS);
    is_released.then_some(()).ok_or_else(unsupported)
}

/// Proves `secret` on the stream of a check, and gives the node this connector's id and problem.
pub(in crate::connector) async fn check(
    mut opened: OpenedStream,
    secret: &Secret,
    (id, problem): (&str, Option<&str>),
) -> Result<(), AttemptError> {
    let conversation = &mut opened.conversation;
    conversation.set_timeouts(until(Instant::now() + OPEN_TIMEOUT));
    let request = check_element(id, problem) + &opened.handshake.request(secret);
    conversation.write(request.as_bytes()).await?;
    let response = next_element(conversation).await?;
    opened.close().await;
    let unexpected = || AttemptError::Failed("unexpected response to the check".to_owned());
    let is_checked = response.is("checked", RS);
    is_checked.then_some(()).ok_or_else(unexpected)
}

/// Resumes the instance of `token` only for its lease, and stays while the node renews that. It
/// acknowledges no stanza, so all of them bounce.
pub(in crate::connector) async fn keep_lease(
    mut opened: OpenedStream,
    secret: &Secret,
    token: &str,
) -> Result<Infallible, AttemptError> {
    let renewal = || until(Instant::now() + RENEWAL_TIMEOUT);
    opened.conversation.set_timeouts(renewal());
    negotiate(&mut opened, secret, Some(token.to_owned()), "").await?;
    loop {
        opened.conversation.set_timeouts(renewal());
        while !next_element(&mut opened.conversation).await?.is("run", RS) {}
    }
}

/// Returns the instance's token, if it has one.
async fn negotiate(
    opened: &mut OpenedStream,
    secret: &Secret,
    token: Option<String>,
    rooms: &str,
) -> Result<Option<String>, AttemptError> {
    let unexpected = || AttemptError::Failed("unexpected response to the handshake".to_owned());
    let conversation = &mut opened.conversation;
    let request = match (&token, opened.capabilities.has_resumption) {
        (None, false) => String::new(),
        (None, true) => format!("<enable xmlns='{SM}' resume='true' rooms=''/>"),
        (Some(token), true) => {
            format!("<resume xmlns='{SM}' previd='{token}' h='0' rooms='{rooms}'/>")
        }
        (Some(_), false) if opened.capabilities.is_foreign => {
            return Err(AttemptError::Misconfigured(NOT_SWITCHYARD.to_owned()));
        }
        // Only the error of a refusal can follow.
        (Some(_), false) => {
            return Err(next_element(conversation)
                .await
                .err()
                .unwrap_or_else(unexpected));
        }
    };
    let handshake = opened.handshake.request(secret);
    let request = format!("{request}{handshake}");
    conversation.write(request.as_bytes()).await?;
    let reply = next_element(conversation).await?;
    if ClientHandshake::classify(&reply) != HandshakeReply::Accepted {
        return Err(unexpected());
    }
    if !opened.capabilities.has_resumption {
        return Ok(None);
    }
    let response = next_element(conversation).await?;
    let is_token = |id: &&str| id.bytes().all(|it| it.is_ascii_alphanumeric());
    match (response.namespace(), response.name(), &token) {
        (SM, "resumed", Some(_)) => Ok(token),
        (SM, "failed", None) => Ok(None),
        (SM, "enabled", None) => {
            let id = response.attribute("id").filter(is_token);
            Ok(Some(id.ok_or_else(unexpected)?.to_owned()))
        }
        _ => Err(unexpected()),
    }
}

/// Closes a connection so that the node discards its unread input.
pub(in crate::connector) fn reset(transport: Transport) {
    let _best_effort = with_tcp(&transport.writing, |socket| {
        socket.set(SocketOption::ResetOnClose)
    });
    // A write half that is dropped alone sends FIN first.
    drop(transport.into_tcp());
}

/// The next element other than stream features. Fails on a stream error.
async fn next_element(conversation: &mut Initiator) -> Result<Tree, AttemptError> {
    loop {
        let element = checked(conversation.element().await?)?;
        if !element.is("features", STREAMS) {
            return Ok(element);
        }
    }
}

fn checked(element: Tree) -> Result<Tree, AttemptError> {
    if ClientHandshake::classify(&element) != HandshakeReply::StreamError {
        return Ok(element);
    }
    Err(match StreamFailure::read(&element) {
        failure if failure.is_temporary() => AttemptError::Failed(failure.to_string()),
        failure => AttemptError::Refused(failure),
    })
}

async fn connect(address: SocketAddr, deadline: Instant) -> Result<TcpStream, AttemptError> {
    let connected = dial(address, deadline.saturating_duration_since(Instant::now())).await;
    let socket = connected.map_err(|error| match error.kind() {
        ErrorKind::TimedOut => AttemptError::TimedOut,
        _ => AttemptError::Failed(error.to_string()),
    })?;
    // No write timeout: a node may apply backpressure for any time.
    let _best_effort = sockets::set_options(socket.socket(), Duration::ZERO);
    Ok(socket)
}

/// Negotiates STARTTLS. The next byte on the socket belongs to TLS.
async fn request_tls(
    address: SocketAddr,
    header: &ComponentHeader,
    deadline: Instant,
) -> Result<TcpStream, AttemptError> {
    let no_tls =
        || AttemptError::Misconfigured("the listener offers no TLS, which --ca requires".into());
    let socket = connect(address, deadline).await?;
    let mut conversation = new_conversation(Transport::tcp(socket), deadline);
    conversation
        .write(header.open_before_tls().as_bytes())
        .await?;
    let response = conversation.header().await?;
    // Without a version, only a stream error can follow.
    if response.version.is_none() && conversation.buffer.as_slice().is_empty() {
        return Err(no_tls());
    }
    let features = checked(conversation.element().await?)?;
    features.child("starttls", STARTTLS).ok_or_else(no_tls)?;
    let request = format!("<starttls xmlns='{STARTTLS}'/>");
    conversation.write(request.as_bytes()).await?;
    if !checked(conversation.element().await?)?.is("proceed", STARTTLS) {
        return Err(no_tls());
    }
    conversation.transport.into_tcp().ok_or_else(no_tls)
}

fn new_conversation(transport: Transport, deadline: Instant) -> Initiator {
    let limits = Limits {
        features: true,
        ..Limits::forwarded()
    };
    Initiator::new(transport, limits, until(deadline))
}

fn until(deadline: Instant) -> NegotiationTimeouts {
    NegotiationTimeouts {
        response: deadline.saturating_duration_since(Instant::now()),
        deadline,
    }
}

/// Returns the handshake, which has the stream id, and the node's capabilities.
async fn exchange_headers(
    conversation: &mut Initiator,
    own: &ComponentHeader,
) -> Result<(ClientHandshake, NodeCapabilities), AttemptError> {
    let not_a_listener = || AttemptError::Misconfigured(NOT_A_LISTENER.to_owned());
    conversation.write(own.open().as_bytes()).await?;
    let header = loop {
        let read = conversation
            .framer
            .read_header(conversation.buffer.as_slice());
        match read.map_err(|_| not_a_listener())? {
            Some(header) => break header,
            None => conversation.read().await?,
        }
    };
    let bytes = conversation.buffer.split_to(header.len);
    let mut handshake = own.handshake();
    handshake
        .read_header(&header)
        .map_err(|_| not_a_listener())?;
    Ok((handshake, NodeCapabilities::read(&bytes)))
}
