//! How a declaration is stored, so that nodes can compare secrets and a reader of the disk cannot
//! test guesses of them (contract L4, L6).

use std::fmt;

use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

use crate::{DomainKey, Policy};

const FINGERPRINT_BITS: u32 = 15;
const FINGERPRINT_MASK: u32 = (1 << FINGERPRINT_BITS) - 1;
const SLOTS: [u32; 2] = [0, FINGERPRINT_BITS];
/// A policy is stored as its index here.
pub(super) const POLICIES: [Policy; 4] = [
    Policy::Local,
    Policy::Sender,
    Policy::Recipient,
    Policy::Standby,
];

/// The key that the running nodes share. It is never stored.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FingerprintKey(pub(super) [u8; 32]);

/// Stands for one secret of one name. It never leaves the process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SecretDigest([u8; 32]);

/// Tells the secrets of one name apart, and is never zero. A collision only leaves a secret valid
/// that this node's configuration accepts anyway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fingerprint(u32);

/// What one node declares for a name: a policy and two fingerprints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Mark(u32);

impl SecretDigest {
    pub(super) fn new(name: &str, secret: &str) -> Self {
        Self(Sha256::digest(format!("{name}/{secret}")).into())
    }
}

impl FingerprintKey {
    pub(super) fn fingerprint(&self, secret: &SecretDigest) -> Fingerprint {
        let number = self.sign(b"secret", |mac| mac.update(&secret.0));
        Fingerprint(number % FINGERPRINT_MASK + 1)
    }

    /// Proves that the stored `marks` of a node are complete, and were made with this key. `None` if
    /// they declare nothing.
    pub(super) fn seal<'a>(
        &self,
        marks: impl Iterator<Item = (&'a DomainKey, u32)>,
    ) -> Option<u32> {
        let mut marks = marks.filter(|(_, stored)| *stored != 0).peekable();
        marks.peek()?;
        Some(self.sign(b"seal", |mac| {
            for (name, stored) in marks {
                mac.update(name.as_str().as_bytes());
                mac.update(b"/");
                mac.update(&stored.to_be_bytes());
            }
        }))
    }

    fn sign(&self, purpose: &[u8], feed: impl FnOnce(&mut Hmac<Sha256>)) -> u32 {
        let mut mac = Hmac::new_from_slice(&self.0).expect("HMAC takes a key of any length");
        Mac::update(&mut mac, purpose);
        feed(&mut mac);
        let tag = mac.finalize().into_bytes();
        u32::from_be_bytes([tag[0], tag[1], tag[2], tag[3]])
    }
}

impl fmt::Debug for FingerprintKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

impl fmt::Debug for SecretDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

impl Mark {
    /// The node has declared the name, and no longer does.
    pub(super) const WITHDRAWN: Self = Self(0);

    pub(super) fn new(policy: Policy, secrets: impl Iterator<Item = Fingerprint>) -> Self {
        let index = (0..).zip(POLICIES).find(|(_, known)| *known == policy);
        let policy: u32 = index.map_or(0, |(index, _)| index << (2 * FINGERPRINT_BITS));
        let slots = SLOTS.into_iter().zip(secrets);
        Self(slots.fold(policy, |value, (shift, secret)| value | secret.0 << shift))
    }

    pub(super) fn policy(self) -> Option<Policy> {
        (self != Self::WITHDRAWN).then(|| POLICIES[(self.0 >> (2 * FINGERPRINT_BITS)) as usize])
    }

    pub(super) fn secrets(self) -> impl Iterator<Item = Fingerprint> {
        let slots = SLOTS.map(|shift| (self.0 >> shift) & FINGERPRINT_MASK);
        slots.into_iter().filter(|slot| *slot != 0).map(Fingerprint)
    }

    /// The same policy, with nothing that depends on a secret.
    pub(super) fn blank(self) -> Self {
        self.policy().map_or(self, |policy| {
            Self::new(policy, [Fingerprint(1)].into_iter())
        })
    }

    /// The value that `node` stores. Each node shifts its fingerprints by its own amount: a node of
    /// 0.4.0 would take equal ones for a majority against its secret.
    pub(super) fn store(self, node: &str) -> u32 {
        self.shifted(shift_of(node)).0
    }

    pub(super) fn load(node: &str, stored: u32) -> Self {
        Self(stored).shifted(FINGERPRINT_MASK - shift_of(node))
    }

    fn shifted(self, amount: u32) -> Self {
        let shift =
            |secret: Fingerprint| Fingerprint((secret.0 - 1 + amount) % FINGERPRINT_MASK + 1);
        self.policy()
            .map_or(self, |policy| Self::new(policy, self.secrets().map(shift)))
    }
}

fn shift_of(node: &str) -> u32 {
    let digits = node.bytes().map(u32::from);
    digits.fold(0, |sum, digit| (sum * 131 + digit) % FINGERPRINT_MASK)
}
