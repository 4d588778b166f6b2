use std::sync::Arc;

use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{ClientConfig, DistinguishedName, Error};

use super::client_verifier::is_valid_self_signed;
use super::{
    CipherSuites, Identity, ServerProof, ServerTlsError, TlsVersion, check_chain_length, provider,
};
use crate::signature_methods;

/// What is wanted of the certificate of a server that is dialled.
#[derive(Debug, Clone)]
pub enum Wanted {
    /// That it proves the domain.
    Proof(ServerProof),
    /// That, or that its holder has issued it.
    ProofOrSelfSigned(ServerProof),
    /// Nothing: TLS keeps out those who only listen.
    Any,
}

/// How servers are dialled.
#[derive(Debug, Clone)]
pub struct DialTls {
    /// What they have to show.
    pub wanted: Wanted,
    /// The versions of TLS that are spoken.
    pub versions: Vec<TlsVersion>,
    /// What may be negotiated.
    pub ciphers: CipherSuites,
}

// === impl DialTls ===

impl DialTls {
    /// To dial `domain` as `identity`, if there is one to show.
    ///
    /// # Errors
    ///
    /// When the parts do not fit together.
    pub fn client(
        &self,
        domain: &str,
        identity: Option<&Identity>,
    ) -> Result<ClientConfig, ServerTlsError> {
        let refused = |error: Error| ServerTlsError::Refused(error.to_string());
        let provider = Arc::new(CryptoProvider {
            cipher_suites: self.ciphers.clone().into_suites(),
            ..CryptoProvider::clone(provider())
        });
        let versions: Vec<_> = self.versions.iter().map(|v| v.supported()).collect();
        let verifier = Dialled {
            domain: domain.to_owned(),
            wanted: self.wanted.clone(),
        };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)
            .map_err(refused)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match identity {
            Some(identity) => {
                let key = SingleCertAndKey::from(Arc::clone(identity.certified_key()));
                builder.with_client_cert_resolver(Arc::new(key))
            }
            None => builder.with_no_client_auth(),
        };
        // A server that resumes a session does not ask who dials.
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}

/// Verifies that it is `domain` that has been dialled, whatever the server is called.
#[derive(Debug)]
struct Dialled {
    domain: String,
    wanted: Wanted,
}

impl ServerCertVerifier for Dialled {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain = || [std::slice::from_ref(own), intermediates].concat();
        match &self.wanted {
            Wanted::Any => check_chain_length(intermediates)?,
            Wanted::Proof(proof) => proof.check(&chain(), &self.domain)?,
            Wanted::ProofOrSelfSigned(_) if is_valid_self_signed(own, now) => {}
            Wanted::ProofOrSelfSigned(proof) => proof.check(&chain(), &self.domain)?,
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!(|_, signature| signature.verify_leniently());
}

/// Asks servers that dial for their certificates and sees that they have the keys. Whom a certificate proves is asked
/// for each domain that they speak for: [`ServerProof`].
#[derive(Debug)]
pub(super) struct Dialling;

impl ClientCertVerifier for Dialling {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        check_chain_length(intermediates)?;
        Ok(ClientCertVerified::assertion())
    }

    signature_methods!(|_, signature| signature.verify_leniently());
}
