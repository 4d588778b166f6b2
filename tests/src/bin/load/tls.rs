//! TLS on the component listeners.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result};
use rcgen::{Certificate, CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use switchyard_listener::tls::provider;
use switchyard_tests::Cluster;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::client::HOST;

/// Creates a certificate and enables TLS on all component listeners. The nodes must not be running.
pub(crate) fn configure(cluster: &Cluster) -> Result<()> {
    let (cert, key) = self_signed(HOST)?;
    let file = certificate(cluster);
    fs::write(&file, cert.pem() + &key.serialize_pem())?;
    for node in cluster.iter() {
        let text = fs::read_to_string(node.config_file())?;
        // Each listener's table ends where the next one starts, the last with the file.
        let mut parts = text.split(LISTENER);
        let head = parts.next().context("an empty configuration")?.to_owned();
        let section = format!(
            "\n[listen.component.tls]\nmode = \"tls\"\nverify_mode = \"none\"\ncertfile = {file:?}\n"
        );
        let text = parts.fold(head, |text, part| text + LISTENER + part + &section);
        fs::write(node.config_file(), text)?;
    }
    Ok(())
}

/// A client configuration that trusts that certificate.
pub(crate) fn client(cluster: &Cluster) -> Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(certificate(cluster))?)?;
    let config = ClientConfig::builder_with_provider(Arc::clone(provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    Ok(Arc::new(config.with_no_client_auth()))
}

/// A certificate for `name` with a P-256 key, the most common kind.
pub(crate) fn self_signed(name: &str) -> Result<(Certificate, KeyPair)> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let params = CertificateParams::new([name.to_owned()])?;
    Ok((params.self_signed(&key)?, key))
}

const LISTENER: &str = "[[listen.component]]";

fn certificate(cluster: &Cluster) -> PathBuf {
    cluster.dir().join("components.pem")
}
