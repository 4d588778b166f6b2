//! This side's certificates and keys, and the choice among several by server name.

use std::fmt;
use std::sync::Arc;

use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;

use super::error::describe_webpki_error;
use super::x509::Certificate;
use super::{PrivateKey, Validity, pem, provider, server_name};

/// A leaf certificate, followed by its intermediate CAs.
#[derive(Debug, Clone)]
pub struct CertificateChain(Vec<CertificateDer<'static>>);

/// A certificate chain with its private key. `Debug` does not show the key.
#[derive(Clone)]
pub struct Identity(Arc<CertifiedKey>);

/// Why a certificate chain cannot be loaded or used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// The PEM, or one of the certificates, is malformed.
    #[error("{0}")]
    Malformed(String),
    /// The file has no certificate.
    #[error("the file contains no certificate: expected a PEM section CERTIFICATE")]
    Missing,
    /// The leaf is older than X.509 version 3. OpenSSL creates and accepts these; rustls does not.
    #[error("the certificate {}", describe_webpki_error(&webpki::Error::UnsupportedCertVersion))]
    Version,
    /// Peers that verify the leaf with rustls would reject it.
    #[error("the certificate {0}")]
    Unusable(&'static str),
}

/// Why a certificate chain and a private key cannot be combined.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// The key does not match the leaf certificate.
    #[error(
        "the key does not belong to the first certificate of the chain, which must be the \
         server's own"
    )]
    Mismatch,
    /// The key type is not supported.
    #[error(
        "the key type is not supported: use RSA of 2048 to 8192 bits, ECDSA on P-256 or P-384, or Ed25519"
    )]
    UnsupportedKey,
}

// === impl CertificateChain ===

impl CertificateChain {
    /// Parses a PEM chain: the leaf first, then each issuer.
    ///
    /// # Errors
    ///
    /// When there is no certificate, or one is malformed.
    pub fn from_pem(text: &[u8]) -> Result<Self, CertificateError> {
        let chain =
            pem::sections::<CertificateDer<'_>>(text).map_err(CertificateError::Malformed)?;
        if chain.is_empty() {
            return Err(CertificateError::Missing);
        }
        for (index, certificate) in chain.iter().enumerate() {
            if Certificate::parse(certificate).is_none() {
                let text = format!("certificate {} of the file is malformed", index + 1);
                return Err(CertificateError::Malformed(text));
            }
        }
        Ok(Self(chain))
    }

    /// Checks that rustls can parse the leaf. Otherwise peers that use rustls reject it.
    ///
    /// # Errors
    ///
    /// Describes the defect and the remedy.
    pub fn check(&self) -> Result<(), CertificateError> {
        let leaf = self.0.first().ok_or(CertificateError::Missing)?;
        match webpki::EndEntityCert::try_from(leaf) {
            Ok(_) => Ok(()),
            Err(webpki::Error::UnsupportedCertVersion) => Err(CertificateError::Version),
            Err(error) => Err(CertificateError::Unusable(describe_webpki_error(&error))),
        }
    }

    /// The DNS names of the first certificate.
    #[must_use]
    pub fn dns_names(&self) -> Vec<String> {
        self.0.first().map_or_else(Vec::new, dns_names)
    }

    /// The subject and validity period of each certificate.
    pub fn validities(&self) -> impl Iterator<Item = (String, Validity)> {
        self.0.iter().filter_map(|certificate| {
            let validity = Certificate::parse(certificate)?.validity;
            Some((subject(certificate), validity))
        })
    }
}

/// A certificate's display name: its first DNS name, or else its common name.
pub(super) fn subject(certificate: &CertificateDer<'_>) -> String {
    let name = dns_names(certificate).into_iter().next();
    name.or_else(|| Certificate::parse(certificate)?.common_name())
        .unwrap_or_default()
}

/// The DNS names of a certificate (RFC 5280 §4.2.1.6). The certificate is not verified.
#[must_use]
pub fn dns_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let parsed = webpki::EndEntityCert::try_from(certificate);
    parsed.map_or_else(
        |_| Vec::new(),
        |parsed| parsed.valid_dns_names().map(str::to_owned).collect(),
    )
}

// === impl Identity ===

impl Identity {
    /// Combines a chain and its key. The certificate may be one that rustls would not verify: see
    /// [`CertificateChain::check`].
    ///
    /// # Errors
    ///
    /// When the key does not match the certificate, or is not supported.
    pub fn new(chain: CertificateChain, key: PrivateKey) -> Result<Self, IdentityError> {
        let key = provider()
            .key_provider
            .load_private_key(key.into_der())
            .map_err(|_| IdentityError::UnsupportedKey)?;
        let leaf = chain.0.first().and_then(|leaf| Certificate::parse(leaf));
        let fits = key.public_key().is_none_or(|public_key| {
            leaf.is_some_and(|leaf| leaf.public_key == public_key.as_ref())
        });
        if !fits {
            return Err(IdentityError::Mismatch);
        }
        Ok(Self(Arc::new(CertifiedKey::new(chain.0, key))))
    }

