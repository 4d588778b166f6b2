//! Runs a command only while its instance takes traffic. `machine` owns the lease and decides,
//! without I/O; `driver` carries the decisions out, with `role` once the session has ended.
//! `fitness` records whether the command could take over.

mod driver;
mod fitness;
mod machine;
mod role;
#[cfg(test)]
mod tests;

pub(super) use driver::{CommandConnection, SupervisorDriver};
pub(super) use role::RoleClient;
