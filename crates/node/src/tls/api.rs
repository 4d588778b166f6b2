//! TLS for the API: the server configuration and the client's dialer.

use std::sync::Arc;
use std::{fmt, io};

use futures::future::BoxFuture;
use switchyard_listener::signature_methods;
use switchyard_listener::tls::{
    CipherSuites, ClientVerification, Identity, RevocationLists, ServerTls, ServerTlsError,
    TlsVersion, TrustAnchors, provider,
};
use switchyard_registry::{Dialer, PeerAddress, PeerStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{CertificateError, ClientConfig, Error};

use super::{ALPN, PortTls, explain_with};
use crate::process::PlainDialer;
use crate::timers::API_CONNECT_TIMEOUT;

/// Builds the API's server configuration. With `clients`, a client may present a certificate from
/// these CAs. Whether it needs one is decided per call, where the error can explain itself.
///
/// # Errors
///
/// Fails if rustls rejects the certificates or CRLs.
pub(crate) fn api_server(
    identity: Identity,
    clients: Option<(TrustAnchors, RevocationLists)>,
) -> Result<PortTls, ServerTlsError> {
    let clients = clients.map(|(anchors, revoked)| ClientVerification {
        anchors,
        revoked,
        optional: true,
        accept_self_signed: false,
        disconnect_on_failure: true,
    });
    let verifier = clients.clone().map(ClientVerification::verifier);
    let server = ServerTls {
        identity,
        clients,
        versions: TlsVersion::ALL.to_vec(),
        ciphers: CipherSuites::default(),
        session_tickets: false,
        keep_secrets: false,
    };
    let mut server = Arc::unwrap_or_clone(server.build()?);
    server.alpn_protocols = vec![ALPN.to_vec()];
    Ok(PortTls {
        server: Arc::new(server),
        clients: verifier.transpose()?,
        trusts_secret: false,
    })
}

/// How an API client authenticates the server.
#[derive(Clone)]
pub(crate) enum ServerTrust {
    /// One of these CAs must have issued the certificate, for the requested host.
    TrustedCas(TrustAnchors),
    /// The server must present exactly this certificate, read from the server's own file.
    Certificate(CertificateDer<'static>),
    /// The CAs derived from the cluster secret. Any node is accepted, at any host.
    Cluster(TrustAnchors),
}

/// Connects an API client over TLS.
#[derive(Clone)]
pub(crate) struct ApiDialer {
    client: Arc<ClientConfig>,
    host: ServerName<'static>,
    trusts_secret: bool,
}

impl ApiDialer {
    /// Creates a dialer that verifies `host` with `trust`, and presents `identity` on request.
    ///
    /// # Errors
    ///
    /// Fails if `host` is not a valid server name, or rustls rejects the configuration.
    pub(crate) fn new(
        host: &str,
        trust: ServerTrust,
        identity: Option<&Identity>,
    ) -> anyhow::Result<Self> {
        let provider = Arc::clone(provider());
        let trusts_secret = matches!(trust, ServerTrust::Cluster(_));
        // Every certificate from the secret has this name.
        let host = if trusts_secret { "localhost" } else { host };
        let verifier: Arc<dyn ServerCertVerifier> = match trust {
            ServerTrust::TrustedCas(anchors) | ServerTrust::Cluster(anchors) => {
                WebPkiServerVerifier::builder_with_provider(
                    Arc::clone(anchors.roots()),
                    Arc::clone(&provider),
                )
                .build()?
            }
            ServerTrust::Certificate(certificate) => Arc::new(PinnedVerifier { certificate }),
        };
        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut client = match identity {
            Some(identity) => {
                let key = Arc::clone(identity.certified_key());
                client.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key)))
            }
            None => client.with_no_client_auth(),
        };
        client.alpn_protocols = vec![ALPN.to_vec()];
        Ok(Self {
            client: Arc::new(client),
            host: ServerName::try_from(host.to_owned())?,
            trusts_secret,
        })
    }
}

impl fmt::Debug for ApiDialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ApiDialer")
    }
}

impl Dialer for ApiDialer {
    fn dial(&self, server: &PeerAddress) -> BoxFuture<'static, io::Result<Box<dyn PeerStream>>> {
        let (dialer, connecting) = (self.clone(), PlainDialer.dial(server));
        Box::pin(async move {
            let stream = connecting.await?;
            let connecting = TlsConnector::from(dialer.client).connect(dialer.host, stream);
            match timeout(API_CONNECT_TIMEOUT, connecting).await? {
                Ok(stream) => Ok(Box::new(stream) as Box<dyn PeerStream>),
                Err(error) => Err(io::Error::new(
                    error.kind(),
                    explain_with(dialer.trusts_secret, &error),
                )),
            }
        })
    }
}

/// Accepts exactly one certificate, regardless of its issuer and names.
#[derive(Debug)]
struct PinnedVerifier {
    certificate: CertificateDer<'static>,
}

impl ServerCertVerifier for PinnedVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _ocsp: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match *end_entity == self.certificate {
            true => Ok(ServerCertVerified::assertion()),
            false => Err(CertificateError::ApplicationVerificationFailure.into()),
        }
    }

    signature_methods!();
}
