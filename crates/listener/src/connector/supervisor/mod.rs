//! Runs a command only while its instance takes traffic. `machine` owns the lease and decides,
//! without I/O; `driver` carries the decisions out.

mod driver;
mod machine;
#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;

pub(super) use driver::{CommandConnection, SupervisorDriver, release};
pub use driver::{Program, ProgramEvent};
