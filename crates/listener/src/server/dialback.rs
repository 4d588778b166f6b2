//! Server dialback (XEP-0220): its keys, claims, verdicts and elements.

use std::fmt;

use bytes::{BufMut, BytesMut};
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::xmpp::xml::escape;
use crate::xmpp::{Domain, StanzaCondition};

/// A server's claim to a domain: a dialback key, and the values that it was generated from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    /// The claimed domain (XEP-0220: originating).
    pub from: Domain,
    /// The domain that the server wants to send to (XEP-0220: receiving).
    pub to: Domain,
    /// The id of the stream that carries the claim.
    pub id: String,
    /// The dialback key.
    pub key: String,
}

/// The result of verifying a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The claim is valid.
    Valid,
    /// The claim is invalid.
    Invalid,
    /// The claim could not be verified, or was refused for another reason.
    Error(StanzaCondition),
}

/// The secret from which dialback keys are generated (XEP-0185). `Debug` hides it.
#[derive(Clone, PartialEq, Eq)]
pub struct DialbackSecret(String);

impl DialbackSecret {
    /// Hashes `secret`, which must have at least 128 unpredictable bits.
    #[must_use]
    pub fn new(secret: &[u8]) -> Self {
        Self(hex::encode(Sha256::digest(secret)))
    }

    /// The secret value, only for use in a digest.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Generates the key that authenticates our domain `from` to `to` on the stream `id`.
    #[must_use]
    pub fn key(&self, from: &Domain, to: &Domain, id: &str) -> String {
        let Ok(mut key) = Hmac::<Sha256>::new_from_slice(self.0.as_bytes()) else {
            // Unreachable: HMAC accepts keys of any length.
            return String::new();
        };
        // No domain contains a space, so the input is unambiguous. Otherwise one domain could
        // impersonate another (CVE-2016-0756).
        key.update(format!("{to} {from} {id}").as_bytes());
        hex::encode(key.finalize().into_bytes())
    }

    /// Whether this secret generated the key of `claim`.
    #[must_use]
    pub fn has_made(&self, claim: &Claim) -> bool {
        let key = self.key(&claim.from, &claim.to, &claim.id);
        !key.is_empty() && key.as_bytes().ct_eq(claim.key.trim().as_bytes()).into()
    }
}

impl fmt::Debug for DialbackSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DialbackSecret(***)")
    }
}

/// The two dialback elements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DialbackElement {
    /// A claim or its verdict, between the originating and the receiving server.
    Result,
    /// A claim or its verdict, between the receiving and the authoritative server.
    Verify,
}

impl DialbackElement {
    const fn name(self) -> &'static str {
        match self {
            Self::Result => "db:result",
            Self::Verify => "db:verify",
        }
    }

    /// Appends the request for `claim`.
    pub(super) fn write_claim(self, claim: &Claim, out: &mut BytesMut) {
        let (from, to) = match self {
            Self::Result => (&claim.from, &claim.to),
            Self::Verify => (&claim.to, &claim.from),
        };
        self.begin(from, to, claim, out);
        out.put_u8(b'>');
        escape(&claim.key, out);
        self.end(out);
    }

    /// Appends the response to `claim`.
    pub(super) fn write_verdict(self, claim: &Claim, verdict: Verdict, out: &mut BytesMut) {
        let (from, to) = match self {
            Self::Result => (&claim.to, &claim.from),
            Self::Verify => (&claim.from, &claim.to),
        };
        self.begin(from, to, claim, out);
        let condition = match verdict {
            Verdict::Valid => return out.put_slice(b" type='valid'/>"),
            Verdict::Invalid => return out.put_slice(b" type='invalid'/>"),
            Verdict::Error(condition) => condition,
        };
        out.put_slice(b" type='error'>");
        condition.write_error(out);
        self.end(out);
    }

    fn begin(self, from: &Domain, to: &Domain, claim: &Claim, out: &mut BytesMut) {
        out.put_u8(b'<');
        out.put_slice(self.name().as_bytes());
        for (name, value) in [(" from='", from), (" to='", to)] {
            out.put_slice(name.as_bytes());
            escape(value.as_str(), out);
            out.put_u8(b'\'');
        }
        if self == Self::Verify {
            out.put_slice(b" id='");
            escape(&claim.id, out);
            out.put_u8(b'\'');
        }
    }

    fn end(self, out: &mut BytesMut) {
        out.put_slice(b"</");
        out.put_slice(self.name().as_bytes());
        out.put_u8(b'>');
    }
}

