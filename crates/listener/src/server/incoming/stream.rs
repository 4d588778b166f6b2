//! The state machine of an incoming server-to-server stream. It does no I/O.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut, Bytes, BytesMut};

use crate::server::dialback::Claim;
use crate::server::protocol::{
    ACKS, DIALBACK, DIALBACK_FEATURE, END, LIMITS, SASL, SERVER, TLS, write_header,
};
use crate::settings::ListenerConfig;
use crate::tls::TlsMode;
use crate::xmpp::xml::{STREAMS, StreamHeader};
use crate::xmpp::{CloseFrame, Domain, StreamCondition, StreamError, Tree, XmppStreamId};

/// The negotiation of a stream that a remote server opened.
#[derive(Debug)]
pub struct IncomingNegotiation {
    config: Arc<ListenerConfig>,
    id: XmppStreamId,
    in_tls: bool,
    /// A header has been sent.
    has_sent_header: bool,
    /// The local domain in the header's `to`.
    own: Option<Domain>,
    /// The remote domain in the header's `from`.
    remote: Option<Domain>,
    /// The peer's certificate is valid for `remote`.
    is_proven: bool,
    /// SASL EXTERNAL has succeeded.
    is_authenticated: bool,
}

/// What the connection must do in response to an element.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IncomingAction {
    /// Write these bytes, which may be empty.
    Write(Bytes),
    /// Write these bytes, and start TLS.
    StartTls(Bytes),
    /// Write these bytes, and restart the stream. The certificate has authenticated the domain.
    Restart(Bytes, Domain),
    /// Authenticate this claim (`db:result`).
    Authenticate(Claim),
    /// Report whether this cluster generated the claim's key (`db:verify`).
    Verify(Claim),
    /// Send the count of handled stanzas (XEP-0198).
    Acknowledge,
    /// Write these bytes, and start counting stanzas.
    Count(Bytes),
}

// === impl IncomingNegotiation ===

impl IncomingNegotiation {
    /// Creates a stream that awaits its header.
    pub fn new(config: Arc<ListenerConfig>, id: XmppStreamId, in_tls: bool) -> Self {
        Self {
            config,
            id,
            in_tls,
            has_sent_header: false,
            own: None,
            remote: None,
            is_proven: false,
            is_authenticated: false,
        }
    }

    /// The local domain that the peer asked for.
    pub(super) fn own(&self) -> Option<&Domain> {
        self.own.as_ref()
    }

    pub(super) fn remote(&self) -> Option<&Domain> {
        self.remote.as_ref()
    }

    /// The stream id, from which dialback keys are generated.
    pub(super) fn id(&self) -> &str {
        self.id.as_str()
    }

    /// Validates a stream header. The caller may check its domains before [`Self::open`].
    pub fn handle_header(&mut self, header: &StreamHeader) -> Result<(), StreamError> {
        if header.local != "stream" {
            return Err(StreamError::new(
                StreamCondition::BadFormat,
                "Expected <stream:stream>",
            ));
        }
        let text = match (
            header.namespace.as_deref(),
            header.content_namespace.as_deref(),
        ) {
            (Some(STREAMS), Some(SERVER)) => return self.read_domains(header),
            (Some(STREAMS), Some("jabber:client")) => {
                "This port is for servers, not for clients: it speaks jabber:server"
            }
            (Some(STREAMS), _) => "This port is for servers: it speaks jabber:server",
            _ => "The namespace of <stream/> must be http://etherx.jabber.org/streams",
        };
        Err(StreamError::new(StreamCondition::InvalidNamespace, text))
    }

    /// Both domains are optional: legacy servers name them only in dialback.
    fn read_domains(&mut self, header: &StreamHeader) -> Result<(), StreamError> {
        let domain = |name: &str, value: &Option<String>| {
            let prepared = value.as_deref().map(Domain::prepare_address).transpose();
            prepared.map_err(|error| {
                let text = format!("The attribute {name} does not name a domain: {error}");
                StreamError::new(StreamCondition::ImproperAddressing, text)
            })
        };
        let (own, remote) = (domain("to", &header.to)?, domain("from", &header.from)?);
        let has_changed = |new: &Option<Domain>, old: &Option<Domain>| {
            self.is_authenticated && old.is_some() && new != old
        };
        if has_changed(&own, &self.own) || has_changed(&remote, &self.remote) {
            let text = "A restarted stream must use the same domains (RFC 6120 section 4.3.3)";
            return Err(StreamError::new(StreamCondition::InvalidFrom, text));
        }
        (self.own, self.remote) = (own, remote);
        Ok(())
    }

    /// Returns the response to a valid header. `is_proven`: the peer's certificate is valid for the
    /// domain in the header.
    pub fn open(&mut self, header: &StreamHeader, is_proven: bool) -> Bytes {
        self.is_proven = is_proven;
        let mut out = BytesMut::new();
        let has_version = header.version.is_some();
        self.write_header(has_version, &mut out);
        if has_version {
            self.write_features(&mut out);
        }
        out.freeze()
    }

