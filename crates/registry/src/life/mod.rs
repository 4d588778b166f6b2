//! The lives of this node: how one begins, how its lease is renewed, how it ends.

mod announcement;
mod lease_keeper;
mod lifecycle;
mod own_lease;

pub(crate) use self::lease_keeper::LeaseKeeper;
pub(crate) use self::lifecycle::{Life, Lifecycle};
pub(crate) use self::own_lease::OwnLease;
