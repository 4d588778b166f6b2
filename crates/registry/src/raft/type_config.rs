//! openraft's type parameters, and aliases for its types with those parameters filled in.

use std::fmt;

use bytes::Bytes;

use super::runtime::SeededRuntime;
use crate::table::CommandBatch;

/// The types with which this crate instantiates openraft.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = CommandBatch;
    /// Empty: the proposer needs only the log index, and reads a command's outcome from the table.
    type R = ();
    type NodeId = u64;
    type Node = RaftMember;
    type Entry = openraft::Entry<Self>;
    type SnapshotData = Bytes;
    type AsyncRuntime = SeededRuntime;
    type Responder = openraft::impls::OneshotResponder<Self>;
}

/// A node in Raft's membership: its address, and the name under which it joined.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RaftMember {
    pub(crate) name: String,
    pub(crate) address: String,
}

impl fmt::Display for RaftMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.address)
    }
}

pub(crate) type Raft = openraft::Raft<TypeConfig>;
pub(crate) type LogId = openraft::LogId<u64>;
pub(crate) type Vote = openraft::Vote<u64>;
pub(crate) type LogEntry = openraft::Entry<TypeConfig>;
pub(crate) type RaftMembership = openraft::Membership<u64, RaftMember>;
pub(crate) type StoredMembership = openraft::StoredMembership<u64, RaftMember>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<u64, RaftMember>;
pub(crate) type RaftSnapshot = openraft::Snapshot<TypeConfig>;
pub(crate) type StorageError = openraft::StorageError<u64>;
