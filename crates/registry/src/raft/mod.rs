//! Raft around the table: openraft, and everything of it that touches disk or network.
//!
//! What is stored and sent is ours (`raft.proto`), so that another version of openraft is a change
//! of this crate alone.

mod codec;
pub(crate) mod disk;
mod replica;
mod type_config;
pub(crate) mod wire;

pub(crate) use self::codec::Invalid;
#[cfg(test)]
pub(crate) use self::replica::{HISTORY, HISTORY_CHANGES};
pub(crate) use self::replica::{OutOfRange, Replica, State};
#[cfg(test)]
pub(crate) use type_config::LogId;
pub(crate) use type_config::{Entry, Member, Membership, Raft, Snapshot, StoredMembership, Vote};
