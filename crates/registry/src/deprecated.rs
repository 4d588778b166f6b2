//! Released names that have a successor. `CHANGELOG.md` lists where the two differ.

use std::path::PathBuf;

use tokio::sync::mpsc::UnboundedReceiver;

use crate::pb::cluster;
use crate::{
    Caller, Claim, ClusterId, DomainKey, Hold, InitialMember, InstanceRecord, InstanceRequest,
    Loss, MAX_REQUEST_BYTES, Name, NewRegistration, NodeEvent, NodeSecret, PeerGate, Placement,
    Recovery, RecoveryError, RegisteredInstance, Registration, RegistrationError, RegistrationId,
    Registry, Setting, certificate_has_name,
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
pub const MAX_DOMAIN_LEN: usize = crate::name::MAX_LEN;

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

/// The former name of [`InitialMember`].
#[deprecated(note = "use `InitialMember`")]
pub type Founder = InitialMember;

/// The former name of [`InstanceRecord`].
#[deprecated(note = "use `InstanceRecord`")]
pub type Seat = InstanceRecord;

/// The former name of [`InstanceRequest`].
#[deprecated(note = "use `InstanceRequest`")]
pub type SeatRequest = InstanceRequest;

/// The former name of [`RegisteredInstance`].
#[deprecated(note = "use `RegisteredInstance`")]
pub type Seated = RegisteredInstance;

/// The former name of [`Hold`].
#[deprecated(note = "use `Hold`")]
pub type Vacancy = Hold;

/// The former name of [`MAX_REQUEST_BYTES`].
#[deprecated(note = "use `MAX_REQUEST_BYTES`")]
pub const LONGEST_QUESTION: usize = MAX_REQUEST_BYTES;

/// The former name of [`certificate_has_name`].
#[deprecated(note = "use `certificate_has_name`")]
#[must_use]
pub fn carries(names: &[String], name: &str) -> bool {
    certificate_has_name(names, name)
}

impl Claim {
    /// The former name of [`Self::for_reregistration`].
    #[deprecated(note = "use `for_reregistration`")]
    #[must_use]
    pub const fn again(self) -> Self {
        self.for_reregistration()
    }
}

impl PeerGate {
    /// The former name of [`Self::knows_after_discovery`].
    #[deprecated(note = "use `knows_after_discovery`")]
    pub async fn comes_to_know(&self, caller: &Caller) -> bool {
        self.knows_after_discovery(caller).await
    }
}

impl Recovery {
    /// The former name of [`Self::execute`].
    #[deprecated(note = "use `execute`")]
    pub async fn carry_out(self) -> Result<ClusterId, RecoveryError> {
        self.execute().await
    }

    /// The former name of [`Self::backup_path`].
    #[deprecated(note = "use `backup_path`")]
    #[must_use]
    pub fn copy(&self) -> PathBuf {
        self.backup_path()
    }
}

impl Registry {
    /// The former name of [`Self::register_with_record`].
    #[deprecated(note = "use `register_with_record`")]
    pub async fn register_seated(
        &self,
        new: NewRegistration,
        placement: Placement,
        request: Option<InstanceRequest>,
    ) -> Result<(), RegistrationError> {
        self.register_with_record(new, placement, request).await
    }

    /// The former name of [`Self::has_valid_lease`].
    #[deprecated(note = "use `has_valid_lease`")]
    #[must_use]
    pub fn lease_runs(&self) -> bool {
        self.has_valid_lease()
    }

    /// The former name of [`Self::instance_record`].
    #[deprecated(note = "use `instance_record`")]
    #[must_use]
    pub fn seat(&self, name: &Name, id: RegistrationId) -> Option<InstanceRecord> {
        self.instance_record(name, id)
    }

    /// The former name of [`Self::unregister_with_hold`].
    #[deprecated(note = "use `unregister_with_hold`")]
    pub fn vacate(&self, name: &Name, id: RegistrationId, hold: Hold) {
        self.unregister_with_hold(name, id, hold);
    }

    /// The former name of [`Self::cancel_succession`].
    #[deprecated(note = "use `cancel_succession`")]
    pub fn disinherit(&self, name: &Name, id: RegistrationId) {
        self.cancel_succession(name, id);
    }
}

impl Setting {
    /// The former name of [`Self::describe`].
    #[deprecated(note = "use `describe`")]
    #[must_use]
    pub fn in_words(&self, key: &NodeSecret) -> String {
        self.describe(key)
    }
}
