//! Connects an incoming stream's state machine to the reader, and verifies its claims.

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};

use bytes::{Bytes, BytesMut};
use tokio::task::JoinSet;
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::stream::{IncomingAction, IncomingNegotiation};
use crate::component::RouteSession;
use crate::guard::FairShare;
use crate::outbox::{Delivery, Outbox};
use crate::port::{ListenerState, PeerEvent, PeerEventKind};
use crate::server::ServerRouter;
use crate::server::dialback::{Claim, DialbackElement, Proof, Verdict};
use crate::server::inbound_session::InboundSession;
use crate::settings::{ListenerConfig, ServerRules};
use crate::tls::{check_name, explain};
use crate::wire::{ReadEnd, StreamHandler, note_stream_error};
use crate::xmpp::xml::{Framer, StreamHeader};
use crate::xmpp::{
    Domain, SenderRule, Stanza, StanzaCondition, StanzaKind, StreamCondition, StreamError, Tree,
    XmppStreamId, jid,
};

/// The most input before a domain is authenticated.
const MAX_UNAUTHENTICATED_BYTES: u64 = 16 * 1024;

/// The stream handler for an incoming connection from a remote server.
pub(super) struct ServerHandler<F: ServerRouter> {
    pub(super) stream: IncomingNegotiation,
    pub(super) inbound: Arc<InboundSession>,
    verifier: Arc<ClaimVerifier<F>>,
    session: F::Session,
    outbox: Arc<Outbox>,
    rule: SenderRule,
    /// The last sender domain found to be authenticated, as raw bytes.
    authenticated_domain: Vec<u8>,
    /// The stanza count for XEP-0198. Each stanza is routed before the next stream-level element is
    /// handled.
    handled: u32,
    /// Whether the server has enabled acknowledgements.
    pub(super) is_counting: bool,
    /// The verification tasks. They end with the connection, because an unauthenticated peer may
    /// leave at once.
    claims: JoinSet<()>,
}

/// Verifies the claims of one connection.
pub(super) struct ClaimVerifier<F> {
    pub(super) federation: Arc<F>,
    pub(super) config: Arc<ListenerConfig>,
    /// The server's certificate chain.
    pub(super) certificates: Vec<CertificateDer<'static>>,
    /// Caches [`Self::chain_error`]. It is computed once, before the first claim, because an
    /// unauthenticated peer can make it expensive.
    pub(super) chain_error: OnceLock<Option<String>>,
    pub(super) port: Arc<ListenerState>,
    pub(super) peer: SocketAddr,
}

// === impl ClaimVerifier ===

impl<F: ServerRouter> ClaimVerifier<F> {
    fn rules(&self) -> Option<&ServerRules> {
        self.config.servers.as_ref()
    }

    /// Checks that the server's certificate is valid for `domain`.
    fn check_certificate(&self, domain: &Domain) -> Result<(), String> {
        if let Some(chain_error) = self.chain_error() {
            return Err(chain_error.to_owned());
        }
        let named = check_name(&self.certificates, domain.as_str());
        named.map_err(|error| explain(&error))
    }

    /// Why the certificate chain is invalid for any domain, if it is.
    fn chain_error(&self) -> Option<&str> {
        let check = || {
            if self.certificates.is_empty() {
                return Some("it presented no certificate".to_owned());
            }
            let Some(rules) = self.rules() else {
                return Some("this port is not for servers".to_owned());
            };
            let checked = rules.proof.check_chain(&self.certificates);
            checked.err().map(|error| explain(&error))
        };
        self.chain_error.get_or_init(check).as_deref()
    }

    /// Authenticates a claim by certificate or dialback, or returns the verdict that refuses it.
    async fn verify(&self, claim: &Claim) -> Result<Proof, Verdict> {
        if !self.federation.admits(&claim.from) {
            self.refuse(
                &claim.from,
                "the domain is not allowed: it belongs to this cluster, or s2s.host_policy \
                 denies it",
            );
            return Err(Verdict::Error(StanzaCondition::PolicyViolation));
        }
        if !self.federation.admits_pair(&claim.to, &claim.from) {
            self.refuse(
                &claim.from,
                &format!("the s2s policy of {} denies the domain", claim.to),
            );
            return Err(Verdict::Error(StanzaCondition::PolicyViolation));
        }
        if !self.federation.serves(&claim.to).await {
            return Err(Verdict::Error(StanzaCondition::ItemNotFound));
        }
        let Err(reason) = self.check_certificate(&claim.from) else {
            return Ok(Proof::Certificate);
        };
        if !self.rules().is_some_and(|rules| rules.dialback) {
            self.refuse(
                &claim.from,
                &format!("{reason}, and dialback is not accepted here"),
            );
            return Err(Verdict::Error(StanzaCondition::NotAuthorized));
        }
        let verdict = self.federation.verify(claim, self.peer.ip()).await;
        let detail = match verdict {
            Verdict::Valid => return Ok(Proof::Dialback),
            Verdict::Invalid => "the authoritative server rejected the dialback key",
            Verdict::Error(_) => "the authoritative server is unreachable",
        };
        self.refuse(&claim.from, &format!("{reason}, and {detail}"));
        Err(verdict)
    }

