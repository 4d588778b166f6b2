use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::ensure;
use parking_lot::Mutex;
use switchyard_listener::tls::Identity;
use switchyard_registry::carries;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;

use super::ClusterCa;
use crate::tls::authority::{LOCAL_HOSTS, Subject};

/// A certificate of this age is replaced.
pub(super) const RENEW_AFTER: Duration = Duration::from_secs(3600);
/// How far the clock of a peer or client may be ahead or behind.
pub(super) const MAX_SKEW: Duration = Duration::from_secs(24 * 3600);

/// The certificate that a node issues to itself, shared by all ports that present it.
///
/// Each handshake checks its age. Unlike a timer, that also works after a suspend or a change of the clock.
pub(crate) struct NodeCertificate {
    ca: ClusterCa,
    node: String,
    hosts: Vec<String>,
    /// The certificate in use, and when it was issued.
    current: Mutex<(Identity, SystemTime)>,
}

impl NodeCertificate {
    /// Issues the first certificate, for the name `node`, for `hosts` and for loopback.
    pub(crate) fn new(
        ca: ClusterCa,
        node: &str,
        hosts: impl IntoIterator<Item = String>,
    ) -> anyhow::Result<Self> {
        let mut unique: Vec<String> = Vec::new();
        for host in hosts.into_iter().chain(LOCAL_HOSTS.map(str::to_owned)) {
            let host = host.trim_end_matches('.');
            if !carries(&unique, host) && !host.eq_ignore_ascii_case(node) {
                unique.push(host.to_owned());
            }
        }
        let now = SystemTime::now();
        let identity = issue(&ca, node, &unique, now)?;
        ensure!(
            carries(&identity.dns_names(), node),
            "node.name must be a valid DNS name, such as node1, because the node's certificate carries it"
        );
        Ok(Self {
            ca,
            node: node.to_owned(),
            hosts: unique,
            current: Mutex::new((identity, now)),
        })
    }

    pub(crate) const fn ca(&self) -> &ClusterCa {
        &self.ca
    }

    /// The DNS names and IP addresses that it covers.
    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        [&self.node].into_iter().chain(&self.hosts)
    }

    /// The certificate and key to present now.
    pub(crate) fn identity(&self) -> Identity {
        self.identity_at(SystemTime::now())
    }

    pub(super) fn identity_at(&self, now: SystemTime) -> Identity {
        let mut current = self.current.lock();
        let age = now.duration_since(current.1);
        if !age.is_ok_and(|age| age < RENEW_AFTER) {
            match issue(&self.ca, &self.node, &self.hosts, now) {
                Ok(identity) => *current = (identity, now),
                // The next handshake tries again, and the old certificate lasts for another day.
                Err(error) => tracing::debug!(%error, "Cannot renew the node's certificate"),
            }
        }
        current.0.clone()
    }

    /// `server`, changed to follow the renewals of this certificate.
    pub(crate) fn serve(self: &Arc<Self>, server: Arc<ServerConfig>) -> Arc<ServerConfig> {
        let mut server = Arc::unwrap_or_clone(server);
        server.cert_resolver = Arc::<Self>::clone(self);
        Arc::new(server)
    }
}

fn issue(
    ca: &ClusterCa,
    node: &str,
    hosts: &[String],
    now: SystemTime,
) -> anyhow::Result<Identity> {
    let start = (now - MAX_SKEW).max(SystemTime::UNIX_EPOCH);
    let end = now + RENEW_AFTER + MAX_SKEW;
    ca.issue(&Subject::Node(node, hosts), start..end)
}

impl ResolvesServerCert for NodeCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(self.identity().certified_key()))
    }
}

/// Compares what it is configured with: renewals change nothing.
impl PartialEq for NodeCertificate {
    fn eq(&self, other: &Self) -> bool {
        self.ca.pem() == other.ca.pem() && self.names().eq(other.names())
    }
}

impl Eq for NodeCertificate {}

impl Hash for NodeCertificate {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.ca.pem(), &self.node, &self.hosts).hash(state);
    }
}

impl fmt::Debug for NodeCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeCertificate({})", self.node)
    }
}
