//! How a node becomes a member of its cluster, and how it stops after removal or recovery.
//!
//! Owns cluster formation, the joining node's side of admission, and `cluster recover`. Calls
//! `cluster` and `raft`, and `leader` for the encoding of a lease. Start at [`become_member`] in
//! `formation.rs`; its decisions are in `step.rs`.

mod copies;
mod formation;
mod join_error;
mod recovery;
mod removal;
mod step;

pub(crate) use self::copies::{find_occupant, refuse_if_copy};
pub(crate) use self::formation::{JoinRequester, become_member, is_member};
pub use self::join_error::JoinError;
pub(crate) use self::recovery::fail_if_superseded;
pub use self::recovery::{Recovery, RecoveryError};
pub(crate) use self::removal::until_vote_unneeded;
