//! The TLS configuration between nodes, built from `[cluster.tls]`, the cluster secret, or both.

use std::fmt;
use std::sync::Arc;

use switchyard_listener::tls::{Identity, RevocationLists, TrustAnchors, provider};
use tokio_rustls::rustls::client::{ResolvesClientCert, Resumption};
use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{CertificateError, ClientConfig, Error, ServerConfig, SignatureScheme};

use super::node_verifier::{Issuers, NodeVerifier};
use super::{ALPN, NodeCertificate, PortTls};

/// Mutual TLS between nodes. Only TLS 1.3 is enabled, because both ends are Switchyard.
#[derive(Clone)]
pub(crate) struct PeerTls {
    port: PortTls,
    identity: Arc<PeerIdentity>,
    /// The DNS names of the certificate.
    names: Arc<[String]>,
    /// Accepts any node of the cluster.
    verifier: NodeVerifier,
}

/// The contents of the files in `[cluster.tls]`.
#[derive(Clone)]
pub(crate) struct PeerFiles {
    identity: Identity,
    issuers: Issuers,
}

/// The certificates do not form a usable configuration.
#[derive(Debug, thiserror::Error)]
#[error("cannot set up TLS with these certificates: {0}")]
pub(crate) struct PeerTlsError(String);

impl PeerTlsError {
    fn of(cause: impl fmt::Display) -> Self {
        Self(cause.to_string())
    }
}

impl PeerFiles {
    /// Presents `identity`, and trusts peers whose certificates `anchors` have issued.
    ///
    /// # Errors
    ///
    /// Fails if rustls rejects the CAs or CRLs.
    pub(crate) fn new(
        identity: Identity,
        anchors: &TrustAnchors,
        revoked: &RevocationLists,
    ) -> Result<Self, PeerTlsError> {
        let issuers = Issuers::new(anchors, revoked).map_err(PeerTlsError::of)?;
        Ok(Self { identity, issuers })
    }

    /// Checks that current CRLs cover this node's own certificate. With expired CRLs, or those of
    /// another CA, every node would reject its peers.
    pub(crate) fn check_crls(&self) -> Result<(), PeerTlsError> {
        let chain = &self.identity.certified_key().cert;
        let Some((end_entity, intermediates)) = chain.split_first() else {
            return Ok(());
        };
        let clients = &self.issuers.clients;
        match clients.verify_client_cert(end_entity, intermediates, UnixTime::now()) {
            Err(Error::InvalidCertificate(
                error @ (CertificateError::UnknownRevocationStatus
                | CertificateError::ExpiredRevocationList
                | CertificateError::ExpiredRevocationListContext { .. }),
            )) => Err(PeerTlsError::of(error)),
            _ => Ok(()),
        }
    }
}

impl PeerTls {
    /// Builds the configuration from certificate files, a cluster secret, or both.
    ///
    /// # Errors
    ///
    /// Fails if there is no CA to trust, or rustls rejects the configuration.
    pub(crate) fn new(
        files: Option<&PeerFiles>,
        from_secret: Option<&Arc<NodeCertificate>>,
    ) -> Result<Self, PeerTlsError> {
        let ca = from_secret.map(|certificate| certificate.ca());
        let verifier = NodeVerifier::new(files.map(|files| files.issuers.clone()), ca);
        let verifier = verifier.map_err(PeerTlsError::of)?;
        let identity = Arc::new(PeerIdentity {
            from_files: files.map(|files| files.identity.clone()),
            from_secret: from_secret.cloned(),
        });
        Ok(Self {
            names: identity.dns_names(),
            port: PortTls {
                server: server(&identity, &verifier).map_err(PeerTlsError::of)?,
                clients: Some(Arc::new(verifier.clone())),
                trusts_secret: from_secret.is_some(),
            },
            identity,
            verifier,
        })
    }

    /// The DNS names of this node's certificate.
    pub(super) fn names(&self) -> &Arc<[String]> {
        &self.names
    }

    /// The configuration of the peer port.
    pub(crate) fn port(&self) -> &PortTls {
        &self.port
    }

    /// The client configuration for the node `name`, or for any node if it is `None`.
    pub(super) fn client(&self, name: Option<&str>) -> Result<ClientConfig, Error> {
        let mut client = ClientConfig::builder_with_provider(Arc::clone(provider()))
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self.verifier.expecting(name)))
            .with_client_cert_resolver(Arc::<PeerIdentity>::clone(&self.identity));
        client.alpn_protocols = vec![ALPN.to_vec()];
        // Nodes are identified by their certificates, not by SNI.
        client.enable_sni = false;
        client.resumption = Resumption::disabled();
        Ok(client)
    }
}

fn server(
    identity: &Arc<PeerIdentity>,
    verifier: &NodeVerifier,
) -> Result<Arc<ServerConfig>, Error> {
    let mut server = ServerConfig::builder_with_provider(Arc::clone(provider()))
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::new(verifier.clone()))
        .with_cert_resolver(Arc::<PeerIdentity>::clone(identity));
    server.alpn_protocols = vec![ALPN.to_vec()];
    // Disable resumption, so that every connection is authenticated again.
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    Ok(Arc::new(server))
}

impl fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PeerTls({:?})", self.identity)
    }
}

/// The certificates that a node can present to its peers.
///
/// A node has both while the cluster moves between `[cluster.tls]` and a secret. It then chooses by
/// the CAs that the peer lists in the handshake (RFC 8446 §4.2.4).
#[derive(Debug)]
struct PeerIdentity {
    from_files: Option<Identity>,
    from_secret: Option<Arc<NodeCertificate>>,
}

impl PeerIdentity {
    /// The DNS names of all these certificates.
    fn dns_names(&self) -> Arc<[String]> {
        let from_secret = self.from_secret.as_ref().map(|it| it.identity());
        let all = self.from_files.iter().chain(&from_secret);
        all.flat_map(Identity::dns_names).collect()
    }

    fn choose(&self, peer_trusts: impl Fn(&[u8]) -> bool) -> Option<Arc<CertifiedKey>> {
        let from_secret = self.from_secret.as_ref().filter(|certificate| {
            let mut subjects = certificate.ca().subjects().iter();
            self.from_files.is_none() || subjects.any(|subject| peer_trusts(subject.as_ref()))
        });
        let identity = from_secret.map(|certificate| certificate.identity());
        let identity = identity.as_ref().or(self.from_files.as_ref())?;
        Some(Arc::clone(identity.certified_key()))
    }
}

impl ResolvesServerCert for PeerIdentity {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let listed = hello.certificate_authorities().unwrap_or_default();
        self.choose(|subject| listed.iter().any(|it| it.as_ref() == subject))
    }
}

impl ResolvesClientCert for PeerIdentity {
    fn resolve(&self, listed: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.choose(|subject| listed.contains(&subject))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
