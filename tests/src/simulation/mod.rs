//! Runs real nodes, connectors and commands in one process, in simulated time.
//!
//! Owns the clock, the machines, their processes and the network. It implements the product's
//! `Simulator` boundary, and [`crate::os`] puts the blocking fixtures on top of it. Start at
//! `world.rs`; `docs/internals/testing.md` shows how to write and replay a test.

mod command;
mod history;
mod isolation;
mod machine;
mod network;
mod process;
mod threads;
mod world;

pub use self::command::install;
pub use self::history::note;
pub use self::isolation::{Outcome, Simulation, run_test};
pub use self::machine::{Disk, Machine};
pub use self::network::{MachineId, Network, SlowLine, Way};
pub use self::process::{Process, block_on};
pub(crate) use self::threads::SimulatedThread;
pub use self::threads::wait;
pub use self::world::{Setup, elapsed, is_active, network, seed};
