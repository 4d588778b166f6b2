//! Minimal X.509 parsing, validity periods, and domains as certificates spell them.

use std::time::Duration;

use pkcs8::der;
use pkcs8::der::asn1::{BitStringRef, GeneralizedTime, ObjectIdentifier, UintRef, UtcTime};
use pkcs8::der::{AnyRef, DateTime, Decode, Reader, SliceReader, Tag};
use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};

use super::provider;

/// rsaEncryption (RFC 8017 appendix C).
const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");
/// commonName (RFC 5280 appendix A.1).
const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// The parts of a certificate (RFC 5280 §4.1) that rustls does not expose. rustls reports neither
/// the validity period nor whether a certificate is self-signed, and parses only version 3.
pub(super) struct Certificate<'a> {
    pub(super) validity: Validity,
    issuer: &'a [u8],
    subject: &'a [u8],
    /// The `SubjectPublicKeyInfo` in DER, which is the form that rustls uses.
    pub(super) public_key: &'a [u8],
    key_algorithm: &'a [u8],
    key: &'a [u8],
    /// The bytes that the signature covers.
    signed: &'a [u8],
    signature_algorithm: &'a [u8],
    signature: &'a [u8],
}

impl<'a> Certificate<'a> {
    /// `None` if it is malformed.
    pub(super) fn parse(bytes: &'a [u8]) -> Option<Self> {
        Self::read(bytes).ok()
    }

    /// Whether the issuer equals the subject and the certificate's own key made its signature.
    pub(super) fn is_self_signed(&self) -> bool {
        let algorithms = provider().signature_verification_algorithms;
        self.subject == self.issuer
            && algorithms.all.iter().any(|algorithm| {
                *algorithm.signature_alg_id() == *self.signature_algorithm
                    && *algorithm.public_key_alg_id() == *self.key_algorithm
                    && algorithm
                        .verify_signature(self.key, self.signed, self.signature)
                        .is_ok()
            })
    }

    /// The length of the modulus, if the key is an RSA key (RFC 8017 appendix A.1.1).
    pub(super) fn rsa_bits(&self) -> Option<usize> {
        let mut algorithm = SliceReader::new(self.key_algorithm).ok()?;
        if ObjectIdentifier::decode(&mut algorithm) != Ok(RSA) {
            return None;
        }
        let mut key = SliceReader::new(self.key).ok()?;
        let mut key = SliceReader::new(sequence(&mut key).ok()?).ok()?;
        let modulus = UintRef::decode(&mut key).ok()?.as_bytes();
        let unused = modulus.first()?.leading_zeros() as usize;
        Some(modulus.len() * 8 - unused)
    }

    /// The common name of its subject, if it has one.
    pub(super) fn common_name(&self) -> Option<String> {
        let mut subject = SliceReader::new(self.subject).ok()?;
        let mut parts = SliceReader::new(sequence(&mut subject).ok()?).ok()?;
        loop {
            let mut part = SliceReader::new(AnyRef::decode(&mut parts).ok()?.value()).ok()?;
            let mut attribute = SliceReader::new(sequence(&mut part).ok()?).ok()?;
            if ObjectIdentifier::decode(&mut attribute) == Ok(COMMON_NAME) {
                let name = AnyRef::decode(&mut attribute).ok()?.value();
                return Some(String::from_utf8_lossy(name).into_owned());
            }
        }
    }

    fn read(bytes: &'a [u8]) -> der::Result<Self> {
        let mut file = SliceReader::new(bytes)?;
        let mut certificate = SliceReader::new(sequence(&mut file)?)?;
        file.finish()?;
        let signed = certificate.tlv_bytes()?;
        let signature_algorithm = sequence(&mut certificate)?;
        let signature = bits(&mut certificate)?;
        certificate.finish()?;

        let mut tbs = SliceReader::new(signed)?;
        let mut tbs = SliceReader::new(sequence(&mut tbs)?)?;
        if Tag::peek(&tbs)?.is_context_specific() {
            // version
            tbs.tlv_bytes()?;
        }
        let _serial_number = tbs.tlv_bytes()?;
        let _signature_algorithm = tbs.tlv_bytes()?;
        let issuer = tbs.tlv_bytes()?;
        let mut validity = SliceReader::new(sequence(&mut tbs)?)?;
        let subject = tbs.tlv_bytes()?;
        let public_key = tbs.tlv_bytes()?;
        let mut key = SliceReader::new(public_key)?;
        let mut key = SliceReader::new(sequence(&mut key)?)?;
        Ok(Self {
            validity: Validity {
                not_before: time(&mut validity)?,
                not_after: time(&mut validity)?,
            },
            issuer,
            subject,
            public_key,
            key_algorithm: sequence(&mut key)?,
            key: bits(&mut key)?,
            signed,
            signature_algorithm,
            signature,
        })
    }
}

/// Reads a SEQUENCE and returns its contents.
fn sequence<'a>(reader: &mut SliceReader<'a>) -> der::Result<&'a [u8]> {
    let any = AnyRef::decode(reader)?;
    any.header().tag().assert_eq(Tag::Sequence)?;
    Ok(any.value())
}

/// Reads a BIT STRING of whole bytes.
fn bits<'a>(reader: &mut SliceReader<'a>) -> der::Result<&'a [u8]> {
    let bits = BitStringRef::decode(reader)?;
    bits.as_bytes()
        .ok_or_else(|| Tag::BitString.value_error().into())
}

/// Reads a time, as Unix seconds.
fn time(reader: &mut SliceReader<'_>) -> der::Result<u64> {
    let since_1970 = match Tag::peek(reader)? {
        Tag::UtcTime => UtcTime::decode(reader)?.to_unix_duration(),
        _ => GeneralizedTime::decode(reader)?.to_unix_duration(),
    };
    Ok(since_1970.as_secs())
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
