//! The options of a listener.

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use strum::{Display, EnumString, VariantNames};

use super::access::AccessRule;
use super::domain_patterns::DomainPatterns;
use super::secrets::Secrets;
use crate::timers::{FLUSH_TIMEOUT, KEEPALIVE, NEGOTIATION_TIMEOUT, WRITE_TIMEOUT};
use crate::tls::{Certificates, ListenerTls, ServerProof};
use crate::xmpp::Domain;

/// The options of one listener (contract L). [`ListenerConfig::new`] fills in the defaults.
#[derive(Debug, Clone)]
pub struct ListenerConfig {
    /// Where to listen.
    pub address: SocketAddr,
    /// The handshake secrets.
    pub secrets: Secrets,
    /// Whether a connection is closed with `reset` when its secret is removed from `secrets`.
    /// Otherwise it is closed only if no secret is left for its name. Default: true.
    pub disconnect_revoked: bool,
    /// Whether `[::]` accepts only IPv6, and leaves IPv4 to another listener. Default: true.
    pub ipv6_only: bool,
    /// Whether other processes may share the port (`SO_REUSEPORT`). Default: false.
    pub reuse_port: bool,
    /// Whether every connection starts with a PROXY protocol header, version 1 or 2. Only the proxy
    /// may reach such a port, because a client can claim any address. Default: false.
    pub proxy_protocol: bool,
    /// Maximum number of components. Further connections wait until one ends. Default: `None`,
    /// unlimited.
    pub max_connections: Option<usize>,
    /// The served hosts (`general.hosts`). An `is_subdomain` component serves its prefix under
    /// each. The registrar decides whether a component may register one of these names.
    pub hosts: Arc<[Domain]>,
    /// Who may send to the components (contract L2). A change applies to open connections. Default:
    /// everybody.
    pub access: Arc<AccessRule>,
    /// Bytes per second read from each connection (contract L3). A change applies to open
    /// connections. Default: unlimited.
    pub max_rate: Option<NonZeroU64>,
    /// Whether `from` of a stanza must be at the component's domain (contract V3). A change applies
    /// to open connections. Default: true.
    pub check_from: bool,
    /// Whether stanzas are rejected for irregularities that are otherwise tolerated. A change
    /// applies to new connections. Default: false.
    pub strict: bool,
    /// Whether the components are marked hidden in service discovery (contract H2). Default: false.
    pub hidden_components: bool,
    /// What happens when a name is taken (contract S8). Default: the new connection is refused.
    pub conflict: ConflictBehaviour,
    /// Whether names conflict per node or across the cluster (contract R3). Default: per node.
    pub conflict_scope: ConflictScope,
    /// Which of several instances receives a stanza. A change applies to new connections. Default:
    /// `None`, which is [`Balance::Standby`] for a connector's command and otherwise [`Balance::Local`].
    pub balance: Option<Balance>,
    /// Largest stanza in bytes; `u32::MAX` is no limit (contract X3). Default: 1 MiB.
    pub max_stanza_size: u32,
    /// Timeout for the whole negotiation (contract S7), or [`Self::NO_TIMEOUT`]. Default: 5 s.
    pub state_timeout: Duration,
    /// Idle time after which whitespace is sent (contract S11). [`Self::NO_TIMEOUT`] disables it.
    /// Default: 30 s.
    pub keepalive: Duration,
    /// A component that reads nothing for this long is disconnected (contract S11, D4). Default: 30
    /// s.
    pub write_timeout: Duration,
    /// How long stanzas wait for a disconnected component to return (contract P2). Default: 5 s.
    pub hold: Duration,
    /// Stanzas per second at which a component is reported as flooding (contract A5). It is not a
    /// limit. `None` disables the report. Default: 1000.
    pub flood_rate: Option<u64>,
    /// When a connection closes, the timeout for unregistering and the timeout for writing its
    /// queue (contract S10, S12). Default: 5 s each.
    pub flush_timeout: Duration,
    /// The length of the kernel's accept queue. Default: 1024.
    pub backlog: u32,
    /// TLS settings, or `None` for plain text. Default: `None`.
    pub tls: Option<ListenerTls>,
    /// Whether the components may exchange stanzas with remote servers (contract F2). Default:
    /// true.
    pub s2s: bool,
    /// The domains that may register (contract F2). Default: `None`, any.
    pub domains: Option<DomainPatterns>,
    /// How remote servers authenticate, or `None` for a component port. Default: `None`.
    pub servers: Option<ServerRules>,
    /// The limits of each component's outbox. Default: see [`OutboxLimits`].
    pub outbox: OutboxLimits,
    /// Pings and room joins. Default: neither.
    pub instances: InstanceOptions,
}

