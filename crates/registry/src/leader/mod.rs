//! The leader's duties: node leases, membership changes, holds and leadership transfer.
//!
//! Owns the lease table and the lock on membership changes. Calls `cluster`, `raft` and `table`.
//! Start at [`Liveness`] in `liveness.rs` and [`Membership`] in `membership.rs`; their decisions
//! are in `lease.rs` and `roster.rs`.

mod admission;
mod holds;
mod lease;
mod liveness;
mod membership;
mod operations;
mod roster;
mod transfer;

pub(crate) use self::admission::AddressCheck;
pub(crate) use self::holds::end_holds;
pub(crate) use self::liveness::{Liveness, RenewalOutcome, lease_ms};
pub(crate) use self::membership::{Membership, keep_membership};
pub(crate) use self::operations::Operations;
pub(crate) use self::transfer::keep_all_heard;
