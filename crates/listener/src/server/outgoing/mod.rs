//! Servers that are dialled: ours are proven to them, and what is for them is written (contract F4, F5).
//!
//! - `stream`: what is said on the way, as a state machine; `dial`: exchanges it; `established`: what follows

mod established;
mod stream;

use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

use super::dialback::{Claim, DialbackSecret, Verdict};
use super::protocol::END;
use crate::port::sockets;
use crate::tls::TlsMode;
use crate::wire::{Conversation, DialError, Patience, Transport};
use crate::xmpp::Domain;
use crate::xmpp::xml::{Framer, Limits};

pub use established::{Established, Pace, StreamEnd};
pub use stream::{Offers, Outgoing, Purpose, Step};

/// The longest element that a server may send, in bytes.
const MAX_ELEMENT_SIZE: u32 = 64 * 1024;

/// How another server is spoken to.
#[derive(Debug, Clone)]
pub struct Dial {
    /// Who speaks.
    pub own: Domain,
    /// Whom the server is to be that of.
    pub remote: Domain,
    /// When TLS begins.
    pub mode: TlsMode,
    /// How it is spoken.
    pub tls: Arc<ClientConfig>,
    /// What the server is asked for by in TLS.
    pub name: ServerName<'static>,
    /// Whether `tls` shows a certificate that is for `own`.
    pub has_certificate: bool,
    /// How long each answer may take, except the dialback verdict.
    pub state_timeout: Duration,
    /// The connection is given up when nothing was taken from it for so long.
    pub write_timeout: Duration,
    /// When all of it must be over.
    pub deadline: Instant,
}

/// Opens a stream over `socket`, on which `own` is proven.
///
/// # Errors
///
/// When that does not succeed, with the reason in words.
pub async fn dial(
    socket: TcpStream,
    dial: &Dial,
    secret: DialbackSecret,
) -> Result<Established, DialError> {
    dial.open(socket, secret, dial.deadline).await
}

/// Asks the server at `socket` whether the key of `claim` is its own.
///
/// # Errors
///
/// When it does not say.
pub async fn ask(socket: TcpStream, dial: &Dial, claim: Claim) -> Result<Verdict, DialError> {
    let (mut initiator, step) = negotiate(socket, dial, Purpose::Ask(claim), dial.deadline).await?;
    // Whether it hears that makes no difference.
    let _best_effort = initiator.write(END).await;
    match step {
        Step::Answered(verdict) => Ok(verdict),
        _ => Err(DialError::Lost(
            "the server sent an unexpected reply".to_owned(),
        )),
    }
}

async fn negotiate(
    socket: TcpStream,
    dial: &Dial,
    purpose: Purpose,
    verdict_deadline: Instant,
) -> Result<(Conversation, Step), DialError> {
    if let Err(error) = sockets::set_options(&socket, dial.write_timeout) {
        tracing::debug!(%error, "Socket options not set");
    }
    let mut stream = Outgoing::new(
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
    let mut initiator = Conversation::new(transport, limits(), dial.timeouts());
    loop {
        initiator.write(&stream.open()).await?;
        let header = initiator.header().await?;
        let mut step = stream.header(&header)?;
        loop {
            match step {
                Step::Wait => {
                    if stream.awaits_verdict() {
                        initiator.set_patience(Patience {
                            answer: verdict_deadline.saturating_duration_since(Instant::now()),
                            deadline: verdict_deadline,
                        });
                    }
                    let element = initiator.element().await;
                    let element = element.map_err(|error| stream.explain(error))?;
                    step = stream.hear(&element)?;
                }
                Step::Write(bytes) => {
                    initiator.write(&bytes).await?;
                    step = Step::Wait;
                }
                Step::StartTls => {
                    // What was read before TLS is forgotten: anybody may have written it.
                    let lost =
                        || DialError::Lost("the connection was lost during STARTTLS".to_owned());
                    let socket = initiator.transport.into_tcp().ok_or_else(lost)?;
                    let transport = start_tls(socket, dial).await?;
                    initiator = Conversation::new(transport, limits(), dial.timeouts());
                    stream.secured();
                    break;
                }
                Step::Restart => {
                    initiator.framer = Framer::new(limits());
                    break;
                }
                Step::Open(..) | Step::Answered(_) => return Ok((initiator, step)),
            }
        }
    }
}

async fn start_tls(socket: TcpStream, dial: &Dial) -> Result<Transport, DialError> {
    let (tls, name) = (Arc::clone(&dial.tls), dial.name.clone());
    let dialled = Transport::dial_tls(socket, tls, name, dial.timeouts().response_deadline()).await;
    dialled.map_err(|failure| DialError::Tls(failure.to_string()))
}

/// A server that is dialled sends no stanzas.
fn limits() -> Limits {
    Limits {
        max_stanza_size: MAX_ELEMENT_SIZE,
        features: true,
        ..Limits::default()
    }
}

impl Dial {
    /// As [`dial`], but waits for the dialback verdict until `verdict_deadline`. The remote server has to connect back
    /// first, and ejabberd spends 10 s on each of our addresses that is down.
    ///
    /// # Errors
    ///
    /// As [`dial`].
    pub async fn open(
        &self,
        socket: TcpStream,
        secret: DialbackSecret,
        verdict_deadline: Instant,
    ) -> Result<Established, DialError> {
        let (initiator, step) =
            negotiate(socket, self, Purpose::Write(secret), verdict_deadline).await?;
        match step {
            Step::Open(offers, proof) => Ok(Established {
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

    const fn timeouts(&self) -> Patience {
        Patience {
            answer: self.state_timeout,
            deadline: self.deadline,
        }
    }
}
