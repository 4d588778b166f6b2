//! Certificates from `cluster.secret_file` (contract A2). Every node derives the same CA from the
//! secret and issues its own certificate, so the handshake is ordinary mutual TLS.

#![allow(clippy::disallowed_methods, reason = "certificates use the real clock")]

#[cfg(test)]
mod tests;

use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, anyhow, ensure};
use parking_lot::Mutex;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ED25519};
use ring::hkdf::{HKDF_SHA256, Salt};
use switchyard_listener::tls::rustls::DistinguishedName;
use switchyard_listener::tls::{CertificateChain, Identity, PrivateKey, TrustAnchors};
use switchyard_listener::{Secret, system};
use switchyard_registry::certificate_has_name;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;

use super::ca::{CertificateAuthority, LOCAL_HOSTS, Subject};
use crate::process::is_simulated;

/// Any client of the peer port sees a certificate, and can test guesses against it offline.
const MIN_CHARS: usize = 32;
/// The HKDF context. Nodes of all versions must derive the same key, so it cannot change.
const CONTEXT: &[u8] = b"switchyard cluster CA v1";
const FINGERPRINT_CONTEXT: &[u8] = b"switchyard fingerprints v1";
/// The PKCS#8 encoding of an Ed25519 private key, up to its 32 bytes (RFC 8410 §7).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// A certificate of this age is replaced.
const RENEW_AFTER: Duration = Duration::from_secs(3600);
/// How far the clock of a peer or client may be ahead or behind.
const MAX_SKEW: Duration = Duration::from_secs(24 * 3600);

/// The secret that all nodes of a cluster share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClusterSecret(Secret);

/// A secret that could be guessed.
#[derive(Debug, thiserror::Error)]
#[error(
    "the secret has fewer than {MIN_CHARS} characters: make one with \"switchyard cluster secret\""
)]
pub(crate) struct TooShort;

impl ClusterSecret {
    /// Drops surrounding whitespace, so that a file and a variable with the same text give the same
    /// secret.
    pub(crate) fn new(secret: &Secret) -> Result<Self, TooShort> {
        let text = secret.expose().trim_start_matches('\u{feff}').trim();
        match text.chars().count() >= MIN_CHARS {
            true => Ok(Self(Secret::new(text))),
            false => Err(TooShort),
        }
    }

    /// The text of a new secret: 256 random bits in hexadecimal.
    pub(crate) fn generate() -> anyhow::Result<String> {
        let mut bytes = [0; 32];
        system::fill_random(&mut bytes)
            .context("cannot get random numbers from the operating system")?;
        Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
    }

    /// The CA's key. Ed25519 takes any 32 bytes as a key and signs deterministically, so all nodes
    /// also arrive at the same CA certificate.
    fn ca_key(&self) -> anyhow::Result<KeyPair> {
        Ok(ed25519_key(self.derive(CONTEXT)?)?)
    }

    fn derive(&self, context: &[u8]) -> anyhow::Result<[u8; 32]> {
        let mut bytes = [0; 32];
        Salt::new(HKDF_SHA256, &[])
            .extract(self.0.expose().as_bytes())
            .expand(&[context], HKDF_SHA256)
            .and_then(|key| key.fill(&mut bytes))
            .map_err(|_| anyhow!("cannot derive a key from the secret"))?;
        Ok(bytes)
    }
}

fn ed25519_key(seed: [u8; 32]) -> Result<KeyPair, rcgen::Error> {
    let der = [PKCS8_PREFIX, &seed].concat();
    KeyPair::from_pkcs8_der_and_sign_algo(&der.into(), &PKCS_ED25519)
}

/// The CA of a secret, or the two CAs of a rotation.
///
/// The first CA issues certificates, and the second cross-signs the first. A peer or client that
/// trusts either one therefore accepts the chain, and nodes can change secrets in any order.
pub(crate) struct ClusterCa {
    issuer: CertificateAuthority,
    /// The issuer's certificate from the second CA, as PEM. Empty with one secret.
    cross_certificate: String,
    /// The self-signed certificates, as PEM.
    roots: String,
    anchors: TrustAnchors,
    subjects: Vec<DistinguishedName>,
    ids: Vec<String>,
    fingerprint_key: [u8; 32],
}

