//! What rustls does not expose of a certificate, and domains as certificates spell them.

use std::time::Duration;

use pkcs8::der::DateTime;
use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};
use x509_parser::certificate::{X509Certificate, X509CertificateParser};
use x509_parser::nom::Parser;
use x509_parser::num_bigint::BigUint;
use x509_parser::public_key::PublicKey;

use super::provider;

/// A certificate (RFC 5280 §4.1). rustls reports neither the validity period nor whether a
/// certificate is self-signed, and parses only version 3.
pub(super) struct Certificate<'a> {
    pub(super) validity: Validity,
    /// The `SubjectPublicKeyInfo` in DER, which is the form that rustls uses.
    pub(super) public_key: &'a [u8],
    parsed: X509Certificate<'a>,
}

impl<'a> Certificate<'a> {
    /// `None` if it is malformed.
    pub(super) fn parse(bytes: &'a [u8]) -> Option<Self> {
        // Anybody can send a certificate, and nothing here needs its extensions.
        let mut parser = X509CertificateParser::new().with_deep_parse_extensions(false);
        let (rest, parsed) = parser.parse(bytes).ok()?;
        let validity = Validity {
            not_before: parsed.validity.not_before.timestamp().try_into().ok()?,
            not_after: parsed.validity.not_after.timestamp().try_into().ok()?,
        };
        rest.is_empty().then(|| Self {
            validity,
            public_key: parsed.subject_pki.raw,
            parsed,
        })
    }

    /// Whether the issuer equals the subject and the certificate's own key made its signature.
    pub(super) fn is_self_signed(&self) -> bool {
        let Self { parsed, .. } = self;
        let (key, signature) = (
            &parsed.subject_pki.subject_public_key,
            &parsed.signature_value,
        );
        let (oid, signed) = (
            parsed.signature_algorithm.algorithm.as_bytes(),
            parsed.tbs_certificate.as_ref(),
        );
        let mut algorithms = provider().signature_verification_algorithms.all.iter();
        parsed.subject.as_raw() == parsed.issuer.as_raw()
            && algorithms.any(|it| {
                // The identifier starts with the tag and the length of its OID.
                it.signature_alg_id().get(2..2 + oid.len()) == Some(oid)
                    && it
                        .verify_signature(&key.data, signed, &signature.data)
                        .is_ok()
            })
    }

    /// The length of the modulus, if the key is an RSA key.
    pub(super) fn rsa_bits(&self) -> Option<usize> {
        match self.parsed.subject_pki.parsed().ok()? {
            PublicKey::RSA(key) => BigUint::from_bytes_be(key.modulus).bits().try_into().ok(),
            _ => None,
        }
    }

    /// The common name of its subject, if it has one.
    pub(super) fn common_name(&self) -> Option<String> {
        let name = self.parsed.subject.iter_common_name().next()?;
        Some(String::from_utf8_lossy(name.as_slice()).into_owned())
    }
}

/// A certificate's validity period, with inclusive bounds in Unix seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    pub(super) not_before: u64,
    pub(super) not_after: u64,
}

impl Validity {
    /// A warning for the operator if the certificate has expired, is not valid yet, or expires
    /// within `soon` of `now`.
    #[must_use]
    pub fn warning(self, now: UnixTime, soon: Duration) -> Option<String> {
        const DAY: u64 = 24 * 3600;
        let now = now.as_secs();
        if now < self.not_before {
            return Some("the certificate is not valid yet: check the clock".to_owned());
        }
        let Some(left) = self.not_after.checked_sub(now) else {
            return Some(
                "the certificate has expired: clients that verify it refuse it".to_owned(),
            );
        };
        (left < soon.as_secs()).then(|| match left / DAY {
            0 => "the certificate expires within a day".to_owned(),
            1 => "the certificate expires in 1 day".to_owned(),
            days => format!("the certificate expires in {days} days"),
        })
    }

    /// The last valid second, as Unix time.
    #[must_use]
    pub const fn not_after(self) -> u64 {
        self.not_after
    }

    /// Its length, in seconds.
    #[must_use]
    pub const fn lifetime(self) -> u64 {
        self.not_after.saturating_sub(self.not_before)
    }

    /// Whether it includes `now`.
    #[must_use]
    pub fn includes(self, now: UnixTime) -> bool {
        (self.not_before..=self.not_after).contains(&now.as_secs())
    }
}

/// Formats Unix seconds as RFC 3339, such as `2031-05-01T12:00:00Z`.
#[must_use]
pub fn rfc3339(seconds: u64) -> String {
    let time = DateTime::from_unix_duration(Duration::from_secs(seconds));
    time.unwrap_or(DateTime::INFINITY).to_string()
}

/// Converts a prepared domainpart to the ASCII name used in certificates and SNI. Returns `None` if
/// it has none.
#[must_use]
pub fn server_name(domain: &str) -> Option<ServerName<'static>> {
    let address = domain
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    let ascii = match address {
        Some(address) => address.to_owned(),
        None => idna::domain_to_ascii(domain).ok()?,
    };
    ServerName::try_from(ascii).ok()
}
