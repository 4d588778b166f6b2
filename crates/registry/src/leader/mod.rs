//! The leader's duties: node leases, membership changes, holds and leadership transfer.
//!
//! Owns the lease table and the lock on membership changes. Calls `cluster`, `raft` and `table`.
//! Start at [`LeaseManager`] in `liveness.rs` and [`MembershipManager`] in `membership.rs`; their
//! decisions are in `lease.rs` and `roster.rs`.

mod admission;
mod holds;
mod lease;
mod liveness;
mod membership;
mod observed_holds;
mod operations;
mod roster;
mod transfer;

pub(crate) use self::admission::AddressCheck;
pub(crate) use self::holds::expire_holds;
pub(crate) use self::liveness::{LeaseManager, lease_ms};
pub(crate) use self::membership::{MembershipManager, maintain_membership};
pub(crate) use self::transfer::rebalance_leadership;
