//! Verification of client certificates.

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

/// How client certificates are verified. The client must also prove that it holds the key, unless a
/// failed certificate is tolerated.
#[derive(Debug, Clone)]
pub struct ClientVerification {
    /// The trusted CAs. A client certificate that is itself in the list is also accepted, if it is
    /// within its validity period and `revoked` is empty.
    pub anchors: TrustAnchors,
    /// The CRLs. If there are any, every certificate in a client's chain needs a current CRL from
    /// its issuer, as with OpenSSL.
    pub revoked: RevocationLists,
    /// Whether a client may omit its certificate. One that it presents must still be valid.
    pub optional: bool,
    /// Whether a self-signed certificate is accepted within its validity period.
    pub accept_self_signed: bool,
    /// Whether a client with a missing or invalid certificate is disconnected. Otherwise only the
    /// later authentication protects the port.
    pub disconnect_on_failure: bool,
}

/// Maximum number of intermediate certificates. webpki tries every path through them, which takes
/// seconds for forty that could all have issued each other (contract G3).
const MAX_INTERMEDIATES: usize = 4;

/// More certificates than [`MAX_INTERMEDIATES`].
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("the peer sent {0} intermediate certificates; the limit is {MAX_INTERMEDIATES}")]
struct LongChain(usize);

/// Bounds the cost of path building. Every verifier must call this first.
///
/// # Errors
///
/// When there are too many `intermediates`.
pub fn check_chain_length(intermediates: &[CertificateDer<'_>]) -> Result<(), Error> {
    match intermediates.len() {
        ..=MAX_INTERMEDIATES => Ok(()),
        many => {
            let error = OtherError(Arc::new(LongChain(many)));
            Err(CertificateError::Other(error).into())
        }
    }
}

/// Wraps webpki's verifier with the configured exceptions.
#[derive(Debug)]
struct ClientVerifier {
    strict: Arc<dyn ClientCertVerifier>,
    /// Certificates accepted by exact match, even though webpki rejects them as client
    /// certificates.
    pinned: Option<TrustAnchors>,
    accept_self_signed: bool,
    disconnect_on_failure: bool,
    expired: LogLimit,
}

// === impl ClientVerification ===

impl ClientVerification {
    /// Builds the verifier, for example to check previously accepted certificates again.
    ///
    /// # Errors
    ///
    /// When rustls rejects the CAs or CRLs.
    pub fn verifier(self) -> Result<Arc<dyn ClientCertVerifier>, ServerTlsError> {
        self.verifier_with(provider())
    }

    pub(super) fn verifier_with(
        self,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Arc<dyn ClientCertVerifier>, ServerTlsError> {
        let roots = Arc::clone(self.anchors.roots());
        // A pinned certificate cannot be checked for revocation, so CRLs disable pinning.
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
        // Clients select their certificate by these hints, and would withhold a self-signed one.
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
    fn is_pinned(&self, certificate: &CertificateDer<'_>) -> bool {
        let pinned = self.pinned.as_ref();
        pinned.is_some_and(|pinned| pinned.contains(certificate))
    }

    /// Logs the subject of an expired certificate. The connection's own log line has only an
    /// address, because the client is refused before it names its domain.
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

    /// Whether a client is accepted despite `error` in its certificate.
    fn tolerates(&self, error: &Error) -> bool {
        if !self.disconnect_on_failure {
            let reason = explain(error);
            tracing::debug!(reason, "Client certificate not verified");
        }
        !self.disconnect_on_failure
    }

    /// If a failed certificate is tolerated, so is an unverifiable signature: webpki cannot read
    /// the key of an X.509 version 1 certificate.
    fn accept_signature(&self, verified: SignatureVerdict) -> SignatureVerdict {
        match verified {
            Err(error @ Error::InvalidCertificate(_)) if self.tolerates(&error) => {
                Ok(HandshakeSignatureValid::assertion())
            }
            verified => verified,
        }
    }
}

/// Whether webpki's only objection is an unknown issuer, or that the certificate is a CA's, as
/// those from `openssl req -x509` are. webpki reports expiry before either.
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

/// Whether `certificate` is self-signed and valid at `now`. webpki cannot check this: it rejects
/// such certificates, which are often marked as CAs.
pub(super) fn is_valid_self_signed(certificate: &CertificateDer<'_>, now: UnixTime) -> bool {
    Certificate::parse(certificate)
        .is_some_and(|parsed| parsed.validity.includes(now) && parsed.is_self_signed())
}
