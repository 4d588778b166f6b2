//! The keys of records. Decoding borrows from the key, so routing can use it without allocating.

use strum::VariantArray;

use crate::{DomainKey, Name};

const UPLINK: &str = "uplink/";
const LEASE: &str = "lease/";
const SERVER: &str = "server/";
const RELEASED: &str = "released/";
const DECLARED: &str = "declared/";
const SEAL: &str = "seal/";
const STOPPING: &str = "stopping/node";
const PROBES: &str = "probes/uplink";

/// The kind of a record, and what it is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordKey<'a> {
    /// A row with an [`UplinkRecord`](super::UplinkRecord).
    Uplink(UplinkTopic, UplinkKey<'a>),
    /// A row that lets one connector run its command for this domain (contract C7).
    Lease(&'a str),
    /// A row of each node that is about to stop (contract S12).
    Stopping,
    /// The address on a peer link for the probes of that peer's uplinks. It is never stored.
    Probes,
    /// A mark that an uplink's server has sent from this domain (contract U11).
    Server(&'a str),
    /// A mark that this domain has been released (contract P3).
    Released(&'a str),
    /// A mark with what a node's configuration declares for a name (contract L6).
    Declared {
        /// The node's name.
        node: &'a str,
        /// The name of the `[[component]]`.
        name: &'a str,
    },
    /// A mark that authenticates all [`Self::Declared`] marks of the node with this name.
    Seal(&'a str),
}

/// Identifies an uplink on all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UplinkKey<'a> {
    /// `HOST:PORT`, in lower case.
    pub server: &'a str,
    /// The prepared domain.
    pub domain: &'a str,
}

/// What one of an uplink's rows is about. Each topic has its own key, which one node holds at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, VariantArray)]
pub enum UplinkTopic {
    /// The connection itself. Its key is the uplink's name.
    Holder,
    /// The holder's connection is being replaced.
    Offer,
    /// The node that takes the uplink from its holder.
    Successor,
    /// ejabberd has granted privileges on the connection.
    Privileged,
    /// The server loses stanzas to a stale connection.
    Lossy,
    /// The holder keeps the connection to a silent server.
    Silent,
    /// The holder cannot reach its silent server.
    Unreachable,
    /// Only 0.4.0 writes it.
    Backlog,
    /// The server has ended a connection.
    Ended,
}

impl DomainKey {
    /// Whether the key can be a component's domain. Keys with a slash are internal, such as those
    /// that assign an uplink to one node, and the API does not show them.
    #[must_use]
    pub fn is_domain(&self) -> bool {
        !self.as_str().contains('/')
    }
}

impl<'a> RecordKey<'a> {
    /// `None` for a domain, and for a kind that only a newer release knows.
    #[must_use]
    pub fn decode(key: &'a DomainKey) -> Option<Self> {
        let key = key.as_str();
        let (prefix, rest) = key.split_at(key.find('/')? + 1);
        match prefix {
            LEASE => Some(Self::Lease(rest)),
            SERVER => Some(Self::Server(rest)),
            RELEASED => Some(Self::Released(rest)),
            SEAL => Some(Self::Seal(rest)),
            DECLARED => {
                let (node, name) = rest.rsplit_once('/')?;
                Some(Self::Declared { node, name })
            }
            _ if key == STOPPING => Some(Self::Stopping),
            _ if key == PROBES => Some(Self::Probes),
            _ => UplinkTopic::VARIANTS
                .iter()
                .find_map(|topic| Some(Self::Uplink(*topic, topic.decode(key)?))),
        }
    }

    /// The key as it is stored.
    pub(crate) fn encode(self) -> String {
        match self {
            Self::Uplink(topic, UplinkKey { server, domain }) => {
                [topic.prefix(), UPLINK, server, "/", domain].concat()
            }
            Self::Lease(domain) => [LEASE, domain].concat(),
            Self::Stopping => STOPPING.to_owned(),
            Self::Probes => PROBES.to_owned(),
            Self::Server(domain) => [SERVER, domain].concat(),
            Self::Released(domain) => [RELEASED, domain].concat(),
            Self::Declared { node, name } => [DECLARED, node, "/", name].concat(),
            Self::Seal(node) => [SEAL, node].concat(),
        }
    }

    /// The name under which a row is registered.
    #[must_use]
    pub fn name(self) -> Name {
        Name::of_domain(DomainKey::prepared(self.encode()))
    }

    /// The key of a mark. `None` if it is too long for the table.
    pub(crate) fn mark(self) -> Option<DomainKey> {
        DomainKey::read(&self.encode())
    }

    /// The start of every [`Self::Server`] key, for a range scan.
    pub(crate) const fn all_servers() -> &'static str {
        SERVER
    }

    /// The start of every [`Self::Declared`] key, for a range scan.
    pub(crate) const fn all_declared() -> &'static str {
        DECLARED
    }

    /// The start of every [`Self::Declared`] key of `node`, for a range scan.
    pub(crate) fn all_declared_by(node: &'a str) -> String {
        Self::Declared { node, name: "" }.encode()
    }
}

impl UplinkKey<'_> {
    /// The uplink's name, to which stanzas for its server are routed.
    #[must_use]
    pub fn name(self) -> Name {
        RecordKey::Uplink(UplinkTopic::Holder, self).name()
    }
}

impl UplinkTopic {
    /// The name of this topic's row for the uplink with the name `uplink`.
    #[must_use]
    pub fn name_for(self, uplink: &Name) -> Name {
        let key = [self.prefix(), uplink.domain.as_str()].concat();
        Name::of_domain(DomainKey::prepared(key))
    }

    /// The uplink that `name` is about, if it names a row of this topic.
    #[must_use]
    pub fn uplink_in(self, name: &Name) -> Option<UplinkKey<'_>> {
        self.decode(name.domain.as_str())
    }

    fn decode(self, key: &str) -> Option<UplinkKey<'_>> {
        let uplink = key.strip_prefix(self.prefix())?.strip_prefix(UPLINK)?;
        let (server, domain) = uplink.rsplit_once('/')?;
        Some(UplinkKey { server, domain })
    }

    /// What precedes the uplink's name.
    const fn prefix(self) -> &'static str {
        match self {
            Self::Holder => "",
            Self::Offer => "offer/",
            Self::Successor => "successor/",
            Self::Privileged => "privileged/",
            Self::Lossy => "lossy/",
            Self::Silent => "silent/",
            Self::Unreachable => "unreachable/",
            Self::Backlog => "backlog/",
            Self::Ended => "ended/",
        }
    }
}