    fn accept(&self, inbound: &Arc<InboundSession>, domain: &Domain, proof: Proof) {
        if inbound.add(domain.clone(), proof) {
            self.note(
                PeerEventKind::ServerConnected,
                Some(domain),
                &format!("by {proof}"),
            );
            self.federation.welcome(inbound);
        }
        // The policy may have changed during the verification.
        inbound.check(|domain| self.federation.admits(domain));
    }

    fn refuse(&self, domain: &Domain, reason: &str) {
        self.note(PeerEventKind::ServerRefused, Some(domain), reason);
    }

    fn note(&self, kind: PeerEventKind, domain: Option<&Domain>, reason: &str) {
        let peer = self.peer;
        self.port.log.record(PeerEvent {
            kind,
            peer,
            domain,
            reason,
        });
    }
}

// === impl ServerHandler ===

impl<F: ServerRouter> ServerHandler<F> {
    pub(super) fn new(
        verifier: ClaimVerifier<F>,
        stream: IncomingNegotiation,
        outbox: Arc<Outbox>,
    ) -> Self {
        Self {
            stream,
            inbound: Arc::new(InboundSession::new(verifier.peer, Arc::clone(&outbox))),
            session: verifier.federation.session(Arc::clone(outbox.meter())),
            outbox,
            rule: SenderRule::for_server(),
            verifier: Arc::new(verifier),
            authenticated_domain: Vec::new(),
            handled: 0,
            is_counting: false,
            claims: JoinSet::new(),
        }
    }

    /// Validates a stream header, and responds to it.
    pub(super) async fn handle_header(&mut self, header: &StreamHeader) -> Result<(), StreamError> {
        self.stream.handle_header(header)?;
        self.verifier.chain_error();
        if let Some(own) = self.stream.own()
            && !self.verifier.federation.serves(own).await
        {
            let text = "No such domain is served here";
            return Err(StreamError::new(StreamCondition::HostUnknown, text));
        }
        if let Some(own) = self.stream.own() {
            self.inbound.local.get_or_init(|| own.clone());
        }
        let mut is_proven = false;
        if let Some(remote) = self.stream.remote() {
            let federation = &self.verifier.federation;
            if !federation.admits(remote)
                || self
                    .stream
                    .own()
                    .is_some_and(|own| !federation.admits_pair(own, remote))
            {
                let text = "Federation with this domain is not allowed";
                return Err(StreamError::new(StreamCondition::PolicyViolation, text));
            }
            is_proven = self.verifier.check_certificate(remote).is_ok();
        }
        let response = self.stream.open(header, is_proven);
        self.send(response);
        Ok(())
    }

    /// Queues stream-level output.
    fn send(&self, bytes: Bytes) {
        if !bytes.is_empty() {
            // The output is not needed if the stream has ended.
            let _ended = self.outbox.push_reply(Delivery::reply(bytes, 0));
        }
    }

    fn react(&mut self, reaction: IncomingAction) -> ControlFlow<ReadEnd> {
        match reaction {
            IncomingAction::Write(bytes) => self.send(bytes),
            IncomingAction::StartTls(bytes) => {
                self.send(bytes);
                return ControlFlow::Break(ReadEnd::StartTls);
            }
            IncomingAction::Restart(bytes, domain) => {
                let Ok(id) = XmppStreamId::random() else {
                    return ControlFlow::Break(ReadEnd::Ended);
                };
                self.verifier
                    .accept(&self.inbound, &domain, Proof::Certificate);
                self.send(bytes);
                self.stream.restart(id);
                return ControlFlow::Break(ReadEnd::Restart);
            }
            IncomingAction::Authenticate(claim) => self.spawn_verification(claim),
            IncomingAction::Verify(claim) => self.verify(&claim),
            IncomingAction::Count(bytes) => {
                (self.handled, self.is_counting) = (0, true);
                self.send(bytes);
            }
            IncomingAction::Acknowledge => self.send(self.acknowledgement()),
        }
        ControlFlow::Continue(())
    }