/// How a domain was authenticated on a server-to-server stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Proof {
    /// By its certificate: in TLS, with SASL EXTERNAL or dialback on top of it (XEP-0178,
    /// XEP-0344).
    Certificate,
    /// By dialback: the server that DNS names for the domain has confirmed a key (XEP-0220).
    Dialback,
}

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Certificate => "certificate",
            Self::Dialback => "dialback",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(from: &str, to: &str) -> Claim {
        Claim {
            from: Domain::prepare(from).unwrap(),
            to: Domain::prepare(to).unwrap(),
            id: "D60000229F".to_owned(),
            key: String::new(),
        }
    }

    /// The example of XEP-0185 §3.
    #[test]
    fn contract_f6_keys_are_those_of_xep_0185() {
        let secret = DialbackSecret::new(b"s3cr3tf0rd14lb4ck");
        let mut claim = claim("example.org", "xmpp.example.com");
        claim.key = secret.key(&claim.from, &claim.to, &claim.id);
        let expected = "37c69b1cf07a3f67c04a5ef5902fa5114f2c76fe4a2686482ba5b89323075643";
        assert_eq!(claim.key, expected);
        assert!(secret.has_made(&claim));
        assert!(!DialbackSecret::new(b"another").has_made(&claim));
    }

    /// CVE-2016-0756: `bber.example` must not be able to impersonate `jabber.example`.
    #[test]
    fn contract_f3_a_key_for_one_pair_of_names_is_good_for_no_other() {
        let secret = DialbackSecret::new(b"secret");
        let key = |from, to| {
            let claim = claim(from, to);
            secret.key(&claim.from, &claim.to, &claim.id)
        };
        let keys = [
            key("bber.example", "xja"),
            key("jabber.example", "x"),
            key("x", "jabber.example"),
        ];
        assert!(keys[0] != keys[1] && keys[1] != keys[2]);
    }

    #[test]
    fn a_verdict_goes_the_other_way_than_its_claim() {
        let mut claim = claim("a.test", "b.test");
        claim.key = "k".to_owned();
        let written = |element: DialbackElement, verdict: Option<Verdict>| {
            let mut out = BytesMut::new();
            match verdict {
                None => element.write_claim(&claim, &mut out),
                Some(verdict) => element.write_verdict(&claim, verdict, &mut out),
            }
            String::from_utf8(out.to_vec()).unwrap()
        };
        for (element, verdict, expected) in [
            (
                DialbackElement::Result,
                None,
                "<db:result from='a.test' to='b.test'>k</db:result>",
            ),
            (
                DialbackElement::Result,
                Some(Verdict::Valid),
                "<db:result from='b.test' to='a.test' type='valid'/>",
            ),
            (
                DialbackElement::Verify,
                None,
                "<db:verify from='b.test' to='a.test' id='D60000229F'>k</db:verify>",
            ),
            (
                DialbackElement::Verify,
                Some(Verdict::Invalid),
                "<db:verify from='a.test' to='b.test' id='D60000229F' type='invalid'/>",
            ),
            (
                DialbackElement::Result,
                Some(Verdict::Error(StanzaCondition::ItemNotFound)),
                "<db:result from='b.test' to='a.test' type='error'><error type='cancel'>\
                 <item-not-found xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error></db:result>",
            ),
        ] {
            assert_eq!(written(element, verdict), expected);
        }
    }
}
