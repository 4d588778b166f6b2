//! Federation settings, as read from `[s2s]`.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use switchyard_listener::system::HashMap;
use switchyard_listener::tls::{CertificatePolicy, Certificates, DialTls, TlsMode};
use switchyard_listener::{DialbackSecret, Domain};

use super::policy::{AddressScope, FederationPolicy};

/// The `[s2s]` section.
#[derive(Debug, Clone)]
pub(crate) struct FederationSettings {
    pub(crate) policy: FederationPolicy,
    /// `s2s.shared`. If `None`, each node generates its own secret.
    pub(crate) shared: Option<DialbackSecret>,
    /// Certificates for the local domains.
    pub(crate) certificates: Certificates,
    /// Configured server addresses, which override DNS.
    pub(crate) addresses: HashMap<Domain, ServerAddress>,
    /// The port for domains without an SRV record.
    pub(crate) port: u16,
    /// The IP versions to use, in order of preference.
    pub(crate) ip_versions: Vec<u64>,
    /// Timeout for connecting to one address.
    pub(crate) connection_timeout: Duration,
    /// Timeout for each response during negotiation.
    pub(crate) state_timeout: Duration,
    /// A stream is closed after this long without a write.
    pub(crate) stream_timeout: Duration,
    pub(crate) max_retry_delay: Duration,
    /// Largest stanza sent to a remote server, in bytes. `None`: the limit that the server
    /// announces, or a default.
    pub(crate) max_stanza_size: Option<usize>,
    pub(crate) dns_timeout: Duration,
    pub(crate) dns_retries: usize,
    /// The TLS mode, unless DNS specifies direct TLS.
    pub(crate) mode: TlsMode,
    pub(crate) tls: DialTls,
    pub(crate) address_scope: AddressScope,
}

/// `s2s.outgoing.address`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct ServerAddress {
    pub(crate) ip: IpAddr,
    pub(crate) port: u16,
    /// Whether to use direct TLS.
    pub(crate) is_direct: bool,
}

/// A summary for operators.
impl fmt::Display for FederationSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let policy = &self.policy;
        let tls = match self.mode {
            TlsMode::StartTls => "outgoing TLS optional",
            TlsMode::StartTlsRequired | TlsMode::Tls => "outgoing TLS required",
        };
        let proof = match self.tls.wanted {
            CertificatePolicy::Proof(_) => "remote certificates verified",
            CertificatePolicy::ProofOrSelfSigned(_) => "self-signed certificates accepted",
            CertificatePolicy::Any => "remote certificates not verified",
        };
        let own = self.certificates.names().join(", ");
        let own = match own.is_empty() {
            true => "none".to_owned(),
            false => format!("for {own}"),
        };
        write!(f, "{policy}; {tls}, {proof}; local certificates: {own}")
    }
}
