//! The lives of this node: how one begins, how its lease is renewed, how it ends.

mod lease;
mod lifecycle;

pub(crate) use self::lease::{LeaseKeeper, OwnLease};
pub(crate) use self::lifecycle::{Life, Lifecycle};
