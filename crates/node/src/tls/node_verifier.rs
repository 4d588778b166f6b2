//! Verifies the certificates of peers, as a client and as a server.

use std::sync::Arc;

use switchyard_listener::signature_methods;
use switchyard_listener::tls::{
    RevocationLists, TrustAnchors, check_chain_length, dns_names, provider,
};
use switchyard_registry::certificate_has_name;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use tokio_rustls::rustls::{CertificateError, DistinguishedName, Error, OtherError};

use super::ClusterCa;

/// Verifies that a peer is a cluster node, by its name rather than its host. A client's certificate
/// must also be valid for a server, which distinguishes nodes from API clients that have a
/// certificate from the same CA.
#[derive(Debug, Clone)]
pub(super) struct NodeVerifier {
    /// The CAs of the secret and those of `[cluster.tls]`. They are separate, because the CRLs of
    /// the latter must not apply to the former.
    issuers: Arc<[Issuers]>,
    /// The names of all trusted CAs.
    subjects: Arc<[DistinguishedName]>,
    has_secret: bool,
    /// The expected `node.name`. `None` accepts any node.
    expected: Option<String>,
}

/// Verifies chains against one set of CAs and their CRLs.
#[derive(Debug, Clone)]
pub(super) struct Issuers {
    servers: Arc<WebPkiServerVerifier>,
    pub(super) clients: Arc<dyn ClientCertVerifier>,
}

/// A valid certificate of another node.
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

impl Issuers {
    pub(super) fn new(
        anchors: &TrustAnchors,
        revoked: &RevocationLists,
    ) -> Result<Self, VerifierBuilderError> {
        let roots = || Arc::clone(anchors.roots());
        let servers = WebPkiServerVerifier::builder_with_provider(roots(), Arc::clone(provider()))
            .with_crls(revoked.lists().iter().cloned())
            .enforce_revocation_expiration()
            .build()?;
        let clients = WebPkiClientVerifier::builder_with_provider(roots(), Arc::clone(provider()))
            .with_crls(revoked.lists().iter().cloned())
            .enforce_revocation_expiration()
            .build()?;
        Ok(Self { servers, clients })
    }
}

impl NodeVerifier {
    /// Accepts any node with a certificate from `files` or from `secret`.
    pub(super) fn new(
        files: Option<Issuers>,
        secret: Option<&ClusterCa>,
    ) -> Result<Self, VerifierBuilderError> {
        let derived = secret.map(|ca| Issuers::new(ca.anchors(), &RevocationLists::default()));
        let issuers: Arc<[_]> = derived.transpose()?.into_iter().chain(files).collect();
        let subjects = issuers
            .iter()
            .flat_map(|it| it.clients.root_hint_subjects());
        Ok(Self {
            subjects: subjects.cloned().collect(),
            issuers,
            has_secret: secret.is_some(),
            expected: None,
        })
    }

    /// Accepts only the node called `name`, if one is given.
    pub(super) fn expecting(&self, name: Option<&str>) -> Self {
        Self {
            expected: name.map(str::to_owned),
            ..self.clone()
        }
    }

    /// Returns the result from the first set of CAs that knows the chain's issuer.
    fn verify_with_issuers<T>(
        &self,
        verify: impl Fn(&Issuers) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let unknown = Error::InvalidCertificate(CertificateError::UnknownIssuer);
        let mut results = self.issuers.iter().map(verify);
        let known = results.find(|result| result.as_ref().err() != Some(&unknown));
        known.unwrap_or(Err(unknown))
    }

    fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        check_chain_length(intermediates)?;
        let names = dns_names(end_entity);
        // Verify the chain for any name in the certificate. The expected name is checked below.
        let own = names
            .iter()
            .find_map(|name| ServerName::try_from(&**name).ok());
        let own = own.ok_or_else(|| invalid_certificate(NoName))?;
        let verified = self.verify_with_issuers(|it| {
            it.servers
                .verify_server_cert(end_entity, intermediates, &own, &[], now)
        })?;
        match &self.expected {
            Some(expected) if !certificate_has_name(&names, expected) => {
                Err(invalid_certificate(WrongName {
                    expected: expected.clone(),
                    found: names.join(", "),
                }))
            }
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

    signature_methods!();

    /// Tells a peer with two certificates that this node has the secret.
    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        self.has_secret.then_some(&self.subjects)
    }
}

impl ClientCertVerifier for NodeVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(end_entity, intermediates, now)?;
        self.verify_with_issuers(|it| {
            it.clients
                .verify_client_cert(end_entity, intermediates, now)
        })
    }

    signature_methods!();
}

fn invalid_certificate(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(error))))
}
