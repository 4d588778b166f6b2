//! The replicated table that says which node holds which component domain.
//!
//! The crate knows nothing of XML or component sockets, and treats a domain as a prepared string
//! ([`DomainKey`]). Start at [`Registry`], the node's handle. `docs/internals/registry.md`
//! describes the design.
//!
//! Each module imports only modules above it in this table.
//!
//! | Module | Contents |
//! |---|---|
//! | `timers` | the durations on which failover depends, and their order |
//! | `record` | the encoding of entries that are not components, such as uplinks and leases |
//! | `table` | the replicated state machine, without I/O, and [`Routes`], the index for routing |
//! | `raft` | this node's replica, its storage (`disk`) and its connections to peers (`wire`) |
//! | `cluster` | finding the leader, proposals and quorum reads |
//! | `leader` | node leases, holds and membership changes |
//! | `event_log` | the log lines about cluster events |
//! | `joining` | forming, joining and recovering a cluster |
//! | `incarnation` | this node's incarnation and lease |
//! | `registrations` | reconciling this node's names with the table |
//! | `service` | the gRPC services for operators and peers |
//! | `registry` | [`Registry`] |

mod caller;
mod cluster;
mod cluster_version;
#[cfg(test)]
mod cluster_version_test;
mod config;
mod dialer;
mod event_log;
#[path = "../../../tests/golden/mod.rs"]
#[cfg(test)]
mod golden;
mod incarnation;
mod instance;
mod joining;
pub mod keepalive;
mod leader;
mod log_limit;
mod name;
mod node_secret;
mod pb;
mod profile;
mod progress;
mod raft;
mod record;
mod registration;
mod registrations;
mod registry;
#[cfg(test)]
mod registry_test;
mod service;
#[cfg(test)]
mod simulation;
mod table;
mod tasks;
pub mod timers;

pub use caller::{Caller, certificate_has_name};
pub use cluster::{Drain, Fitness, NoQuorum, NodeFault, OldRelease, RaftStatus};
pub use cluster_version::ClusterVersion;
pub use config::{Config, DEFAULT_VOTERS, InitialMember, OnNoQuorum, Timings};
pub use dialer::{Connector, Dialer, PeerAddress, PeerStream};
pub use instance::{
    ConnectionKey, Hold, InstanceId, InstanceRecord, InstanceRequest, RegisteredInstance,
    Succession, TokenDigest,
};
pub use joining::{JoinError, Recovery, RecoveryError};
pub use name::{DomainKey, DomainKeys, Name, PrepareDomain};
pub use node_secret::NodeSecret;
pub use pb::{cluster as cluster_api, registry as registry_api};
pub use profile::{Findings, Profile, Setting};
pub use raft::disk::{
    OpenError, RegistryEnvironment, replace_private_file, replace_private_file_with,
};
pub use raft::wire::ClusterId;
pub use raft::{TableObserver, TableUpdate};
pub use record::{Epoch, RecordKey, RecordRow, UplinkKey, UplinkRecord, UplinkTopic};
pub use registration::{
    Claim, Incarnation, InstanceRole, NewRegistration, NodeId, Placement, Policy, Rank,
    Registration, RegistrationId,
};
pub use registrations::{
    DeclaredNames, DomainClaims, NameVote, PendingRegistration, RegistrationError, Ruling, Rulings,
};
pub use registry::{ClusterMember, Registry};
pub use service::peer::{PeerGate, PeerServices};
pub use service::{API_DESCRIPTOR_SET, API_SERVICES, ApiServices, Balancer, MAX_REQUEST_BYTES};
pub use table::{
    Delta, FullRow, IncarnationEnd, InstanceRow, Listing, Loss, NodeEvent, NodeInfo, NodeView,
    Precedence, Presence, RegistryTable, Routes, TableChange,
};
