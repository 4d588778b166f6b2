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

/// How a port speaks TLS.
#[derive(Debug, Clone)]
pub struct ServerTls {
    /// Who the port is.
    pub identity: Identity,
    /// How its clients are verified; `None`: they are not asked who they are.
    pub clients: Option<ClientVerification>,
    /// The versions of TLS that it speaks.
    pub versions: Vec<TlsVersion>,
    /// What may be negotiated.
    pub ciphers: CipherSuites,
    /// Whether a session can be resumed, by a ticket that the client keeps, for up to twelve
    /// hours. The client's certificate is not verified again then.
    pub session_tickets: bool,
    /// Whether the secrets of every session are appended to the file that the environment variable
    /// `SSLKEYLOGFILE` names, if it names one: whoever reads it can read the traffic.
    pub keep_secrets: bool,
}

// === impl ServerTls ===

impl ServerTls {
    /// Makes a configuration of rustls of it. Nothing global is needed or changed.
    ///
    /// # Errors
    ///
    /// When the parts do not fit together.
    pub fn build(self) -> Result<Arc<ServerConfig>, ServerTlsError> {
        self.build_for(None)
    }

    /// The same for servers that dial: they are asked for a certificate, which is looked at when they say for which
    /// domain they speak.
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
        // A session is resumed by a ticket or not at all: nothing is remembered here.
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

/// When TLS begins on a component's connection, with MongooseIM's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, EnumString, VariantNames)]
#[strum(serialize_all = "lowercase")]
pub enum TlsMode {
    /// With the first byte.
    #[default]
    Tls,
    /// When the component asks for it (RFC 6120 §5). One that does not goes on without.
    StartTls,
    /// When the component asks for it. One that does not is refused.
    #[strum(serialize = "starttls_required")]
    StartTlsRequired,
}

/// TLS of a listener. `Debug` shows no secrets (contract L4).
#[derive(Clone)]
pub struct ListenerTls {
    /// When it begins.
    pub mode: TlsMode,
    /// How it is spoken, made by [`ServerTls::build`](super::ServerTls::build).
    pub server: Arc<ServerConfig>,
}

// === impl ListenerTls ===

impl fmt::Debug for ListenerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ListenerTls").field(&self.mode).finish()
    }
}
