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
use crate::xmpp::{Domain, Farewell, StreamCondition, StreamError, StreamId, Tree};

/// The stream of a server that connects: decisions alone, no sockets.
#[derive(Debug)]
pub struct Incoming {
    config: Arc<ListenerConfig>,
    id: StreamId,
    in_tls: bool,
    /// A header has been sent.
    has_sent_header: bool,
    /// The domain of ours that it has asked for.
    own: Option<Domain>,
    /// Who it says it is.
    remote: Option<Domain>,
    /// Its certificate proves that.
    is_proven: bool,
    /// It has asked to be known by that.
    is_authenticated: bool,
}

/// What is to be done about something that a server has said.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reaction {
    /// This is to be written, which may be nothing.
    Write(Bytes),
    /// This is to be written, and TLS follows.
    StartTls(Bytes),
    /// This is to be written, and a new stream follows: the domain is proven by its certificate.
    Restart(Bytes, Domain),
    /// It claims a domain, and wants to know whether that is believed.
    Judge(Claim),
    /// It asks whether a key is ours.
    Verify(Claim),
    /// It wants to know how many stanzas have been dealt with.
    Acknowledge,
    /// It will ask for that: stanzas are counted from here on.
    Count(Bytes),
}

// === impl Incoming ===

impl Incoming {
    /// A stream of which nothing is known yet.
    pub fn new(config: Arc<ListenerConfig>, id: StreamId, in_tls: bool) -> Self {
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

    /// The domain of ours that it has asked for.
    pub(super) fn own(&self) -> Option<&Domain> {
        self.own.as_ref()
    }

    pub(super) fn remote(&self) -> Option<&Domain> {
        self.remote.as_ref()
    }

    /// The id of the stream, for which dialback keys are made.
    pub(super) fn id(&self) -> &str {
        self.id.as_str()
    }

    /// A header has arrived. What it names may be looked into before [`Self::open`].
    pub fn greet(&mut self, header: &StreamHeader) -> Result<(), StreamError> {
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

    /// Servers of old name nobody, and say so by dialback.
    fn read_domains(&mut self, header: &StreamHeader) -> Result<(), StreamError> {
        let domain = |name: &str, value: &Option<String>| {
            let prepared = value.as_deref().map(Domain::of_address).transpose();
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

    /// Answers a header without fault. `is_proven`: the certificate that was shown proves the domain that it names.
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

    /// An element that is no stanza has arrived.
    pub fn hear(&mut self, element: &Tree) -> Result<Reaction, StreamError> {
        if element.is("starttls", TLS) && self.offers_tls() {
            let proceed = Bytes::from_static(b"<proceed xmlns='urn:ietf:params:xml:ns:xmpp-tls'/>");
            return Ok(Reaction::StartTls(proceed));
        }
        if self.must_start_tls() {
            let text = "This port requires TLS: ask for it with <starttls/> before anything else";
            return Err(StreamError::new(StreamCondition::PolicyViolation, text));
        }
        let is_response = element.attribute("type").is_some();
        match element.name() {
            "auth" if element.is("auth", SASL) => Ok(self.authenticate(element)),
            // Nothing was asked on this stream (CVE-2012-3525).
            "result" | "verify" if element.is(element.name(), DIALBACK) && is_response => {
                tracing::debug!("An answer of dialback to no question is ignored");
                Ok(Reaction::Write(Bytes::new()))
            }
            "result" if element.is("result", DIALBACK) => {
                let [from, to] = addresses(element)?;
                Ok(Reaction::Judge(Claim {
                    from,
                    to,
                    id: self.id().to_owned(),
                    key: element.text.trim().to_owned(),
                }))
            }
            "verify" if element.is("verify", DIALBACK) => {
                let [from, to] = addresses(element)?;
                Ok(Reaction::Verify(Claim {
                    from: to,
                    to: from,
                    id: element.attribute("id").unwrap_or_default().to_owned(),
                    key: element.text.trim().to_owned(),
                }))
            }
            "enable" if element.is("enable", ACKS) && self.is_authenticated => {
                let enabled = Bytes::from_static(b"<enabled xmlns='urn:xmpp:sm:3'/>");
                Ok(Reaction::Count(enabled))
            }
            "r" if element.is("r", ACKS) && self.is_authenticated => Ok(Reaction::Acknowledge),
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

    /// SASL EXTERNAL (XEP-0178 §3): by the certificate that was shown.
    fn authenticate(&mut self, auth: &Tree) -> Reaction {
        let failure = |condition: &str| {
            let failure = format!("<failure xmlns='{SASL}'><{condition}/></failure>");
            Reaction::Write(failure.into())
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
                .and_then(|name| Domain::of_address(&name).ok()),
        };
        if named.as_ref() != Some(&remote) {
            return failure("invalid-authzid");
        }
        self.is_authenticated = true;
        let success = Bytes::from(format!("<success xmlns='{SASL}'/>"));
        Reaction::Restart(success, remote)
    }

    /// A new stream begins on the same connection, with an id of its own.
    pub fn restart(&mut self, id: StreamId) {
        self.id = id;
        self.has_sent_header = false;
    }

    /// The last words of the stream.
    pub(super) fn close_frame(&mut self, error: Option<StreamError>) -> Farewell {
        let mut out = BytesMut::new();
        if !self.has_sent_header {
            self.write_header(true, &mut out);
        }
        if let Some(error) = &error {
            error.write(&mut out);
        }
        out.put_slice(END);
        Farewell {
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

    /// Nothing else is heard before.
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

/// `from` and `to` of an element of dialback.
fn addresses(element: &Tree) -> Result<[Domain; 2], StreamError> {
    let domain = |name: &str| {
        let value = element.attribute(name).unwrap_or_default();
        Domain::of_address(value).map_err(|error| {
            let text = format!("The attribute {name} of a dialback element is invalid: {error}");
            StreamError::new(StreamCondition::ImproperAddressing, text)
        })
    };
    Ok([domain("from")?, domain("to")?])
}
