//! A certificate authority for tests.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};

/// A CA that issues certificates for server authentication only, as public CAs do.
#[derive(Debug)]
pub struct TestCa {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: PathBuf,
}

impl TestCa {
    /// Creates a CA that writes its files into `dir`, and its own certificate to `NAME.pem`.
    ///
    /// # Errors
    ///
    /// When a file cannot be written.
    pub fn new(dir: &Path, name: &str) -> Result<Self> {
        let mut params = CertificateParams::new(Vec::new())?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let issuer =
            CertifiedIssuer::self_signed(params, KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)?;
        fs::write(dir.join(format!("{name}.pem")), issuer.pem())?;
        Ok(Self {
            issuer,
            dir: dir.to_owned(),
        })
    }

    /// Writes a certificate for `domains`, followed by its key, to `FILE.pem`. Returns the path.
    ///
    /// # Errors
    ///
    /// When it cannot be written.
    pub fn issue(&self, file: &str, domains: &[&str]) -> Result<PathBuf> {
        self.issue_until(file, domains, 2125)
    }

    /// Like [`Self::issue`], expiring on 1 January of `year`.
    ///
    /// # Errors
    ///
    /// When it cannot be written.
    pub fn issue_until(&self, file: &str, domains: &[&str], year: i32) -> Result<PathBuf> {
        let (mut params, key) = (
            params(domains)?,
            KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?,
        );
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(year, 1, 1);
        let certificate = params.signed_by(&key, &self.issuer)?;
        self.write(file, &certificate, &key)
    }

    /// Like [`Self::issue`], but self-signed.
    ///
    /// # Errors
    ///
    /// When it cannot be written.
    pub fn self_signed(&self, file: &str, domains: &[&str]) -> Result<PathBuf> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = params(domains)?.self_signed(&key)?;
        self.write(file, &certificate, &key)
    }

    fn write(
        &self,
        file: &str,
        certificate: &rcgen::Certificate,
        key: &KeyPair,
    ) -> Result<PathBuf> {
        let path = self.dir.join(format!("{file}.pem"));
        fs::write(&path, certificate.pem() + &key.serialize_pem())?;
        Ok(path)
    }
}

fn params(domains: &[&str]) -> Result<CertificateParams> {
    let names: Vec<String> = domains.iter().map(ToString::to_string).collect();
    let mut params = CertificateParams::new(names)?;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok(params)
}
