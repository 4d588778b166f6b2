//! A configured node, with its log limits. All sessions share it.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

use crate::guard::{LogLimit, Printable};
use crate::system::{HashMap, lookup_host};

const MAX_LOG_LIMITS: usize = 64;

/// Where a connector finds a node's component listener. A name with several addresses stands for
/// several nodes.
#[derive(Debug, Clone)]
pub struct NodeAddress {
    /// A DNS name, or an IP address without brackets.
    pub host: String,
    /// The listener's port.
    pub port: u16,
    /// Requires TLS, either direct or by STARTTLS, with this server name.
    pub tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
}

impl NodeAddress {
    /// A node without TLS.
    #[must_use]
    pub const fn new(host: String, port: u16) -> Self {
        Self {
            host,
            port,
            tls: None,
        }
    }
}

pub(in crate::connector) struct ConfiguredNode {
    pub(super) address: NodeAddress,
    /// The listener used STARTTLS the last time.
    pub(super) uses_starttls: AtomicBool,
    log_limits: Mutex<HashMap<String, LogLimit>>,
}

impl ConfiguredNode {
    pub(in crate::connector) fn new(address: NodeAddress) -> Self {
        Self {
            address,
            uses_starttls: AtomicBool::new(false),
            log_limits: Mutex::default(),
        }
    }

    /// The node's current addresses, or the previous ones while DNS is slow or fails.
    pub(in crate::connector) async fn resolve(&self) -> Result<Vec<SocketAddr>, String> {
        let found = lookup_host(&self.to_string()).await;
        found.map_err(|error| error.to_string())
    }

    /// Logs a failed attempt, rate-limited per address and cause. Returns its description.
    pub(in crate::connector) fn report(&self, address: Option<SocketAddr>, cause: &str) -> String {
        let node = self.describe(address);
        let description = format!("{node}: {}", Printable(cause));
        let mut limits = self.log_limits.lock();
        if limits.len() >= MAX_LOG_LIMITS && !limits.contains_key(&description) {
            limits.clear();
        }
        if let Some(suppressed) = limits.entry(description.clone()).or_default().admit() {
            tracing::warn!(
                event = "connector_node_unavailable",
                %node, reason = %Printable(cause), suppressed,
                "Node is unavailable"
            );
        }
        description
    }

    /// The configured name, followed by the IP address if that differs.
    pub(in crate::connector) fn describe(&self, address: Option<SocketAddr>) -> String {
        let name = self.to_string();
        match address.filter(|address| address.to_string() != name) {
            Some(address) => format!("{name} ({})", address.ip()),
            None => name,
        }
    }
}

impl fmt::Display for ConfiguredNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let NodeAddress { host, port, .. } = &self.address;
        match host.contains(':') {
            true => write!(f, "[{host}]:{port}"),
            false => write!(f, "{host}:{port}"),
        }
    }
}
