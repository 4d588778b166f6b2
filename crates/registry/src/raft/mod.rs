//! Replicates the table with openraft, including its storage and transport.
//!
//! Owns this node's copy of the table, the data directory (`disk`) and the connections to peers
//! (`wire`). Calls `table` and `pb`. Start at [`Replica`] in `replica.rs`.
//!
//! The stored and transmitted formats are our own (`raft.proto`), so upgrading openraft affects
//! only this crate.

mod codec;
pub(crate) mod disk;
mod observers;
mod replica;
pub(crate) mod runtime;
mod type_config;
pub(crate) mod wire;

pub(crate) use self::codec::InvalidMessage;
pub use self::observers::{TableObserver, TableUpdate};
#[cfg(test)]
pub(crate) use self::replica::{MAX_HISTORY_CHANGES, MAX_HISTORY_DELTAS};
pub(crate) use self::replica::{OutOfRange, Replica, ReplicaState};
pub(crate) use type_config::{
    LogEntry, LogId, Raft, RaftMember, RaftMembership, RaftSnapshot, StoredMembership, Vote,
};
