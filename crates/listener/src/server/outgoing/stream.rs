//! The state machine of an outgoing server-to-server stream. It does no I/O.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};

use crate::server::dialback::{Claim, DialbackElement, DialbackSecret, Proof, Verdict};
use crate::server::protocol::{ACKS, DIALBACK, LIMITS, SASL, SERVER, TLS, write_header};
use crate::tls::TlsMode;
use crate::wire::DialError;
use crate::xmpp::xml::{STREAMS, StreamHeader};
use crate::xmpp::{Domain, StanzaCondition, Tree};

/// The negotiation of a stream that this node opened, until it is authenticated or has a verdict.
#[derive(Debug)]
pub struct OutgoingNegotiation {
    own: Domain,
    remote: Domain,
    purpose: StreamPurpose,
    mode: TlsMode,
    in_tls: bool,
    /// TLS presents a certificate for `own`.
    has_certificate: bool,
    is_authenticated: bool,
    offers: ServerFeatures,
    /// The id of the latest stream, from which dialback keys are generated.
    id: String,
    phase: Phase,
}

/// Why a stream is opened.
#[derive(Debug, Clone)]
pub enum StreamPurpose {
    /// To send stanzas. `own` is authenticated by certificate, or else by dialback with this
    /// secret.
    Write(DialbackSecret),
    /// To ask the authoritative server whether it generated this key.
    Verify(Claim),
}

/// The stream features that a server announces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ServerFeatures {
    /// The maximum stanza size in bytes (XEP-0478).
    pub max_bytes: Option<u64>,
    /// The server acknowledges stanzas (XEP-0198).
    pub acks: bool,
}

/// The input that the stream expects next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Header,
    Features,
    Proceed,
    Success,
    Verdict,
}

/// What the connection must do next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OutgoingAction {
    /// Read the next element.
    Wait,
    /// Write these bytes.
    Write(Bytes),
    /// Start TLS, and a new stream in it.
    StartTls,
    /// Restart the stream on the same connection.
    Restart,
    /// Our domain is authenticated, and stanzas may follow.
    Open(ServerFeatures, Proof),
    /// The authoritative server has given its verdict.
    Verdict(Verdict),
}

// === impl OutgoingNegotiation ===

impl OutgoingNegotiation {
    /// Creates a stream from `own` to `remote`.
    pub fn new(
        own: Domain,
        remote: Domain,
        purpose: StreamPurpose,
        mode: TlsMode,
        has_certificate: bool,
    ) -> Self {
        Self {
            own,
            remote,
            purpose,
            mode,
            in_tls: mode == TlsMode::Tls,
            has_certificate,
            is_authenticated: false,
            offers: ServerFeatures::default(),
            id: String::new(),
            phase: Phase::Header,
        }
    }

    /// Starts a stream, and returns its header.
    pub fn open(&mut self) -> Bytes {
        self.phase = Phase::Header;
        let mut out = BytesMut::new();
        write_header(Some(&self.own), Some(&self.remote), None, true, &mut out);
        out.freeze()
    }

    /// Records that the TLS handshake is complete.
    pub const fn secured(&mut self) {
        self.in_tls = true;
    }

    /// Handles the server's stream header.
    pub fn header(&mut self, header: &StreamHeader) -> Result<OutgoingAction, DialError> {
        let is_server = header.content_namespace.as_deref() == Some(SERVER);
        if header.namespace.as_deref() != Some(STREAMS) || !is_server {
            let what = "the port is not an XMPP server-to-server port";
            return Err(DialError::Lost(what.to_owned()));
        }
        self.id = header.id.clone().unwrap_or_default();
        if header.version.is_some() {
            self.phase = Phase::Features;
            return Ok(OutgoingAction::Wait);
        }
        // A legacy server has no stream features, and so no STARTTLS.
        match self.in_tls || self.mode == TlsMode::StartTls {
            true => self.start_dialback(),
            false => Err(DialError::Tls(
                "the server does not offer STARTTLS".to_owned(),
            )),
        }
    }

    /// Handles an element. Unexpected ones are ignored.
    pub fn handle_element(&mut self, element: &Tree) -> Result<OutgoingAction, DialError> {
        if element.is("error", STREAMS) {
            return Err(refused(&element.error_summary()));
        }
        match self.phase {
            Phase::Features if element.is("features", STREAMS) => self.features(element),
            Phase::Proceed if element.is("proceed", TLS) => Ok(OutgoingAction::StartTls),
            Phase::Proceed if element.is("failure", TLS) => {
                Err(DialError::Tls("the server refused STARTTLS".to_owned()))
            }
            Phase::Success if element.is("success", SASL) => {
                self.is_authenticated = true;
                Ok(OutgoingAction::Restart)
            }
            // Dialback may succeed where the certificate did not (XEP-0178 §3).
            Phase::Success if element.is("failure", SASL) => {
                tracing::debug!(reason = %element.error_summary(), "Certificate not accepted");
                self.start_dialback()
            }
            Phase::Verdict => self.verdict(element),
            _ => Ok(OutgoingAction::Wait),
        }
    }

