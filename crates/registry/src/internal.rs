//! Export new items here if only the `node` crate needs them.

pub use crate::cluster::{Fitness, NodeFault};
pub use crate::event_log::{TableFeed, TableUpdate};
pub use crate::raft::disk::{RegistryEnvironment, replace_private_file, replace_private_file_with};
pub use crate::record::{Epoch, RecordKey, RecordRow, UplinkKey, UplinkRecord, UplinkTopic};
pub use crate::registrations::{DeclaredNames, DomainClaims, NameVote, Ruling, Rulings};
pub use crate::registry::ClusterMember;
pub use crate::table::{Delta, FullRow, IncarnationEnd, TableChange};
pub use crate::table::{InstanceRow, NodeView, Precedence, Presence, RegistryTable};

/// The durations on which failover depends.
pub mod timers {
    pub use crate::timers::*;
}
