//! Runs a component only while its instance takes traffic.
//!
//! - `machine`: the decisions, without I/O; `driver`: carries them out
//! - `program`: the command's processes, which the caller provides; `release`: tells the cluster that they are gone

mod driver;
mod machine;
#[cfg(test)]
mod model;

pub(super) use driver::{CommandConnection, SupervisorDriver, release};
pub use driver::{Program, ProgramEvent};
