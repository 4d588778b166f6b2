//! TLS between XMPP servers: dialling, and authenticating a domain by its certificate.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{Resumption, WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{CertificateError, ClientConfig, DistinguishedName, Error, OtherError};

use super::client_verifier::{is_valid_self_signed, lacks_only_issuer};
use super::x509::{Certificate, server_name};
use super::{
    CipherSuites, Identity, RevocationLists, ServerTlsError, TlsVersion, TrustAnchors,
    check_chain_length, provider,
};
use crate::signature_methods;

/// What is required of a dialled server's certificate.
#[derive(Debug, Clone)]
pub enum CertificatePolicy {
    /// It must authenticate the domain.
    Proof(ServerProof),
    /// It must authenticate the domain or be self-signed.
    ProofOrSelfSigned(ServerProof),
    /// Any certificate is accepted, so TLS protects only against passive eavesdropping.
    Any,
}

/// The TLS settings for outgoing connections to servers.
#[derive(Debug, Clone)]
pub struct DialTls {
    /// What is required of the server's certificate.
    pub wanted: CertificatePolicy,
    /// The enabled TLS versions.
    pub versions: Vec<TlsVersion>,
    /// The enabled cipher suites.
    pub ciphers: CipherSuites,
}

// === impl DialTls ===

impl DialTls {
    /// Builds the configuration to dial `domain`, with `identity` as the client certificate.
    ///
    /// # Errors
    ///
    /// When no cipher suite fits the enabled versions.
    pub fn client(
        &self,
        domain: &str,
        identity: Option<&Identity>,
    ) -> Result<ClientConfig, ServerTlsError> {
        let refused = |error: Error| ServerTlsError::Refused(error.to_string());
        let provider = Arc::new(CryptoProvider {
            cipher_suites: self.ciphers.clone().into_suites(),
            ..CryptoProvider::clone(provider())
        });
        let versions: Vec<_> = self.versions.iter().map(|v| v.supported()).collect();
        let verifier = OutgoingVerifier {
            domain: domain.to_owned(),
            wanted: self.wanted.clone(),
        };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)
            .map_err(refused)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match identity {
            Some(identity) => {
                let key = SingleCertAndKey::from(Arc::clone(identity.certified_key()));
                builder.with_client_cert_resolver(Arc::new(key))
            }
            None => builder.with_no_client_auth(),
        };
        // A server does not request the client certificate in a resumed session.
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}

/// Verifies the certificate against the XMPP domain, not the host name that was dialled.
#[derive(Debug)]
struct OutgoingVerifier {
    domain: String,
    wanted: CertificatePolicy,
}

impl ServerCertVerifier for OutgoingVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain = || [std::slice::from_ref(leaf), intermediates].concat();
        match &self.wanted {
            CertificatePolicy::Any => check_chain_length(intermediates)?,
            CertificatePolicy::Proof(proof) => proof.check(&chain(), &self.domain)?,
            CertificatePolicy::ProofOrSelfSigned(_) if is_valid_self_signed(leaf, now) => {}
            CertificatePolicy::ProofOrSelfSigned(proof) => proof.check(&chain(), &self.domain)?,
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!(|_, signature| signature.verify_leniently());
}

/// Requests a certificate from connecting servers, and checks only that they hold its key.
/// [`ServerProof`] later checks it for each domain that they claim.
#[derive(Debug)]
pub(super) struct IncomingVerifier;

impl ClientCertVerifier for IncomingVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        check_chain_length(intermediates)?;
        Ok(ClientCertVerified::assertion())
    }

    signature_methods!(|_, signature| signature.verify_leniently());
}

/// Checks whether a certificate authenticates a domain (RFC 6120 §13.7.1, RFC 9525).
///
/// It serves both directions. The `serverAuth` usage suffices for a connecting server too, because
/// many CAs issue no other.
#[derive(Debug, Clone)]
pub struct ServerProof {
    /// `None` if no CA is trusted.
    verifier: Option<Arc<WebPkiServerVerifier>>,
    /// Certificates accepted by exact match, without a trusted issuer.
    pinned: Option<TrustAnchors>,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the trust store of this node is empty: it has no CA certificates to verify the peer's certificate with"
)]
struct EmptyTrustStore;

// === impl ServerProof ===

