//! How a node becomes a member of its cluster, and how one that was removed ends.

mod asking;
mod formation;
mod founders;
mod join_error;
mod recovery;
mod removal;
mod seeds;
mod step;

pub(crate) use self::asking::Asking;
pub(crate) use self::formation::{become_member, is_member};
pub use self::join_error::JoinError;
pub(crate) use self::recovery::end_if_superseded;
pub use self::recovery::{Recovery, RecoveryError};
pub(crate) use self::removal::until_dispensable;
