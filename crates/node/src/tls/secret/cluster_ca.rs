use std::ops::Range;
use std::time::SystemTime;

use anyhow::Context;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use switchyard_listener::tls::rustls::DistinguishedName;
use switchyard_listener::tls::{CertificateChain, Identity, PrivateKey, TrustAnchors};

use super::ClusterSecret;
use crate::tls::authority::{Authority, Subject};

/// The CA of a secret, or the two CAs of a rotation.
///
/// The first CA issues certificates, and the second cross-signs the first. A peer or client that trusts either one
/// therefore accepts the chain, and nodes can change secrets in any order.
pub(crate) struct ClusterCa {
    issuer: Authority,
    /// The issuer's certificate from the second CA, as PEM. Empty with one secret.
    cross_certificate: String,
    /// The self-signed certificates, as PEM.
    roots: String,
    anchors: TrustAnchors,
    subjects: Vec<DistinguishedName>,
    ids: Vec<String>,
}

impl ClusterCa {
    /// Derives a CA from each of one or two secrets. Two equal secrets count as one.
    pub(crate) fn derive(secrets: &[ClusterSecret]) -> anyhow::Result<Self> {
        let (first, others) = secrets.split_first().context("there is no secret")?;
        let issuer = Authority::new(first.ca_key()?);
        let mut roots = issuer.certify(&issuer)?;
        let mut ids = vec![issuer.id()];
        let mut cross_certificate = String::new();
        if let Some(second) = others.first().filter(|second| *second != first) {
            let second = Authority::new(second.ca_key()?);
            roots += &second.certify(&second)?;
            ids.push(second.id());
            cross_certificate = second.certify(&issuer)?;
        }
        let anchors = TrustAnchors::from_pem(roots.as_bytes())?;
        Ok(Self {
            issuer,
            cross_certificate,
            roots,
            subjects: anchors.roots().subjects(),
            anchors,
            ids,
        })
    }

    /// What clients must trust, as PEM.
    pub(crate) fn pem(&self) -> &str {
        &self.roots
    }

    pub(crate) const fn anchors(&self) -> &TrustAnchors {
        &self.anchors
    }

    /// A short public fingerprint for each secret.
    pub(crate) fn ids(&self) -> &[String] {
        &self.ids
    }

    /// The names of the CAs, as TLS sends them.
    pub(in crate::tls) fn subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    /// A new key with its chain. The key is on P-256, because many clients cannot use Ed25519 in a handshake.
    pub(super) fn issue(
        &self,
        subject: &Subject<'_>,
        validity: Range<SystemTime>,
    ) -> anyhow::Result<Identity> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let chain = self.issuer.issue(subject, &key, validity)? + &self.cross_certificate;
        Ok(Identity::new(
            CertificateChain::from_pem(chain.as_bytes())?,
            PrivateKey::from_pem(key.serialize_pem().as_bytes(), None)?,
        )?)
    }
}