    /// Handles a stream-level element.
    pub fn handle_element(&mut self, element: &Tree) -> Result<IncomingAction, StreamError> {
        if element.is("starttls", TLS) && self.offers_tls() {
            let proceed = Bytes::from_static(b"<proceed xmlns='urn:ietf:params:xml:ns:xmpp-tls'/>");
            return Ok(IncomingAction::StartTls(proceed));
        }
        if self.must_start_tls() {
            let text = "This port requires TLS: ask for it with <starttls/> before anything else";
            return Err(StreamError::new(StreamCondition::PolicyViolation, text));
        }
        let is_response = element.attribute("type").is_some();
        match element.name() {
            "auth" if element.is("auth", SASL) => Ok(self.authenticate(element)),
            // A response is unsolicited, because this stream carries no requests of ours
            // (CVE-2012-3525).
            "result" | "verify" if element.is(element.name(), DIALBACK) && is_response => {
                tracing::debug!("An answer of dialback to no question is ignored");
                Ok(IncomingAction::Write(Bytes::new()))
            }
            "result" if element.is("result", DIALBACK) => {
                let [from, to] = addresses(element)?;
                Ok(IncomingAction::Authenticate(Claim {
                    from,
                    to,
                    id: self.id().to_owned(),
                    key: element.text.trim().to_owned(),
                }))
            }
            "verify" if element.is("verify", DIALBACK) => {
                let [from, to] = addresses(element)?;
                Ok(IncomingAction::Verify(Claim {
                    from: to,
                    to: from,
                    id: element.attribute("id").unwrap_or_default().to_owned(),
                    key: element.text.trim().to_owned(),
                }))
            }
            "enable" if element.is("enable", ACKS) && self.is_authenticated => {
                let enabled = Bytes::from_static(b"<enabled xmlns='urn:xmpp:sm:3'/>");
                Ok(IncomingAction::Count(enabled))
            }
            "r" if element.is("r", ACKS) && self.is_authenticated => {
                Ok(IncomingAction::Acknowledge)
            }
            name => {
                let name: String = name.chars().take(64).collect();
                let text = format!("<{name}/> has no meaning here");
                Err(StreamError::new(
                    StreamCondition::UnsupportedStanzaType,
                    text,
                ))
            }
        }
    }

    /// Handles SASL EXTERNAL, which authenticates by certificate (XEP-0178 §3).
    fn authenticate(&mut self, auth: &Tree) -> IncomingAction {
        let failure = |condition: &str| {
            let failure = format!("<failure xmlns='{SASL}'><{condition}/></failure>");
            IncomingAction::Write(failure.into())
        };
        let Some(remote) = self.remote.clone().filter(|_| self.offers_external()) else {
            return failure("not-authorized");
        };
        if auth.attribute("mechanism") != Some("EXTERNAL") {
            return failure("invalid-mechanism");
        }
        let named = match auth.text.trim() {
            "" | "=" => Some(remote.clone()),
            text => STANDARD
                .decode(text)
                .ok()
                .and_then(|name| String::from_utf8(name).ok())
                .and_then(|name| Domain::prepare_address(&name).ok()),
        };
        if named.as_ref() != Some(&remote) {
            return failure("invalid-authzid");
        }
        self.is_authenticated = true;
        let success = Bytes::from(format!("<success xmlns='{SASL}'/>"));
        IncomingAction::Restart(success, remote)
    }

    /// Restarts the stream on the same connection, with a new id.
    pub fn restart(&mut self, id: XmppStreamId) {
        self.id = id;
        self.has_sent_header = false;
    }

    /// The bytes that end the stream, including a header if none was sent.
    pub(super) fn close_frame(&mut self, error: Option<StreamError>) -> CloseFrame {
        let mut out = BytesMut::new();
        if !self.has_sent_header {
            self.write_header(true, &mut out);
        }
        if let Some(error) = &error {
            error.write(&mut out);
        }
        out.put_slice(END);
        CloseFrame {
            bytes: out.freeze(),
            error,
        }
    }

    fn write_header(&mut self, has_version: bool, out: &mut BytesMut) {
        self.has_sent_header = true;
        let (from, to) = (self.own.as_ref(), self.remote.as_ref());
        write_header(from, to, Some(self.id.as_str()), has_version, out);
    }

    fn offers_tls(&self) -> bool {
        !self.in_tls && self.config.tls.is_some()
    }

    /// Whether everything but `<starttls/>` is refused.
    fn must_start_tls(&self) -> bool {
        let tls = self.config.tls.as_ref();
        !self.in_tls && tls.is_some_and(|tls| tls.mode == TlsMode::StartTlsRequired)
    }

    fn offers_external(&self) -> bool {
        self.is_proven && self.in_tls && !self.is_authenticated
    }

    fn write_features(&self, out: &mut BytesMut) {
        let mut put = |text: &str| out.put_slice(text.as_bytes());
        put("<stream:features>");
        if self.offers_tls() {
            put(&match self.must_start_tls() {
                true => format!("<starttls xmlns='{TLS}'><required/></starttls>"),
                false => format!("<starttls xmlns='{TLS}'/>"),
            });
        }
        if self.offers_external() {
            put(&format!(
                "<mechanisms xmlns='{SASL}'><mechanism>EXTERNAL</mechanism></mechanisms>"
            ));
        }
        if !self.must_start_tls() {
            put(&format!(
                "<dialback xmlns='{DIALBACK_FEATURE}'><errors/></dialback>"
            ));
            put(&format!("<limits xmlns='{LIMITS}'>"));
            if self.config.max_stanza_size != u32::MAX {
                put(&format!(
                    "<max-bytes>{}</max-bytes>",
                    self.config.max_stanza_size
                ));
            }
            put("</limits>");
        }
        if self.is_authenticated {
            put(&format!("<sm xmlns='{ACKS}'/>"));
        }
        put("</stream:features>");
    }
}

/// The `from` and `to` of a dialback element.
fn addresses(element: &Tree) -> Result<[Domain; 2], StreamError> {
    let domain = |name: &str| {
        let value = element.attribute(name).unwrap_or_default();
        Domain::prepare_address(value).map_err(|error| {
            let text = format!("The attribute {name} of a dialback element is invalid: {error}");
            StreamError::new(StreamCondition::ImproperAddressing, text)
        })
    };
    Ok([domain("from")?, domain("to")?])
}
