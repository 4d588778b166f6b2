use std::sync::Arc;

use switchyard_listener::tls::{check_chain_length, dns_names};
use switchyard_registry::carries;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};

/// Verifies that the other side is a node of the cluster: by its name, not by the host it runs on.
/// Its certificate must be good for both sides of a connection, which tells nodes from clients of
/// the API that have a certificate of the same authority.
#[derive(Debug, Clone)]
pub(super) struct NodeVerifier {
    pub(super) servers: Arc<WebPkiServerVerifier>,
    pub(super) clients: Arc<dyn ClientCertVerifier>,
    /// Its `node.name`; `None`: any node will do.
    pub(super) expected: Option<String>,
}

/// A certificate that is fine, but another node's.
#[derive(Debug, thiserror::Error)]
#[error(
    "the peer's certificate is for {found}, not for {expected}: see cluster.members, cluster.seeds and \
     the certificate"
)]
pub(super) struct WrongName {
    expected: String,
    found: String,
}

/// A certificate that names no node.
#[derive(Debug, thiserror::Error)]
#[error("the peer's certificate has no DNS name, which must be its node.name")]
struct NoName;

impl NodeVerifier {
    fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        check_chain_length(intermediates)?;
        let names = dns_names(end_entity);
        // The chain is verified for a name that the certificate has; which one matters is below.
        let own = names
            .iter()
            .find_map(|name| ServerName::try_from(&**name).ok());
        let own = own.ok_or_else(|| refused(NoName))?;
        let verified =
            self.servers
                .verify_server_cert(end_entity, intermediates, &own, &[], now)?;
        match &self.expected {
            Some(expected) if !carries(&names, expected) => Err(refused(WrongName {
                expected: expected.clone(),
                found: names.join(", "),
            })),
            _ => Ok(verified),
        }
    }
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.servers
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.servers
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.servers.supported_verify_schemes()
    }
}

impl ClientCertVerifier for NodeVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.clients.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(end_entity, intermediates, now)?;
        self.clients
            .verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.clients
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.clients
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.clients.supported_verify_schemes()
    }
}

fn refused(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(error))))
}
