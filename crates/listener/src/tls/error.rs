//! TLS configuration errors, and readable messages for failed handshakes.

use tokio_rustls::rustls::{AlertDescription, CertificateError, Error, PeerIncompatible};

/// Why a TLS configuration cannot be built.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ServerTlsError {
    /// The certificate verifier cannot be built.
    #[error("clients cannot be verified: {0}")]
    Clients(String),
    /// No cipher suite fits the enabled versions and the key type.
    #[error(
        "none of the cipher suites can be used with the certificate's key ({0}) in the enabled TLS versions"
    )]
    NoUsableCipher(String),
    /// rustls rejects the configuration.
    #[error("{0}")]
    Refused(String),
}

/// Explains a failed TLS handshake to an operator, with the remedy where one is known.
#[must_use]
pub fn explain(error: &Error) -> String {
    match error {
        // Errors from our own verifiers are already readable.
        Error::InvalidCertificate(CertificateError::Other(other))
            if !other.0.is::<webpki::Error>() =>
        {
            other.0.to_string()
        }
        Error::InvalidCertificate(error) => {
            format!("the peer's certificate {}", describe_certificate_error(error))
        }
        Error::InvalidCertRevocationList(_) => {
            "the CRL in crl_files for the peer's certificate cannot be verified".to_owned()
        }
        Error::NoCertificatesPresented => "the peer presented no certificate".to_owned(),
        Error::PeerIncompatible(PeerIncompatible::NoKxGroupsInCommon) => {
            "the peer offers no supported key exchange group (X25519, P-256 or P-384)".to_owned()
        }
        Error::PeerIncompatible(_) => {
            "the peer supports none of the TLS versions, cipher suites or signature algorithms enabled here".to_owned()
        }
        Error::AlertReceived(alert) => explain_alert(*alert),
        other => other.to_string(),
    }
}

/// Describes a defect, as text that follows "the certificate".
pub(super) const fn describe_webpki_error(error: &webpki::Error) -> &'static str {
    match error {
        webpki::Error::UnsupportedCertVersion => {
            "is of X.509 version 1, which is not supported: issue version 3 \
             (openssl x509 -req ... -extfile FILE)"
        }
        webpki::Error::CaUsedAsEndEntity => {
            "is a CA certificate (CA:TRUE): issue a separate one for each component or \
             node (basicConstraints = CA:FALSE)"
        }
        webpki::Error::EndEntityUsedAsCa => {
            "has an issuer that is not a CA (it lacks basicConstraints = CA:TRUE)"
        }
        webpki::Error::UnsupportedCriticalExtension => {
            "has a critical extension that is not supported here: issue one without it"
        }
        webpki::Error::PathLenConstraintViolated | webpki::Error::NameConstraintViolation => {
            "violates a name or path length constraint of its CA"
        }
        _ => "does not conform to RFC 5280 (inspect it with openssl x509 -text)",
    }
}

fn describe_certificate_error(error: &CertificateError) -> &'static str {
    match error {
        CertificateError::UnknownIssuer => {
            "was issued by a CA that is not trusted here: see cacertfile"
        }
        CertificateError::BadSignature => {
            "has an invalid signature or does not match the peer's key: see \
             cacertfile"
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "has expired: renew it, or check the clocks"
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet: check the clocks"
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "is not valid for the domain"
        }
        CertificateError::Revoked => "is revoked",
        CertificateError::UnknownRevocationStatus => {
            "has an unknown revocation status: add the CRL of its CA to crl_files"
        }
        CertificateError::ExpiredRevocationList
        | CertificateError::ExpiredRevocationListContext { .. } => {
            "cannot be checked because a CRL in crl_files has expired: renew the CRL"
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "is not valid for this purpose: its extended key usage, if it has one, must name clientAuth for \
             a client, and serverAuth for a server"
        }
        CertificateError::UnhandledCriticalExtension => {
            describe_webpki_error(&webpki::Error::UnsupportedCriticalExtension)
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "or one of its issuers uses an unsupported algorithm, such as P-521 or SHA-1 \
             (supported: RSA of 2048 to 8192 bits, ECDSA on P-256 or P-384, Ed25519)"
        }
        CertificateError::BadEncoding => "is malformed",
        CertificateError::Other(other) => match other.0.downcast_ref() {
            Some(error) => describe_webpki_error(error),
            None => "is refused",
        },
        _ => "cannot be verified (openssl x509 -text shows it)",
    }
}

fn explain_alert(alert: AlertDescription) -> String {
    let message = match alert {
        AlertDescription::UnknownCA => "the peer does not trust the CA of our certificate",
        AlertDescription::CertificateRequired => {
            "the peer requires a client certificate, and none was sent"
        }
        AlertDescription::CertificateExpired => "the peer rejected our certificate as expired",
        AlertDescription::CertificateRevoked => "the peer rejected our certificate as revoked",
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::AccessDenied => {
            "the peer rejected our certificate: check that it has the name that the peer expects"
        }
        AlertDescription::ProtocolVersion => {
            "the peer supports none of the TLS versions enabled here"
        }
        // The alert does not say which, and arrives before the certificate.
        AlertDescription::HandshakeFailure | AlertDescription::InsufficientSecurity => {
            "the peer found no common cipher suite, curve or signature algorithm; a likely cause is a \
             certificate or key exchange on P-521 or Ed448, which are not supported here"
        }
        other => return format!("the peer aborted the TLS handshake: {other:?}"),
    };
    message.to_owned()
}
