use std::sync::Arc;

use switchyard_listener::tls::Identity;
use tokio_rustls::rustls::SignatureScheme;
use tokio_rustls::rustls::client::ResolvesClientCert;
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;

use super::NodeCertificate;

/// The certificates that a node can present to its peers.
///
/// A node has both while the cluster moves between `[cluster.tls]` and a secret. It then chooses by the CAs that the
/// peer lists in the handshake (RFC 8446 §4.2.4).
#[derive(Debug)]
pub(super) struct PeerIdentity {
    pub(super) from_files: Option<Identity>,
    pub(super) from_secret: Option<Arc<NodeCertificate>>,
}

impl PeerIdentity {
    /// The DNS names in any of them.
    pub(super) fn dns_names(&self) -> Arc<[String]> {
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