    /// The `<a/>` element (XEP-0198), or nothing if acknowledgements are not enabled.
    pub(super) fn acknowledgement(&self) -> Bytes {
        match self.is_counting {
            true => format!("<a xmlns='urn:xmpp:sm:3' h='{}'/>", self.handled).into(),
            false => Bytes::new(),
        }
    }

    /// Verifies a claim in a task, so that the stream can carry others meanwhile.
    fn spawn_verification(&mut self, claim: Claim) {
        let response = |claim: &Claim, verdict| {
            let mut out = BytesMut::new();
            DialbackElement::Result.write_verdict(claim, verdict, &mut out);
            Delivery::reply(out.freeze(), 0)
        };
        let Some(pending) = self.inbound.begin_claim() else {
            let busy = Verdict::Error(StanzaCondition::ResourceConstraint);
            let _ended = self.outbox.push_reply(response(&claim, busy));
            return;
        };
        let (verifier, inbound) = (Arc::clone(&self.verifier), Arc::clone(&self.inbound));
        let outbox = Arc::clone(&self.outbox);
        // Remove the finished tasks.
        while self.claims.try_join_next().is_some() {}
        self.claims.spawn(FairShare::new(Box::pin(async move {
            let verdict = match verifier.verify(&claim).await {
                Ok(proof) => {
                    inbound.local.get_or_init(|| claim.to.clone());
                    verifier.accept(&inbound, &claim.from, proof);
                    Verdict::Valid
                }
                Err(verdict) => verdict,
            };
            let _ended = outbox.push_reply(response(&claim, verdict));
            drop(pending);
        })));
    }

    fn verify(&self, claim: &Claim) {
        let verdict = match self.verifier.federation.has_made(claim) {
            true => Verdict::Valid,
            false => Verdict::Invalid,
        };
        if verdict == Verdict::Valid {
            self.inbound.note_activity();
        }
        let mut out = BytesMut::new();
        DialbackElement::Verify.write_verdict(claim, verdict, &mut out);
        self.send(out.freeze());
    }

    /// The stream error for a stanza whose sender domain is not authenticated (RFC 6120 §8.1.2.2).
    fn unauthenticated_sender(&self) -> StreamError {
        match self.inbound.is_empty() {
            true => StreamError::new(
                StreamCondition::NotAuthorized,
                "Authenticate a domain before sending stanzas",
            ),
            false => StreamError::new(
                StreamCondition::InvalidFrom,
                "The sender domain is not authenticated on this stream",
            ),
        }
    }
}

impl<F: ServerRouter> StreamHandler for ServerHandler<F> {
    const SKIPS_OVERSIZED: bool = true;

    fn max_bytes(&self) -> u64 {
        match self.inbound.is_empty() {
            true => MAX_UNAUTHENTICATED_BYTES,
            false => u64::MAX,
        }
    }

    fn is_for_stream(&mut self, buffer: &[u8], element: &Stanza) -> bool {
        if element.kind == StanzaKind::Other {
            return true;
        }
        let from = element.from.map_or(&[][..], |from| from.of(buffer));
        let domain = jid::domain_bytes(from);
        if !domain.is_empty() && domain == &*self.authenticated_domain {
            return false;
        }
        let is_proven = jid::prepared_domain(domain).is_ok_and(|domain| self.inbound.has(&domain));
        if is_proven {
            self.authenticated_domain = domain.to_vec();
        }
        !is_proven
    }

    fn note_stanza(&mut self) {
        self.handled = self.handled.wrapping_add(1);
    }

    fn handle_element(
        &mut self,
        framer: &Framer,
        buffer: &[u8],
        element: &Stanza,
    ) -> ControlFlow<ReadEnd> {
        if element.is_stream_error() {
            note_stream_error(buffer, element);
            return ControlFlow::Break(ReadEnd::Ended);
        }
        if element.kind != StanzaKind::Other {
            return ControlFlow::Break(ReadEnd::Refused(self.unauthenticated_sender()));
        }
        let mut standalone = BytesMut::new();
        framer.rewrite(buffer, element, &mut standalone);
        let reaction = match Tree::read(&standalone) {
            Some(element) => self.stream.handle_element(&element),
            None => {
                let text = "An element cannot be parsed";
                Err(StreamError::new(StreamCondition::BadFormat, text))
            }
        };
        match reaction {
            Ok(reaction) => self.react(reaction),
            Err(error) => ControlFlow::Break(ReadEnd::Refused(error)),
        }
    }

    fn rule(&self) -> &SenderRule {
        &self.rule
    }

    fn session(&mut self) -> &mut impl RouteSession {
        &mut self.session
    }

    fn send_bounce(&self, reply: Delivery) -> bool {
        self.verifier.federation.reply(reply);
        true
    }
}
