//! Turns TLS handshake errors into messages that say what to fix.

use std::io;

use switchyard_listener::tls::explain as explain_generally;
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

/// As [`explain`], but names the cluster secret if this side `trusts_secret`.
pub(super) fn explain_with(trusts_secret: bool, error: &io::Error) -> String {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref());
    let cause = match tls.filter(|_| trusts_secret) {
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "the peer's certificate does not come from this node's cluster secret"
        }
        Some(Error::AlertReceived(AlertDescription::UnknownCA)) => {
            "the peer does not accept this node's cluster secret"
        }
        _ => return explain(error),
    };
    format!("{cause}: give all nodes the same cluster.secret_file or cluster.secret_env")
}

/// Explains why a TLS handshake failed, and how to fix it.
pub(crate) fn explain(error: &io::Error) -> String {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref());
    match tls {
        Some(error) => explain_tls(error),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            "the peer closed the connection during the TLS handshake".to_owned()
        }
        None => error.to_string(),
    }
}

fn explain_tls(error: &Error) -> String {
    let message = match error {
        Error::InvalidCertificate(error) => return explain_certificate(error),
        Error::AlertReceived(AlertDescription::UnknownCA) => {
            "the peer does not trust the CA of our certificate: see its cacertfile"
        }
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the peer does not speak TLS: check its TLS configuration"
        }
        other => return explain_generally(other),
    };
    message.to_owned()
}

fn explain_certificate(error: &CertificateError) -> String {
    let message = match error {
        CertificateError::UnknownIssuer => {
            "the peer's certificate was issued by a CA that is not trusted here: see cacertfile \
             (on the command line: --cacert)"
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "the peer's certificate is not valid for the requested host: see --api, and \
             the names in the certificate (cluster.certificate_names, or switchyard cluster certs --host)"
        }
        CertificateError::ApplicationVerificationFailure => {
            "the peer's certificate differs from the one in the configuration file"
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "the peer's certificate is not valid for this purpose: the extended key usage of a node must have both \
             serverAuth and clientAuth"
        }
        other => return explain_generally(&Error::InvalidCertificate(other.clone())),
    };
    message.to_owned()
}