    /// Whether the server is verifying our dialback key.
    pub(super) fn awaits_verdict(&self) -> bool {
        self.phase == Phase::Verdict && matches!(self.purpose, StreamPurpose::Write(_))
    }

    /// Turns a read error into a TLS error if the response to STARTTLS is outstanding.
    pub(super) fn explain(&self, error: DialError) -> DialError {
        match self.phase {
            Phase::Proceed => DialError::Tls(format!("no reply to STARTTLS: {error}")),
            _ => error,
        }
    }

    fn features(&mut self, features: &Tree) -> Result<OutgoingAction, DialError> {
        self.offers = offers(features);
        if !self.in_tls {
            // If TLS is required, request it even without an offer, which an attacker may have
            // removed.
            let wants_tls =
                self.mode != TlsMode::StartTls || features.child("starttls", TLS).is_some();
            if wants_tls {
                self.phase = Phase::Proceed;
                return Ok(OutgoingAction::Write(
                    format!("<starttls xmlns='{TLS}'/>").into(),
                ));
            }
        }
        if self.is_authenticated {
            return Ok(OutgoingAction::Open(self.offers, Proof::Certificate));
        }
        let mechanisms = features.child("mechanisms", SASL);
        let mut mechanisms = mechanisms.map_or(&[][..], |them| &them.children).iter();
        let has_external = mechanisms.any(|it| it.text.trim() == "EXTERNAL");
        let may_write = matches!(self.purpose, StreamPurpose::Write(_));
        if has_external && self.has_certificate && may_write && self.in_tls {
            self.phase = Phase::Success;
            let own = STANDARD.encode(self.own.as_str());
            let auth = format!("<auth xmlns='{SASL}' mechanism='EXTERNAL'>{own}</auth>");
            return Ok(OutgoingAction::Write(auth.into()));
        }
        self.start_dialback()
    }

    /// Sends `db:result` for `own`, or `db:verify` for another server's claim.
    fn start_dialback(&mut self) -> Result<OutgoingAction, DialError> {
        if self.id.is_empty() {
            return Err(DialError::Lost(
                "the server's stream header has no id".to_owned(),
            ));
        }
        self.phase = Phase::Verdict;
        let mut out = BytesMut::new();
        match &self.purpose {
            StreamPurpose::Write(secret) => DialbackElement::Result.write_claim(
                &Claim {
                    from: self.own.clone(),
                    to: self.remote.clone(),
                    key: secret.key(&self.own, &self.remote, &self.id),
                    id: self.id.clone(),
                },
                &mut out,
            ),
            StreamPurpose::Verify(claim) => DialbackElement::Verify.write_claim(claim, &mut out),
        }
        Ok(OutgoingAction::Write(out.freeze()))
    }

    /// A verdict counts only on this stream, and only if it matches our request (CVE-2012-3525).
    fn verdict(&self, element: &Tree) -> Result<OutgoingAction, DialError> {
        let is_at = |name: &str, domain: &Domain| {
            let value = element.attribute(name).unwrap_or_default();
            Domain::prepare_address(value).is_ok_and(|value| value == *domain)
        };
        if !is_at("from", &self.remote) || !is_at("to", &self.own) {
            return Ok(OutgoingAction::Wait);
        }
        let kind = element.attribute("type");
        match &self.purpose {
            StreamPurpose::Write(_) if element.is("result", DIALBACK) => match kind {
                Some("valid") => Ok(OutgoingAction::Open(self.offers, Proof::Dialback)),
                Some("invalid") => Err(refused(
                    "the dialback key was rejected: check that the DNS records of our domain point to this cluster",
                )),
                Some("error") => Err(refused(&element.error_summary())),
                _ => Ok(OutgoingAction::Wait),
            },
            StreamPurpose::Verify(claim) if element.is("verify", DIALBACK) => {
                if element.attribute("id") != Some(&claim.id) {
                    return Ok(OutgoingAction::Wait);
                }
                match kind {
                    Some("valid") => Ok(OutgoingAction::Verdict(Verdict::Valid)),
                    Some("invalid") => Ok(OutgoingAction::Verdict(Verdict::Invalid)),
                    Some("error") => {
                        let condition = StanzaCondition::RemoteServerTimeout;
                        Ok(OutgoingAction::Verdict(Verdict::Error(condition)))
                    }
                    _ => Ok(OutgoingAction::Wait),
                }
            }
            _ => Ok(OutgoingAction::Wait),
        }
    }
}

fn offers(features: &Tree) -> ServerFeatures {
    let limits = features.child("limits", LIMITS);
    let max_bytes = limits.and_then(|limits| limits.child("max-bytes", LIMITS));
    ServerFeatures {
        max_bytes: max_bytes.and_then(|bytes| bytes.text.trim().parse().ok()),
        acks: features.child("sm", ACKS).is_some(),
    }
}

fn refused(why: &str) -> DialError {
    DialError::Refused(why.to_owned())
}
