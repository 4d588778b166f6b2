//! The TLS configuration of a listening port.

use std::fmt;
use std::sync::Arc;

use strum::{EnumString, VariantNames};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{KeyLogFile, ServerConfig};

use super::s2s::IncomingVerifier;
use super::{CipherSuites, ClientVerification, Identity, ServerTlsError, TlsVersion, provider};

/// The TLS settings of a port.
#[derive(Debug, Clone)]
pub struct ServerTls {
    /// The port's certificate and key.
    pub identity: Identity,
    /// How client certificates are verified. With `None` they are not requested.
    pub clients: Option<ClientVerification>,
    /// The enabled TLS versions.
    pub versions: Vec<TlsVersion>,
    /// The enabled cipher suites.
    pub ciphers: CipherSuites,
    /// Whether clients can resume a session with a ticket, for up to twelve hours. Resumption does
    /// not verify the client's certificate again.
    pub session_tickets: bool,
    /// Whether session secrets are appended to the file named by `SSLKEYLOGFILE`, if that is set.
    /// Anyone who reads the file can decrypt the traffic.
    pub keep_secrets: bool,
}

// === impl ServerTls ===

impl ServerTls {
    /// Builds the rustls configuration. It neither needs nor changes global state.
    ///
    /// # Errors
    ///
    /// When the key, versions, cipher suites and CAs do not fit together.
    pub fn build(self) -> Result<Arc<ServerConfig>, ServerTlsError> {
        self.build_for(None)
    }

    /// Like [`Self::build`], for an s2s port. Connecting servers are asked for a certificate, which
    /// is verified when they claim a domain.
    ///
    /// # Errors
    ///
    /// As [`Self::build`].
    pub fn build_for_servers(self) -> Result<Arc<ServerConfig>, ServerTlsError> {
        self.build_for(Some(Arc::new(IncomingVerifier)))
    }

    fn build_for(
        self,
        servers: Option<Arc<dyn ClientCertVerifier>>,
    ) -> Result<Arc<ServerConfig>, ServerTlsError> {
        let key = Arc::clone(self.identity.certified_key());
        let algorithm = key.key.algorithm();
        if !self.ciphers.is_usable_with(&self.versions, algorithm) {
            let name = format!("{algorithm:?}");
            return Err(ServerTlsError::NoUsableCipher(name));
        }
        let provider = Arc::new(CryptoProvider {
            cipher_suites: self.ciphers.into_suites(),
            ..CryptoProvider::clone(provider())
        });
        let clients = match (servers, self.clients) {
            (Some(servers), _) => servers,
            (None, Some(clients)) => clients.verifier_with(&provider)?,
            (None, None) => WebPkiClientVerifier::no_client_auth(),
        };
        let versions: Vec<_> = self.versions.iter().map(|v| v.supported()).collect();
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)
            .map_err(refused)?
            .with_client_cert_verifier(clients)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
        // Sessions resume only by ticket, so the server stores nothing.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        if self.session_tickets {
            config.ticketer = ring::Ticketer::new().map_err(refused)?;
        } else {
            config.send_tls13_tickets = 0;
        }
        if self.keep_secrets {
            config.key_log = Arc::new(KeyLogFile::new());
        }
        Ok(Arc::new(config))
    }
}

fn refused(error: tokio_rustls::rustls::Error) -> ServerTlsError {
    ServerTlsError::Refused(error.to_string())
}

/// When TLS starts on a component's connection. The names are MongooseIM's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, EnumString, VariantNames)]
#[strum(serialize_all = "lowercase")]
pub enum TlsMode {
    /// With the first byte.
    #[default]
    Tls,
    /// On the component's request (RFC 6120 §5). Otherwise the stream stays in plain text.
    StartTls,
    /// On the component's request. Otherwise the stream is refused.
    #[strum(serialize = "starttls_required")]
    StartTlsRequired,
}

/// The TLS configuration of a listener. `Debug` shows no secrets (contract L4).
#[derive(Clone)]
pub struct ListenerTls {
    /// When TLS starts.
    pub mode: TlsMode,
    /// The result of [`ServerTls::build`].
    pub server: Arc<ServerConfig>,
}

// === impl ListenerTls ===

impl fmt::Debug for ListenerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ListenerTls").field(&self.mode).finish()
    }
}