    /// The DNS names of the leaf certificate.
    #[must_use]
    pub fn dns_names(&self) -> Vec<String> {
        self.0.cert.first().map_or_else(Vec::new, dns_names)
    }

    /// Whether the leaf is within its validity period, and whether the whole chain is.
    pub(super) fn validity_at(&self, now: UnixTime) -> (bool, bool) {
        let chain = self.0.cert.iter();
        let mut valid =
            chain.map(|it| Certificate::parse(it).is_some_and(|it| it.validity.includes(now)));
        let leaf = valid.next().unwrap_or(false);
        (leaf, leaf && valid.all(|is_valid| is_valid))
    }

    /// A warning for the operator if the key makes handshakes needlessly expensive, and far more so
    /// for this side than for the client.
    #[must_use]
    pub fn key_warning(&self) -> Option<String> {
        const BASELINE_BITS: usize = 2048;
        let leaf = Certificate::parse(self.0.cert.first()?)?;
        let bits = leaf.rsa_bits().filter(|bits| *bits > BASELINE_BITS)?;
        // Signing time grows with the cube of the key length.
        let times = (bits as f64 / BASELINE_BITS as f64).powi(3).round();
        Some(format!(
            "the key is RSA of {bits} bits: each TLS handshake takes the processor about {times} \
             times as long as with {BASELINE_BITS}, and anybody can ask for one; prefer an ECDSA key on \
             P-256, which is faster than either"
        ))
    }

    /// The identity in the form that rustls certificate resolvers return.
    #[must_use]
    pub fn certified_key(&self) -> &Arc<CertifiedKey> {
        &self.0
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({} certificates, ***)", self.0.cert.len())
    }
}

/// Several identities, from which one is selected by server name.
#[derive(Clone, Default)]
pub struct Certificates(Arc<[Identity]>);

/// Selects a certificate by SNI, then by the requested domain, and else uses the default.
#[derive(Debug)]
struct CertificateResolver {
    certificates: Certificates,
    /// The domain that the client requested before TLS.
    requested: Option<String>,
}

// === impl Certificates ===

impl Certificates {
    /// The first valid identity is the default, used when no name matches.
    #[must_use]
    pub fn new(identities: Vec<Identity>) -> Self {
        Self(identities.into())
    }

    /// The DNS names of all identities.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.0.iter().flat_map(Identity::dns_names).collect()
    }

    /// A copy with `first` prepended.
    #[must_use]
    pub fn with(&self, first: Option<Identity>) -> Self {
        Self(first.into_iter().chain(self.0.iter().cloned()).collect())
    }

    /// The first identity.
    #[must_use]
    pub fn first(&self) -> Option<&Identity> {
        self.0.first()
    }

    /// The identity for `domain`, a prepared domainpart. If several match, the first that is valid
    /// now.
    #[must_use]
    pub fn for_domain(&self, domain: &str) -> Option<&Identity> {
        let name = server_name(domain)?;
        prefer_valid(self.0.iter().filter(|identity| {
            let leaf = identity.certified_key().cert.first();
            let leaf = leaf.and_then(|leaf| webpki::EndEntityCert::try_from(leaf).ok());
            leaf.is_some_and(|leaf| leaf.verify_is_valid_for_subject_name(&name).is_ok())
        }))
    }

    /// A resolver for a client that `requested` a domain before TLS.
    pub(crate) fn resolver(&self, requested: Option<String>) -> Arc<dyn ResolvesServerCert> {
        Arc::new(CertificateResolver {
            certificates: self.clone(),
            requested,
        })
    }
}

/// The first identity whose whole chain is valid now, else the first whose own certificate is, else
/// the first.
fn prefer_valid<'a>(identities: impl Iterator<Item = &'a Identity>) -> Option<&'a Identity> {
    let now = UnixTime::now();
    let (mut partly_valid, mut invalid) = (None, None);
    for identity in identities {
        match identity.validity_at(now) {
            (_, true) => return Some(identity),
            (true, false) => partly_valid.get_or_insert(identity),
            (false, false) => invalid.get_or_insert(identity),
        };
    }
    partly_valid.or(invalid)
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Certificates({})", self.0.len())
    }
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let names = hello
            .server_name()
            .into_iter()
            .chain(self.requested.as_deref());
        let fitting = names
            .filter_map(|name| self.certificates.for_domain(name))
            .next();
        let identity = fitting.or_else(|| prefer_valid(self.certificates.0.iter()))?;
        Some(Arc::clone(identity.certified_key()))
    }
}
