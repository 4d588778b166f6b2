//! The gRPC messages and services generated from `proto/`.
//!
//! Owns the generated code and its JSON serialisation, and calls nothing else. Start at the
//! `.proto` files.

use serde::{Serialize, Serializer};

use self::cluster::node::Role;

/// `switchyard.peer.v1`: messages between nodes, and the records on disk.
#[allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all)]
pub(crate) mod peer {
    include!(concat!(env!("OUT_DIR"), "/switchyard.peer.v1.rs"));
}

/// `switchyard.registry.v1`: the component table, for programs.
#[allow(missing_docs, unused_qualifications, clippy::all)]
pub mod registry {
    include!(concat!(env!("OUT_DIR"), "/switchyard.registry.v1.rs"));
}

/// `switchyard.cluster.v1`: the nodes of the cluster, for operators.
#[allow(missing_docs, unused_qualifications, clippy::all)]
pub mod cluster {
    include!(concat!(env!("OUT_DIR"), "/switchyard.cluster.v1.rs"));
}

impl Role {
    /// The role's name in text and JSON output.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Learner => "learner",
            Self::Unspecified => "unknown",
        }
    }
}

fn role<S: Serializer>(role: &i32, serializer: S) -> Result<S::Ok, S::Error> {
    let role = Role::try_from(*role).unwrap_or_default();
    role.name().serialize(serializer)
}

fn or_null<S: Serializer>(text: &str, serializer: S) -> Result<S::Ok, S::Error> {
    let text = Some(text).filter(|text| !text.is_empty());
    text.serialize(serializer)
}