impl ClusterCa {
    /// Derives a CA from each of one or two secrets. Two equal secrets count as one.
    pub(crate) fn derive(secrets: &[ClusterSecret]) -> anyhow::Result<Self> {
        let (first, others) = secrets.split_first().context("there is no secret")?;
        let issuer = CertificateAuthority::new(first.ca_key()?);
        let mut roots = issuer.certify(&issuer)?;
        let mut ids = vec![issuer.id()];
        let mut cross_certificate = String::new();
        if let Some(second) = others.first().filter(|second| *second != first) {
            let second = CertificateAuthority::new(second.ca_key()?);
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
            fingerprint_key: first.derive(FINGERPRINT_CONTEXT)?,
        })
    }

    /// The root certificates that clients must trust, as PEM.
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

    /// The first secret's key for the fingerprints of components' secrets (contract L6).
    pub(crate) const fn fingerprint_key(&self) -> [u8; 32] {
        self.fingerprint_key
    }

    /// The names of the CAs, as TLS sends them.
    pub(super) fn subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    /// A new key with its chain. The key is on P-256, because many clients cannot use Ed25519 in a
    /// handshake.
    fn issue(
        &self,
        subject: &Subject<'_>,
        validity: Range<SystemTime>,
    ) -> anyhow::Result<Identity> {
        let key = match is_simulated() {
            // The lengths of ECDSA signatures are random, and would change a simulated run.
            true => {
                let mut seed = [0; 32];
                system::fill_random(&mut seed)?;
                ed25519_key(seed)?
            }
            false => KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?,
        };
        let chain = self.issuer.issue(subject, &key, validity)? + &self.cross_certificate;
        Ok(Identity::new(
            CertificateChain::from_pem(chain.as_bytes())?,
            PrivateKey::from_pem(key.serialize_pem().as_bytes(), None)?,
        )?)
    }
}

/// The certificate that a node issues to itself, shared by all ports that present it.
///
/// Each handshake checks its age. Unlike a timer, that also works after a suspend or a change of
/// the clock.
pub(crate) struct NodeCertificate {
    ca: ClusterCa,
    node: String,
    hosts: Vec<String>,
    /// The certificate in use, and when it was issued.
    current: Mutex<(Identity, SystemTime)>,
}

impl NodeCertificate {
    /// Issues the first certificate, for the name `node`, for `hosts` and for loopback.
    pub(crate) fn new(
        ca: ClusterCa,
        node: &str,
        hosts: impl IntoIterator<Item = String>,
    ) -> anyhow::Result<Self> {
        let mut unique: Vec<String> = Vec::new();
        for host in hosts.into_iter().chain(LOCAL_HOSTS.map(str::to_owned)) {
            let host = host.trim_end_matches('.');
            if !certificate_has_name(&unique, host) && !host.eq_ignore_ascii_case(node) {
                unique.push(host.to_owned());
            }
        }
        let now = SystemTime::now();
        let identity = issue(&ca, node, &unique, now)?;
        ensure!(
            certificate_has_name(&identity.dns_names(), node),
            "node.name must be a valid DNS name, such as node1, because the node's certificate carries it"
        );
        Ok(Self {
            ca,
            node: node.to_owned(),
            hosts: unique,
            current: Mutex::new((identity, now)),
        })
    }

    pub(crate) const fn ca(&self) -> &ClusterCa {
        &self.ca
    }

    /// The DNS names and IP addresses that it covers.
    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        [&self.node].into_iter().chain(&self.hosts)
    }

    /// The certificate and key to present now.
    pub(crate) fn identity(&self) -> Identity {
        self.identity_at(SystemTime::now())
    }

    fn identity_at(&self, now: SystemTime) -> Identity {
        let mut current = self.current.lock();
        let age = now.duration_since(current.1);
        if !age.is_ok_and(|age| age < RENEW_AFTER) {
            match issue(&self.ca, &self.node, &self.hosts, now) {
                Ok(identity) => *current = (identity, now),
                // The next handshake tries again, and the old certificate lasts for another day.
                Err(error) => tracing::debug!(%error, "Cannot renew the node's certificate"),
            }
        }
        current.0.clone()
    }

    /// Changes `server` to present this certificate, including its renewals.
    pub(crate) fn serve(self: &Arc<Self>, server: Arc<ServerConfig>) -> Arc<ServerConfig> {
        let mut server = Arc::unwrap_or_clone(server);
        server.cert_resolver = Arc::<Self>::clone(self);
        Arc::new(server)
    }
}

fn issue(
    ca: &ClusterCa,
    node: &str,
    hosts: &[String],
    now: SystemTime,
) -> anyhow::Result<Identity> {
    let start = (now - MAX_SKEW).max(SystemTime::UNIX_EPOCH);
    let end = now + RENEW_AFTER + MAX_SKEW;
    ca.issue(&Subject::Node(node, hosts), start..end)
}

impl ResolvesServerCert for NodeCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(self.identity().certified_key()))
    }
}

/// Compares the CA and names only, so that a renewal is not a configuration change.
impl PartialEq for NodeCertificate {
    fn eq(&self, other: &Self) -> bool {
        self.ca.pem() == other.ca.pem() && self.names().eq(other.names())
    }
}

impl Eq for NodeCertificate {}

impl Hash for NodeCertificate {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.ca.pem(), &self.node, &self.hosts).hash(state);
    }
}

impl fmt::Debug for NodeCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeCertificate({})", self.node)
    }
}
