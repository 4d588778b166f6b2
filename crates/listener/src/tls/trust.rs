//! Trusted CAs and certificate revocation lists.

use std::fmt;
use std::sync::Arc;

use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use webpki::BorrowedCertRevocationList;

use super::pem;

/// The trusted CA certificates.
#[derive(Clone)]
pub struct TrustAnchors {
    roots: Arc<RootCertStore>,
    certificates: Arc<[CertificateDer<'static>]>,
}

/// Certificate revocation lists (CRLs).
#[derive(Clone, Default)]
pub struct RevocationLists(Vec<CertificateRevocationListDer<'static>>);

/// Why CA certificates or CRLs cannot be loaded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TrustError {
    /// The PEM or its contents are malformed.
    #[error("{0}")]
    Malformed(String),
    /// There is no certificate.
    #[error("the file contains no CA certificate: expected a PEM section CERTIFICATE")]
    NoCertificate,
    /// There is no revocation list.
    #[error("the file contains no revocation list: expected a PEM section X509 CRL, or DER")]
    NoRevocationList,
}

// === impl TrustAnchors ===

impl TrustAnchors {
    /// Trusts every certificate in the PEM `text`.
    ///
    /// # Errors
    ///
    /// When there is no certificate, or one is malformed.
    pub fn from_pem(text: &[u8]) -> Result<Self, TrustError> {
        let certificates =
            pem::sections::<CertificateDer<'_>>(text).map_err(TrustError::Malformed)?;
        if certificates.is_empty() {
            return Err(TrustError::NoCertificate);
        }
        let mut roots = RootCertStore::empty();
        for (index, certificate) in certificates.iter().enumerate() {
            roots.add(certificate.clone()).map_err(|_| {
                TrustError::Malformed(format!(
                    "certificate {} of the file is malformed",
                    index + 1
                ))
            })?;
        }
        Ok(Self {
            roots: Arc::new(roots),
            certificates: certificates.into(),
        })
    }

    /// Trusts the system's `certificates`, and skips those that cannot be parsed.
    #[must_use]
    pub fn from_system(certificates: Vec<CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        Self {
            roots: Arc::new(roots),
            certificates: certificates.into(),
        }
    }

    /// Whether no CA is trusted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.roots.is_empty()
    }

    /// The anchors as a rustls root store.
    #[must_use]
    pub fn roots(&self) -> &Arc<RootCertStore> {
        &self.roots
    }

    /// Whether `certificate` is itself an anchor, byte for byte.
    pub(super) fn contains(&self, certificate: &CertificateDer<'_>) -> bool {
        self.certificates.iter().any(|one| one == certificate)
    }
}

impl fmt::Debug for TrustAnchors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TrustAnchors({})", self.certificates.len())
    }
}

// === impl RevocationLists ===

impl RevocationLists {
    /// Adds the CRLs in `bytes`: any number as PEM, or one as DER.
    ///
    /// # Errors
    ///
    /// When there is no CRL, or one is malformed.
    pub fn add(&mut self, bytes: &[u8]) -> Result<(), TrustError> {
        let lists = if pem::is_pem(bytes) {
            pem::sections(bytes).map_err(TrustError::Malformed)?
        } else {
            vec![CertificateRevocationListDer::from(bytes.to_vec())]
        };
        if lists.is_empty() {
            return Err(TrustError::NoRevocationList);
        }
        let understood = |list: &CertificateRevocationListDer<'_>| {
            BorrowedCertRevocationList::from_der(list).is_ok()
        };
        if !lists.iter().all(understood) {
            return Err(TrustError::NoRevocationList);
        }
        self.0.extend(lists);
        Ok(())
    }

    /// The CRLs in DER.
    #[must_use]
    pub fn lists(&self) -> &[CertificateRevocationListDer<'static>] {
        &self.0
    }
}

impl fmt::Debug for RevocationLists {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RevocationLists({})", self.0.len())
    }
}
