//! A server verifier that follows changes to a CA file.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use switchyard_listener::signature_methods;
use switchyard_listener::tls::{RevocationLists, ServerProof, TrustAnchors, provider};
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{ClientConfig, Error};

/// Verifies servers with the CAs that a file holds at each handshake, so that a new CA needs no
/// restart.
#[derive(Debug)]
pub(crate) struct CaFile {
    path: PathBuf,
    /// The last usable contents. They stay in use while the file is missing or being written.
    verifier: Mutex<ServerProof>,
}

impl CaFile {
    /// A client configuration that trusts the file at `path`, which must be usable now.
    pub(crate) fn client(path: &Path) -> anyhow::Result<Arc<ClientConfig>> {
        let verifier = Self {
            path: path.to_owned(),
            verifier: Mutex::new(read(path)?),
        };
        let mut client = ClientConfig::builder_with_provider(Arc::clone(provider()))
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        // A resumed session is not verified again.
        client.resumption = Resumption::disabled();
        Ok(Arc::new(client))
    }
}

fn read(path: &Path) -> anyhow::Result<ServerProof> {
    let anchors = TrustAnchors::from_pem(&std::fs::read(path)?)?;
    Ok(ServerProof::new(anchors, &RevocationLists::default())?)
}

impl ServerCertVerifier for CaFile {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let mut verifier = self.verifier.lock();
        // A pipe can be read only once, and opening it again would block.
        if self.path.is_file()
            && let Ok(current) = read(&self.path)
        {
            *verifier = current;
        }
        let host = match name {
            ServerName::IpAddress(_) => format!("[{}]", name.to_str()),
            _ => name.to_str().into_owned(),
        };
        let chain = [std::slice::from_ref(end_entity), intermediates].concat();
        verifier.check(&chain, &host)?;
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!();
}
