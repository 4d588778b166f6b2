use anyhow::{Context, anyhow};
use rcgen::{KeyPair, PKCS_ED25519};
use ring::hkdf::{HKDF_SHA256, Salt};
use switchyard_listener::Secret;

/// Anybody who reaches the peer port sees a certificate, and can test guesses against it offline.
const MIN_CHARS: usize = 32;
/// The HKDF context. Nodes of all versions must derive the same key, so it cannot change.
const CONTEXT: &[u8] = b"switchyard cluster CA v1";
/// The PKCS#8 encoding of an Ed25519 private key, up to its 32 bytes (RFC 8410 §7).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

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
    /// Drops surrounding whitespace, so that a file and a variable with the same text give the same secret.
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
        getrandom::fill(&mut bytes)
            .context("cannot get random numbers from the operating system")?;
        Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
    }

    /// The CA's key. Ed25519 takes any 32 bytes as a key and signs deterministically, so all nodes also arrive at the
    /// same CA certificate.
    pub(super) fn ca_key(&self) -> anyhow::Result<KeyPair> {
        let mut seed = [0; 32];
        Salt::new(HKDF_SHA256, &[])
            .extract(self.0.expose().as_bytes())
            .expand(&[CONTEXT], HKDF_SHA256)
            .and_then(|key| key.fill(&mut seed))
            .map_err(|_| anyhow!("cannot derive a key from the secret"))?;
        let der = [PKCS8_PREFIX, &seed].concat();
        Ok(KeyPair::from_pkcs8_der_and_sign_algo(
            &der.into(),
            &PKCS_ED25519,
        )?)
    }
}
