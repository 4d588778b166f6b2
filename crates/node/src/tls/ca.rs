//! Issues X.509 certificates, for `cluster certs` and for the cluster secret.

#![allow(clippy::disallowed_methods, reason = "certificates use the real clock")]

use std::net::IpAddr;
use std::ops::Range;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, Error, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PublicKeyData, SanType, date_time_ymd,
};
use sha1::{Digest, Sha1};

/// The loopback names that every node certificate includes.
pub(crate) const LOCAL_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

const DAY: Duration = Duration::from_secs(24 * 3600);
/// Allows for clocks that are behind.
const BACKDATE: Duration = Duration::from_secs(3600);
/// Long enough to outlive the certificates that the CA issues.
const CA_VALIDITY_DAYS: u32 = 3650;

/// A CA. Its name and parameters are derived from its key.
pub(crate) struct CertificateAuthority(Issuer<'static, KeyPair>);

/// The subject of a certificate.
pub(crate) enum Subject<'a> {
    /// A node's name, and the hosts at which API clients reach it.
    Node(&'a str, &'a [String]),
    /// A client of the API.
    Operator(&'a str),
}

impl CertificateAuthority {
    pub(crate) fn new(key: KeyPair) -> Self {
        Self(Issuer::new(ca_params(&key), key))
    }

    /// Returns the self-signed certificate of the CA with `key`, as PEM.
    pub(crate) fn certificate(key: &KeyPair) -> Result<String, Error> {
        let mut params = ca_params(key);
        set_validity(&mut params, days_from_now(CA_VALIDITY_DAYS));
        Ok(params.self_signed(key)?.pem())
    }

    /// A short fingerprint of its key, which is also part of its name.
    pub(super) fn id(&self) -> String {
        id(self.0.key())
    }

    /// A certificate for the CA `other`, which may be this one, as PEM. It never expires, and
    /// leaves room for a cross-signed CA below it.
    pub(super) fn certify(&self, other: &Self) -> Result<String, Error> {
        let mut params = ca_params(other.0.key());
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
        params.use_authority_key_identifier_extension = true;
        params.not_before = date_time_ymd(1970, 1, 2);
        params.not_after = date_time_ymd(9999, 1, 1);
        Ok(params.signed_by(other.0.key(), &self.0)?.pem())
    }

    /// Issues a certificate for `key`, as PEM.
    pub(crate) fn issue(
        &self,
        subject: &Subject<'_>,
        key: &KeyPair,
        validity: Range<SystemTime>,
    ) -> Result<String, Error> {
        let mut params = CertificateParams::default();
        let (Subject::Node(name, _) | Subject::Operator(name)) = *subject;
        params.distinguished_name.push(DnType::CommonName, name);
        params.subject_alt_names = vec![SanType::DnsName(name.try_into()?)];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if let Subject::Node(_, hosts) = subject {
            // A node is both a server and a client to its peers.
            params
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ServerAuth);
            for host in *hosts {
                params.subject_alt_names.push(match host.parse::<IpAddr>() {
                    Ok(address) => SanType::IpAddress(address),
                    Err(_) => SanType::DnsName(host.as_str().try_into()?),
                });
            }
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, validity);
        Ok(params.signed_by(key, &self.0)?.pem())
    }
}

fn ca_params(key: &KeyPair) -> CertificateParams {
    let mut params = CertificateParams::default();
    // The name is unique to the key. Nodes of all versions must derive the same one.
    let name = format!("Switchyard CA {}", id(key));
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn id(key: &KeyPair) -> String {
    let digest = Sha1::digest(key.der_bytes());
    let bytes = digest.iter().take(6);
    bytes.map(|byte| format!("{byte:02x}")).collect()
}

/// A validity period that includes the present.
pub(crate) fn days_from_now(days: u32) -> Range<SystemTime> {
    let now = SystemTime::now();
    now - BACKDATE..now + DAY * days
}

fn set_validity(params: &mut CertificateParams, validity: Range<SystemTime>) {
    params.not_before = validity.start.into();
    params.not_after = validity.end.into();
}