impl ServerProof {
    /// Trusts certificates that `anchors` issued and that are not `revoked`. The anchors may
    /// include a server's own certificate.
    ///
    /// # Errors
    ///
    /// When rustls rejects the CAs or CRLs.
    pub fn new(anchors: TrustAnchors, revoked: &RevocationLists) -> Result<Self, ServerTlsError> {
        let roots = Arc::clone(anchors.roots());
        let verifier = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(provider()))
            .with_crls(revoked.lists().iter().cloned())
            .enforce_revocation_expiration()
            .build()
            .map_err(|error| ServerTlsError::Clients(error.to_string()))?;
        Ok(Self {
            verifier: Some(verifier),
            pinned: revoked.lists().is_empty().then_some(anchors),
        })
    }

    /// Trusts no certificate.
    #[must_use]
    pub const fn empty() -> Self {
        Self {
            verifier: None,
            pinned: None,
        }
    }

    /// Whether it trusts no CA at all.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.verifier.is_none()
    }

    /// Checks `chain`, leaf first, for `domain`.
    ///
    /// # Errors
    ///
    /// Why the chain does not authenticate the domain: see [`explain`](super::explain).
    pub fn check(&self, chain: &[CertificateDer<'_>], domain: &str) -> Result<(), Error> {
        self.check_chain(chain)?;
        check_name(chain, domain)
    }

    /// Checks `chain` without regard to a domain. An unauthenticated client can make this take
    /// several milliseconds.
    pub(crate) fn check_chain(&self, chain: &[CertificateDer<'_>]) -> Result<(), Error> {
        let Some((leaf, intermediates)) = chain.split_first() else {
            return Err(Error::NoCertificatesPresented);
        };
        check_chain_length(intermediates)?;
        let now = UnixTime::now();
        let verifier = self
            .verifier
            .as_ref()
            .ok_or_else(|| CertificateError::Other(OtherError(Arc::new(EmptyTrustStore))))?;
        // rustls checks the name last, so a name mismatch means that the chain is valid.
        let any =
            ServerName::try_from("any.invalid").map_err(|_| CertificateError::NotValidForName)?;
        match verifier.verify_server_cert(leaf, intermediates, &any, &[], now) {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(()),
            Err(error) if lacks_only_issuer(&error) && self.is_pinned(leaf, now) => Ok(()),
            verified => verified.map(drop),
        }
    }

    fn is_pinned(&self, leaf: &CertificateDer<'_>, now: UnixTime) -> bool {
        let pinned = self.pinned.as_ref();
        pinned.is_some_and(|pinned| pinned.contains(leaf)) && is_valid(leaf, now)
    }
}

/// Checks that the leaf of a previously verified `chain` is still valid, and valid for `domain`.
pub(crate) fn check_name(chain: &[CertificateDer<'_>], domain: &str) -> Result<(), Error> {
    let leaf = chain.first().ok_or(Error::NoCertificatesPresented)?;
    if !is_valid(leaf, UnixTime::now()) {
        return Err(CertificateError::Expired.into());
    }
    let name = server_name(domain).ok_or(CertificateError::NotValidForName)?;
    verify_server_name(&ParsedCertificate::try_from(leaf)?, &name)
}

fn is_valid(leaf: &CertificateDer<'_>, now: UnixTime) -> bool {
    Certificate::parse(leaf).is_some_and(|leaf| leaf.validity.includes(now))
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose,
        IsCa, KeyPair, date_time_ymd,
    };

    use super::*;

    fn ca(name: &str) -> CertifiedIssuer<'static, KeyPair> {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
    }

    /// Parameters for a server certificate with these names.
    fn params(names: &[&str]) -> CertificateParams {
        let names: Vec<_> = names.iter().map(ToString::to_string).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params
    }

    #[test]
    fn contract_f3_f5_a_certificate_proves_the_domains_that_it_names() {
        let (ours, theirs) = (ca("ours"), ca("theirs"));
        let anchors = TrustAnchors::from_pem(ours.pem().as_bytes()).unwrap();
        let proof = ServerProof::new(anchors, &RevocationLists::default()).unwrap();
        let key = KeyPair::generate().unwrap();
        let check = |params: &CertificateParams,
                     issuer: &CertifiedIssuer<'static, KeyPair>,
                     domain: &str| {
            let certificate = params.signed_by(&key, issuer).unwrap();
            proof.check(&[certificate.der().clone()], domain).is_ok()
        };
        for (names, domain, proves) in [
            (&["a.test"][..], "a.test", true),
            (&["b.test", "a.test"], "a.test", true),
            (&["a.test"], "sub.a.test", false),
            (&["a.test"], "test", false),
            (&["*.a.test"], "sub.a.test", true),
            (&["*.a.test"], "a.test", false),
            (&["*.a.test"], "one.sub.a.test", false),
            (&["xn--bcher-kva.test"], "bücher.test", true),
            (&["192.0.2.1"], "192.0.2.1", true),
            (&["192.0.2.1"], "192.0.2.2", false),
        ] {
            assert_eq!(
                check(&params(names), &ours, domain),
                proves,
                "{names:?} {domain}"
            );
        }
        assert!(
            !check(&params(&["a.test"]), &theirs, "a.test"),
            "somebody else's authority"
        );
        let mut expired = params(&["a.test"]);
        expired.not_after = date_time_ymd(2021, 1, 1);
        assert!(!check(&expired, &ours, "a.test"), "expired");
        let mut for_clients = params(&["a.test"]);
        for_clients.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        assert!(!check(&for_clients, &ours, "a.test"), "for clients alone");
        let mut by_common_name = params(&[]);
        by_common_name
            .distinguished_name
            .push(DnType::CommonName, "a.test");
        assert!(
            !check(&by_common_name, &ours, "a.test"),
            "the common name is no name (RFC 9525)"
        );
        let leaf = params(&["a.test"]).self_signed(&key).unwrap();
        assert!(
            proof.check(&[leaf.der().clone()], "a.test").is_err(),
            "self-signed"
        );
        assert!(proof.check(&[], "a.test").is_err());
    }
}
