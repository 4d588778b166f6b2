//! Which node of a cluster holds which component domain. The crate knows domains, nodes and
//! registrations; it knows nothing of XML or of the sockets of components.
//!
//! How a name is prepared it does not know either: to it a domain is a string, [`DomainKey`].
//!
//! [`Registry`] is the handle that the program holds. Below it are these folders, and each imports only
//! those behind it in the list; `docs/internals/registry.md` tells how they work together.
//!
//! - `service`: what is asked over gRPC; `service/peer`: what peers ask, and who of them is heard.
//! - `registrations`: why is my component not in the table?
//! - `life` and, before that, `joining`: why does my node not start to serve?
//! - `chronicle`: what the log file tells of the cluster.
//! - `leader`: what only the leader does, with leases, members and votes.
//! - `cluster`: how a node reaches the others, puts something into the log and reads it.
//! - `raft`: this node's copy of the table; `raft/wire`: connections to peers; `raft/disk`: what must
//!   survive a crash.
//! - `table`: what is replicated, pure, with [`Routes`], the index that routing reads.

mod caller;
mod chronicle;
mod claim;
mod cluster;
mod cluster_version;
#[cfg(test)]
mod cluster_version_test;
mod config;
mod deprecated;
mod dialer;
mod domain_key;
#[path = "../../../tests/golden/mod.rs"]
#[cfg(test)]
mod golden;
mod joining;
mod leader;
mod life;
mod log_limit;
mod name;
mod node_secret;
mod pb;
mod placement;
mod profile;
mod progress;
mod raft;
mod registration;
mod registrations;
mod registry;
#[cfg(test)]
mod registry_test;
mod seat;
mod service;
#[cfg(test)]
mod simulation;
mod table;
mod tasks;

pub use caller::{Caller, carries};
pub use claim::Claim;
pub use cluster::{Drain, NoQuorum, RaftStatus};
pub use cluster_version::{ClusterVersion, UpgradeRequired};
pub use config::{Config, DEFAULT_VOTERS, Founder, OnNoQuorum, Timings};
pub use deprecated::*;
pub use dialer::{Connector, Dialer, PeerAddress, PeerStream, TcpDialer};
pub use domain_key::{DomainKey, PrepareDomain};
pub use joining::{JoinError, Recovery, RecoveryError};
pub use name::Name;
pub use node_secret::NodeSecret;
pub use pb::{cluster as cluster_api, registry_api};
pub use placement::{InstanceRole, Placement, Policy, Rank};
pub use profile::{Findings, Profile, Setting};
pub use raft::disk::OpenError;
pub use raft::wire::ClusterId;
pub use registration::{Incarnation, NewRegistration, NodeId, Registration, RegistrationId};
pub use registrations::RegistrationError;
pub use registry::Registry;
pub use seat::{
    ConnectionKey, InstanceId, Seat, SeatRequest, Seated, Succession, TokenDigest, Vacancy,
};
pub use service::peer::{PeerGate, PeerServices};
pub use service::{API_DESCRIPTOR_SET, API_SERVICES, ApiServices, Balancer, LONGEST_QUESTION};
pub use table::{Listing, Loss, NodeEvent, NodeInfo, Routes};