impl ListenerConfig {
    /// One year: effectively no timeout, but small enough not to overflow an `Instant`.
    pub const NO_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

    /// The default of [`Self::hold`].
    pub const HOLD: Duration = Duration::from_secs(5);

    /// A configuration with the default for every other option.
    #[must_use]
    pub fn new(address: SocketAddr, secrets: impl Into<Secrets>) -> Self {
        Self {
            address,
            secrets: secrets.into(),
            disconnect_revoked: true,
            ipv6_only: true,
            reuse_port: false,
            proxy_protocol: false,
            max_connections: None,
            hosts: Arc::new([]),
            access: Arc::default(),
            max_rate: None,
            check_from: true,
            strict: false,
            hidden_components: false,
            conflict: ConflictBehaviour::Disconnect,
            conflict_scope: ConflictScope::Node,
            balance: None,
            max_stanza_size: 1024 * 1024,
            state_timeout: NEGOTIATION_TIMEOUT,
            keepalive: KEEPALIVE,
            write_timeout: WRITE_TIMEOUT,
            hold: Self::HOLD,
            flood_rate: Some(1000),
            flush_timeout: FLUSH_TIMEOUT,
            backlog: 1024,
            tls: None,
            s2s: true,
            domains: None,
            servers: None,
            outbox: OutboxLimits::default(),
            instances: InstanceOptions::default(),
        }
    }
}

/// What happens when a name is taken already (contract S8).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Display, EnumString, VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum ConflictBehaviour {
    /// The new connection gets `conflict`.
    #[default]
    Disconnect,
    /// The existing connection gets `conflict`, and the new one is accepted.
    KickOld,
    /// The new connection joins the instances on this node.
    Share,
}

/// Where a name must be unique (contract R3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Display, EnumString, VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum ConflictScope {
    /// On each node.
    #[default]
    Node,
    /// In the whole cluster.
    Cluster,
}

/// Which of a component's instances receives a stanza (contract B1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Display, EnumString, VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum Balance {
    /// The routing modules decide. By default they prefer the node where the stanza enters.
    #[default]
    Local,
    /// A hash of the sender's bare JID.
    Sender,
    /// A hash of the recipient's bare JID.
    Recipient,
    /// The oldest instance.
    Standby,
}

/// The limits of an outbox, in bytes of stanzas.
///
/// A delivery is accepted while the outbox is below the limit, so one delivery may exceed it. A
/// stanza larger than the limit can therefore still be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutboxLimits {
    /// The size at which local senders wait.
    pub soft: usize,
    /// The size at which deliveries from other nodes are refused.
    pub hard: usize,
}

impl Default for OutboxLimits {
    /// 1 MiB and 5 MiB.
    fn default() -> Self {
        Self {
            soft: 1024 * 1024,
            hard: 5 * 1024 * 1024,
        }
    }
}

/// How remote servers authenticate their domains (contract F3).
#[derive(Debug, Clone)]
pub struct ServerRules {
    /// Verifies that a certificate authenticates a domain.
    pub proof: ServerProof,
    /// Whether dialback may authenticate a domain that the certificate does not.
    pub dialback: bool,
    /// The port's own certificates, selected by the name that the peer requests.
    pub certificates: Certificates,
}

/// How a listener supervises its instances.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct InstanceOptions {
    /// An instance that stops replying to pings for this long is disconnected. Default: `None`, no
    /// pings.
    pub ping_timeout: Option<Duration>,
    /// Whether an instance that nothing can replace gets no pings. Default: false.
    pub needs_replacement: bool,
    /// Whether room joins are replayed to the instance that replaces another. Default: false.
    pub rejoin: bool,
}
