//! Outgoing connections to remote servers (contract F4, F5). This file drives the negotiation that
//! `stream.rs` decides, and [`Established`] then sends the stanzas.

mod established;
mod stream;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

use super::dialback::{Claim, DialbackSecret, Verdict};
use super::protocol::END;
use crate::guard::LimiterKey;
use crate::port::sockets;
use crate::system::TcpStream;
use crate::tls::TlsMode;
use crate::wire::{DialError, Initiator, NegotiationTimeouts, Transport};
use crate::xmpp::Domain;
use crate::xmpp::xml::{Framer, Limits};

pub use established::{Established, StreamEnd, StreamTimings};
pub use stream::{OutgoingAction, OutgoingNegotiation, ServerFeatures, StreamPurpose};

/// The longest element that a server may send, in bytes.
const MAX_ELEMENT_SIZE: u32 = 64 * 1024;

/// Outgoing connections are charged to their local domain (contract F9).
impl LimiterKey for Domain {}

/// The parameters of a connection to a remote server.
#[derive(Debug, Clone)]
pub struct Dial {
    /// The local domain.
    pub own: Domain,
    /// The domain that the remote server must serve.
    pub remote: Domain,
    /// When TLS begins.
    pub mode: TlsMode,
    /// The TLS configuration.
    pub tls: Arc<ClientConfig>,
    /// The server name for the TLS handshake.
    pub name: ServerName<'static>,
    /// Whether `tls` presents a certificate for `own`.
    pub has_certificate: bool,
    /// The time limit for each response, except the dialback verdict.
    pub state_timeout: Duration,
    /// The connection is aborted if the server reads nothing for this long.
    pub write_timeout: Duration,
    /// The deadline for the whole negotiation.
    pub deadline: Instant,
}

/// Asks the authoritative server on `socket` to verify the key of `claim`.
///
/// # Errors
///
/// If the server gives no verdict.
pub async fn verify_dialback_on(
    socket: TcpStream,
    dial: &Dial,
    claim: Claim,
) -> Result<Verdict, DialError> {
    let (mut initiator, step) =
        negotiate(socket, dial, StreamPurpose::Verify(claim), dial.deadline).await?;
    // The verdict stands even if this write fails.
    let _best_effort = initiator.write(END).await;
    match step {
        OutgoingAction::Verdict(verdict) => Ok(verdict),
        _ => Err(DialError::Lost(
            "the server sent an unexpected reply".to_owned(),
        )),
    }
}

async fn negotiate(
    socket: TcpStream,
    dial: &Dial,
    purpose: StreamPurpose,
    verdict_deadline: Instant,
) -> Result<(Initiator, OutgoingAction), DialError> {
    if let Err(error) = sockets::set_options(socket.socket(), dial.write_timeout) {
        tracing::debug!(%error, "Socket options not set");
    }
    let mut stream = OutgoingNegotiation::new(
        dial.own.clone(),
        dial.remote.clone(),
        purpose,
        dial.mode,
        dial.has_certificate,
    );
    let transport = match dial.mode {
        TlsMode::Tls => start_tls(socket, dial).await?,
        _ => Transport::tcp(socket),
    };
    let mut initiator = Initiator::new(transport, limits(), dial.timeouts());
    loop {
        initiator.write(&stream.open()).await?;
        let header = initiator.header().await?;
        let mut step = stream.header(&header)?;
        loop {
            match step {
                OutgoingAction::Wait => {
                    if stream.awaits_verdict() {
                        initiator.set_timeouts(NegotiationTimeouts {
                            response: verdict_deadline.saturating_duration_since(Instant::now()),
                            deadline: verdict_deadline,
                        });
                    }
                    let element = initiator.element().await;
                    let element = element.map_err(|error| stream.explain(error))?;
                    step = stream.handle_element(&element)?;
                }
                OutgoingAction::Write(bytes) => {
                    initiator.write(&bytes).await?;
                    step = OutgoingAction::Wait;
                }
                OutgoingAction::StartTls => {
                    // Input from before TLS is discarded, because an attacker may have injected it.
                    let lost =
                        || DialError::Lost("the connection was lost during STARTTLS".to_owned());
                    let socket = initiator.transport.into_tcp().ok_or_else(lost)?;
                    let transport = start_tls(socket, dial).await?;
                    initiator = Initiator::new(transport, limits(), dial.timeouts());
                    stream.secured();
                    break;
                }
                OutgoingAction::Restart => {
                    initiator.framer = Framer::new(limits());
                    break;
                }
                OutgoingAction::Open(..) | OutgoingAction::Verdict(_) => {
                    return Ok((initiator, step));
                }
            }
        }
    }
}

async fn start_tls(socket: TcpStream, dial: &Dial) -> Result<Transport, DialError> {
    let (tls, name) = (Arc::clone(&dial.tls), dial.name.clone());
    let dialled = Transport::dial_tls(socket, tls, name, dial.timeouts().response_deadline()).await;
    dialled.map_err(|failure| DialError::Tls(failure.to_string()))
}

/// The receiving server sends no stanzas, so small limits suffice.
fn limits() -> Limits {
    Limits {
        max_stanza_size: MAX_ELEMENT_SIZE,
        features: true,
        ..Limits::default()
    }
}

impl Dial {
    /// Opens a stream on `socket`, and authenticates `own` on it. The dialback verdict may take until
    /// `verdict_deadline`, because the remote server has to connect back first, and ejabberd spends 10 s
    /// on each of our addresses that is down.
    ///
    /// # Errors
    ///
    /// If the connection, TLS or authentication fails or times out.
    pub async fn open_on(
        &self,
        socket: TcpStream,
        secret: DialbackSecret,
        verdict_deadline: Instant,
    ) -> Result<Established, DialError> {
        let (initiator, step) =
            negotiate(socket, self, StreamPurpose::Write(secret), verdict_deadline).await?;
        match step {
            OutgoingAction::Open(offers, proof) => Ok(Established {
                proof,
                transport: initiator.transport,
                framer: initiator.framer,
                buffer: initiator.buffer,
                offers,
                on_bounce: None,
            }),
            _ => Err(DialError::Lost(
                "the server sent an unexpected reply".to_owned(),
            )),
        }
    }

    const fn timeouts(&self) -> NegotiationTimeouts {
        NegotiationTimeouts {
            response: self.state_timeout,
            deadline: self.deadline,
        }
    }
}
