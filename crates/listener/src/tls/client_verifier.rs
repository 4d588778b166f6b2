use std::sync::Arc;

use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{CertificateError, DistinguishedName, Error, OtherError};

use super::error::explain;
use super::identity::subject;
use super::x509::{Certificate, rfc3339};
use super::{RevocationLists, ServerTlsError, SignatureVerdict, TrustAnchors, provider};
use crate::guard::{LogLimit, Printable};
use crate::signature_methods;

/// How the certificates of clients are verified. That a client holds the key of the certificate
/// that it shows is verified as well, unless the certificate counts for nothing.
#[derive(Debug, Clone)]
pub struct ClientVerification {
    /// Who may have issued it. One that is itself among them is fine as well, if it is in its
    /// period of validity, and nothing is revoked.
    pub anchors: TrustAnchors,
    /// What is revoked. Empty: nothing is. Else every certificate of a client's chain needs a
    /// current list of its issuer, as with OpenSSL.
    pub revoked: RevocationLists,
    /// Whether a client may show none. One that it shows must be right all the same.
    pub optional: bool,
    /// Whether one that its holder has issued is fine as well, if it is in its period of validity.
    pub accept_self_signed: bool,
    /// Whether a client without a certificate, or with a wrong one, is disconnected. Else it is let
    /// in all the same: what protects the port then is what follows.
    pub disconnect_on_failure: bool,
}

/// Certificates between that of the other side and its authority's, at most. webpki tries every way through them, and
/// through forty that could all have issued each other it would search for seconds (contract G3).
const MAX_INTERMEDIATES: usize = 4;

/// More certificates than [`MAX_INTERMEDIATES`].
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("the peer sent {0} intermediate certificates; the limit is {MAX_INTERMEDIATES}")]
struct LongChain(usize);

/// Refuses to look for a way through `intermediates` if they are very many. For every verifier of ours, before it
/// does anything else.
///
/// # Errors
///
/// When they are.
pub fn check_chain_length(intermediates: &[CertificateDer<'_>]) -> Result<(), Error> {
    match intermediates.len() {
        ..=MAX_INTERMEDIATES => Ok(()),
        many => {
            let error = OtherError(Arc::new(LongChain(many)));
            Err(CertificateError::Other(error).into())
        }
    }
}

/// A verifier that knows the ways in which a client may be let in that webpki refuses.
#[derive(Debug)]
struct ClientVerifier {
    strict: Arc<dyn ClientCertVerifier>,
    /// Those that are fine although webpki takes them for no client's.
    pinned: Option<TrustAnchors>,
    accept_self_signed: bool,
    disconnect_on_failure: bool,
    expired: LogLimit,
}

// === impl ClientVerification ===

impl ClientVerification {
    /// What verifies them, for certificates that have been accepted before.
    ///
    /// # Errors
    ///
    /// When the parts do not fit together.
    pub fn verifier(self) -> Result<Arc<dyn ClientCertVerifier>, ServerTlsError> {
        self.verifier_with(provider())
    }

    pub(super) fn verifier_with(
        self,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Arc<dyn ClientCertVerifier>, ServerTlsError> {
        let roots = Arc::clone(self.anchors.roots());
        // Nothing here could say whether one that is listed is revoked.
        let pinned = match self.revoked.lists() {
            [] => Some(self.anchors),
            _ => None,
        };
        let strict = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(provider))
            .with_crls(self.revoked.lists().iter().cloned())
            .enforce_revocation_expiration();
        let strict = match self.optional {
            true => strict.allow_unauthenticated(),
            false => strict,
        };
        let strict = strict
            .build()
            .map_err(|error| ServerTlsError::Clients(error.to_string()))?;
        Ok(Arc::new(ClientVerifier {
            strict,
            pinned,
            accept_self_signed: self.accept_self_signed,
            disconnect_on_failure: self.disconnect_on_failure,
            expired: LogLimit::default(),
        }))
    }
}

// === impl ClientVerifier ===

impl ClientCertVerifier for ClientVerifier {
    fn offer_client_auth(&self) -> bool {
        true
    }

    fn client_auth_mandatory(&self) -> bool {
        self.disconnect_on_failure && self.strict.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // A client picks its certificate by them: it would not show one that none has issued.
        match self.accept_self_signed {
            true => &[],
            false => self.strict.root_hint_subjects(),
        }
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = check_chain_length(intermediates).and_then(|()| {
            self.strict
                .verify_client_cert(end_entity, intermediates, now)
        });
        match verified {
            Err(_) if self.accept_self_signed && is_valid_self_signed(end_entity, now) => {
                Ok(ClientCertVerified::assertion())
            }
            Err(error) if lacks_only_issuer(&error) && self.is_pinned(end_entity) => {
                Ok(ClientCertVerified::assertion())
            }
            Err(error) if self.tolerates(&error) => Ok(ClientCertVerified::assertion()),
            verified => verified.inspect_err(|error| self.log_if_expired(end_entity, error)),
        }
    }

    signature_methods!(|this, signature| this.accept_signature(signature.verify()));
}

impl ClientVerifier {
    /// Whether `certificate` is one of those that are trusted.
    fn is_pinned(&self, certificate: &CertificateDer<'_>) -> bool {
        let pinned = self.pinned.as_ref();
        pinned.is_some_and(|pinned| pinned.contains(certificate))
    }

    /// Says whose certificate has expired. The line about its connection has an address alone: the client is refused
    /// before it can say who it is.
    fn log_if_expired(&self, certificate: &CertificateDer<'_>, error: &Error) {
        if let Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) = error
            && let Some(suppressed) = self.expired.admit()
        {
            let subject = Printable(&subject(certificate)).to_string();
            let not_after = rfc3339(not_after.as_secs());
            tracing::warn!(
                event = "client_certificate_expired",
                subject, %not_after, suppressed,
                "The certificate of a client has expired"
            );
        }
    }

    /// Whether a client is let in although `error` was found in its certificate.
    fn tolerates(&self, error: &Error) -> bool {
        if !self.disconnect_on_failure {
            let reason = explain(error);
            tracing::debug!(reason, "Client certificate not verified");
        }
        !self.disconnect_on_failure
    }

    /// The signature of a certificate that counts for nothing need not be right either: webpki
    /// reads no key in a certificate of X.509 version 1.
    fn accept_signature(&self, verified: SignatureVerdict) -> SignatureVerdict {
        match verified {
            Err(error @ Error::InvalidCertificate(_)) if self.tolerates(&error) => {
                Ok(HandshakeSignatureValid::assertion())
            }
            verified => verified,
        }
    }
}

/// Whether webpki has found no fault in a certificate but that it is an authority's, as those are
/// that `openssl req -x509` makes, or that its issuer is not there: one that has expired is found to
/// have expired before.
pub(super) fn lacks_only_issuer(error: &Error) -> bool {
    let Error::InvalidCertificate(error) = error else {
        return false;
    };
    match error {
        CertificateError::UnknownIssuer => true,
        CertificateError::Other(other) => {
            other.0.downcast_ref() == Some(&webpki::Error::CaUsedAsEndEntity)
        }
        _ => false,
    }
}

/// Whether the holder of `certificate` has signed it, and it is valid now. webpki has no word for
/// that: it takes such a certificate, which often calls itself an authority, for no client's.
pub(super) fn is_valid_self_signed(certificate: &CertificateDer<'_>, now: UnixTime) -> bool {
    Certificate::parse(certificate)
        .is_some_and(|parsed| parsed.validity.includes(now) && parsed.is_self_signed())
}
