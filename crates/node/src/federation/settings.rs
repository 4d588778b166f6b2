use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use switchyard_listener::tls::{Certificates, DialTls, TlsMode, Wanted};
use switchyard_listener::{DialbackSecret, Domain};

use super::policy::{Policy, Reach};

/// How servers of elsewhere are dealt with: `[s2s]`.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) policy: Policy,
    /// `s2s.shared`; `None`: each node makes its own.
    pub(crate) shared: Option<DialbackSecret>,
    /// What proves our domains.
    pub(crate) certificates: Certificates,
    /// Where the servers of these domains are, whatever DNS says.
    pub(crate) addresses: HashMap<Domain, Address>,
    /// Where servers listen that DNS has no SRV record for.
    pub(crate) port: u16,
    /// Whether IPv4 and IPv6 may be used, the one to be tried first in front.
    pub(crate) ip_versions: Vec<u64>,
    /// How long each address may take to answer.
    pub(crate) connection_timeout: Duration,
    /// How long each answer in the negotiation may take.
    pub(crate) state_timeout: Duration,
    /// A stream on which nothing is written for so long is ended.
    pub(crate) stream_timeout: Duration,
    /// The longest pause after failures.
    pub(crate) max_retry_delay: Duration,
    /// Largest stanza sent to a remote server, in bytes. `None`: the limit that the server announces, or a default.
    pub(crate) max_stanza_size: Option<usize>,
    pub(crate) dns_timeout: Duration,
    pub(crate) dns_retries: usize,
    /// When TLS begins, where DNS does not say.
    pub(crate) mode: TlsMode,
    pub(crate) tls: DialTls,
    pub(crate) reach: Reach,
}

/// `s2s.outgoing.address`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Address {
    pub(crate) ip: IpAddr,
    pub(crate) port: u16,
    /// TLS begins with the first byte.
    pub(crate) is_direct: bool,
}

/// In words, for operators.
impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let policy = &self.policy;
        let tls = match self.mode {
            TlsMode::StartTls => "outgoing TLS optional",
            TlsMode::StartTlsRequired | TlsMode::Tls => "outgoing TLS required",
        };
        let proof = match self.tls.wanted {
            Wanted::Proof(_) => "remote certificates verified",
            Wanted::ProofOrSelfSigned(_) => "self-signed certificates accepted",
            Wanted::Any => "remote certificates not verified",
        };
        let own = self.certificates.names().join(", ");
        let own = match own.is_empty() {
            true => "none".to_owned(),
            false => format!("for {own}"),
        };
        write!(f, "{policy}; {tls}, {proof}; local certificates: {own}")
    }
}
