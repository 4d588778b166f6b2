use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use strum::{Display, EnumString, VariantNames};

use super::access::AccessRule;
use super::domain_patterns::DomainPatterns;
use super::secrets::Secrets;
use crate::tls::{Certificates, ListenerTls, ServerProof};
use crate::xmpp::Domain;

/// How one listener serves its components (contract L). [`ListenerConfig::new`] fills in the
/// defaults.
#[derive(Debug, Clone)]
pub struct ListenerConfig {
    /// Where to listen.
    pub address: SocketAddr,
    /// The secrets of the handshake.
    pub secrets: Secrets,
    /// Whether open connections end, with `reset`, when a change of `secrets` leaves the one that
    /// they have proven invalid. Otherwise only those end whose name nobody can open any more.
    /// Default: false.
    pub disconnect_revoked: bool,
    /// Whether `[::]` takes IPv6 connections alone, and leaves IPv4 to another listener.
    /// Default: true.
    pub ipv6_only: bool,
    /// Whether other processes may listen there as well, and share the connections
    /// (`SO_REUSEPORT`). Default: false.
    pub reuse_port: bool,
    /// Whether every connection begins with a header of the PROXY protocol, version 1 or 2. Only
    /// for ports that nobody but the proxy reaches: whoever connects can claim to be anybody.
    /// Default: false.
    pub proxy_protocol: bool,
    /// Components that there may be at the same time; further connections wait until one ends.
    /// Default: `None`, any number.
    pub max_connections: Option<usize>,
    /// The domains that the router itself serves (`general.hosts`): an `is_subdomain` component serves its
    /// prefix under each of them. Whether a component can take their own names is for the registrar to say.
    pub hosts: Arc<[Domain]>,
    /// Who may send to its components (contract L2); open connections follow a change. Default:
    /// everybody.
    pub access: Arc<AccessRule>,
    /// Bytes per second that are read from each connection (contract L3); open connections follow a
    /// change. Default: as many as come.
    pub max_rate: Option<NonZeroU64>,
    /// Whether `from` of a stanza must be at the component's domain (contract V3). Default: true.
    pub check_from: bool,
    /// Whether stanzas are rejected for irregularities that are otherwise tolerated. A change applies to new
    /// connections. Default: false.
    pub strict: bool,
    /// Whether its components are left out of what users see (contract H2). Default: false.
    pub hidden_components: bool,
    /// What happens when a name is taken (contract S8). Default: the newcomer is refused.
    pub conflict: ConflictBehaviour,
    /// Whether a name is taken by a component of this node only, or of any (contract R3).
    /// Default: of this node.
    pub conflict_scope: ConflictScope,
    /// Whether a component joins the instances on this node, in which case `conflict` does not apply. Default: false.
    pub share: bool,
    /// Which of several instances receives a stanza. A change applies to new connections. Default: a local one.
    pub balance: Balance,
    /// Largest stanza in bytes; `u32::MAX` is no limit (contract X3). Default: 1 MiB.
    pub max_stanza_size: u32,
    /// Bound of the whole negotiation (contract S7), or [`Self::NO_TIMEOUT`]. Default: 5 s.
    pub state_timeout: Duration,
    /// Whitespace is sent after this long without anything else (contract S11), never with
    /// [`Self::NO_TIMEOUT`]. Default: 30 s.
    pub keepalive: Duration,
    /// A component that takes no byte for this long is disconnected (contract S11, D4).
    /// Default: 30 s.
    pub write_timeout: Duration,
    /// How long what is sent to a component waits for its return once its connection has ended (contract P2).
    /// Default: 5 s.
    pub hold: Duration,
    /// Stanzas per second from which on operators are told that a component floods (contract A5). It limits nothing.
    /// `None`: at no rate. Default: 1000.
    pub flood_rate: Option<u64>,
    /// Once a connection ends: how long it may take to unregister, how long to write what is
    /// queued (contract S10, S12). Default: 5 s each.
    pub flush_timeout: Duration,
    /// Connections that the system keeps until they are accepted. Default: 1024.
    pub backlog: u32,
    /// TLS; `None`: plain text. Default: none.
    pub tls: Option<ListenerTls>,
    /// Whether its components may be reached by servers of elsewhere, and reach them (contract F2). Default: true.
    pub s2s: bool,
    /// The names that may register there (contract F2). Default: `None`, any.
    pub domains: Option<DomainPatterns>,
    /// What servers have to show who connect there; `None`: the port is for components. Default: none.
    pub servers: Option<ServerRules>,
    /// Bounds of what waits for one component. Default: see [`OutboxLimits`].
    pub outbox: OutboxLimits,
}

impl ListenerConfig {
    /// A year: as good as no timeout, and no clock overflows by it.
    pub const NO_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

    /// See [`Self::hold`]: the default.
    pub const HOLD: Duration = Duration::from_secs(5);

    /// The defaults, with what has none.
    #[must_use]
    pub fn new(address: SocketAddr, secrets: impl Into<Secrets>) -> Self {
        Self {
            address,
            secrets: secrets.into(),
            disconnect_revoked: false,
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
            share: false,
            balance: Balance::Local,
            max_stanza_size: 1024 * 1024,
            state_timeout: Duration::from_secs(5),
            keepalive: Duration::from_secs(30),
            write_timeout: Duration::from_secs(30),
            hold: Self::HOLD,
            flood_rate: Some(1000),
            flush_timeout: Duration::from_secs(5),
            backlog: 1024,
            tls: None,
            s2s: true,
            domains: None,
            servers: None,
            outbox: OutboxLimits::default(),
        }
    }
}

/// What happens when a name is taken already (contract S8).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Display, EnumString, VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum ConflictBehaviour {
    /// The newcomer gets `conflict`.
    #[default]
    Disconnect,
    /// The connection that holds the name gets `conflict`, the newcomer is accepted.
    KickOld,
}

/// Where a name may be taken once (contract R3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Display, EnumString, VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum ConflictScope {
    /// Once on each node.
    #[default]
    Node,
    /// Once in the cluster.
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

/// How much an outbox holds, in bytes of stanzas.
///
/// A delivery is accepted as long as the bound is not reached yet, so that each may be exceeded by
/// one delivery: a stanza larger than the bound can still be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutboxLimits {
    /// From here on senders of the same node wait.
    pub soft: usize,
    /// From here on deliveries of other nodes are refused.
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

/// How servers show for which domains they speak (contract F3).
#[derive(Debug, Clone)]
pub struct ServerRules {
    /// What a certificate has to be like that proves a domain.
    pub proof: ServerProof,
    /// Whether dialback proves what a certificate does not.
    pub dialback: bool,
    /// Who the port is: the one is shown that the other side asks for.
    pub certificates: Certificates,
}
