//! Names that release 0f9ccac exported. `CHANGELOG.md` lists how their successors differ.

use tokio::sync::mpsc::UnboundedReceiver;

use crate::pb::cluster;
use crate::{
    DomainKey, Loss, NodeEvent, PeerGate, Registration, RegistrationError, RegistrationId,
};

/// The cluster as one node sees it.
#[deprecated(note = "use `cluster_api::StatusResponse`")]
pub type ClusterStatus = cluster::StatusResponse;

/// One member of the cluster.
#[deprecated(note = "use `cluster_api::Node`")]
pub type NodeStatus = cluster::Node;

/// A node's role in Raft.
#[deprecated(note = "use `cluster_api::node::Role`")]
pub type Role = cluster::node::Role;

/// Identifies a registration within one incarnation of a node.
#[deprecated(note = "use `RegistrationId`")]
pub type ConnectionId = RegistrationId;

/// Keeps the expression `ConnectionId(7)` working, which a type alias alone does not.
#[deprecated(note = "use `RegistrationId`")]
#[expect(non_snake_case, reason = "replaces a tuple struct constructor")]
#[must_use]
pub const fn ConnectionId(id: u64) -> RegistrationId {
    RegistrationId(id)
}

/// A prepared domain.
#[deprecated(note = "use `DomainKey`, and `switchyard_listener::Domain` to prepare a name")]
pub type Domain = DomainKey;

/// The maximum length of a domain in octets (RFC 7622 §3.2).
#[deprecated(note = "`DomainKey::read` checks the length")]
pub const MAX_DOMAIN_LEN: usize = crate::domain_key::MAX_LEN;

/// A rate limit for a log message.
#[deprecated(note = "use `switchyard_listener::LogLimit`")]
pub type LogLimit = crate::log_limit::LogLimit;

/// The result of [`Registry::losses`](crate::Registry::losses).
#[deprecated(note = "use `UnboundedReceiver<Loss>`; `next` is now `recv`")]
pub type Losses = UnboundedReceiver<Loss>;

/// The result of [`Routes::subscribe_nodes`](crate::Routes::subscribe_nodes).
#[deprecated(note = "use `UnboundedReceiver<NodeEvent>`; `next` is now `recv`")]
pub type NodeEvents = UnboundedReceiver<NodeEvent>;

/// Checks that a peer's certificate matches its node name.
#[deprecated(note = "use `PeerGate`")]
pub type NameCheck = PeerGate;

/// Why a registration failed.
#[deprecated(note = "use `RegistrationError`")]
pub type ProposeError = RegistrationError;

/// One instance of a domain.
#[deprecated(note = "use `Registration`; `connection` is now `id`")]
pub type Route = Registration;
