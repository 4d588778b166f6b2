//! This node's incarnations: how one begins, keeps its lease and ends.
//!
//! Owns the current incarnation and the node's own lease. Calls `cluster`, `joining`, `leader`,
//! `raft` and `table`. Start at [`Lifecycle`] in `lifecycle.rs`, then read [`LeaseKeeper`] in
//! `lease.rs`.

mod failsafe;
mod lease;
mod lifecycle;

pub(crate) use failsafe::{keep_lease_through_stalls, restart_leases};
pub(crate) use lease::{LeaseKeeper, OwnLease};
pub(crate) use lifecycle::{IncarnationState, Lifecycle};
