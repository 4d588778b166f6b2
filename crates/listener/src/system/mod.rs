//! The boundary to the operating system: sockets, name lookups, clocks, randomness and blocking work.
//!
//! Each call goes to the real system unless a test has given the thread a [`Simulator`]. Timers need
//! no wrapper, because Tokio can pause its clock. Calls no other module. Start at `simulator.rs`.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this module wraps them"
)]

mod clock;
mod dial;
mod halves;
mod kernel;
mod listener;
mod lookup;
mod names;
mod process;
mod program;
mod random;
mod simulated_io;
mod simulator;
mod socket;
mod stream;
mod tcp_info;
#[cfg(test)]
mod tests;

pub use clock::now;
pub(crate) use clock::{boot_time, process_time};
pub use dial::{StaggeredAttempts, dial, is_refused};
pub use halves::{OwnedReadHalf, OwnedWriteHalf};
pub(crate) use kernel::ListenOptions;
pub use listener::TcpListener;
pub use lookup::lookup_host;
pub use names::NameCache;
pub use process::{check_disk, disk_ready, process_id, spawn_blocking};
pub use program::{Program, ProgramEvent};
pub use random::{HashMap, HashSet, RandomState, fill_random, random};
pub use simulator::{
    Release, SimulatedListener, SimulatedStream, Simulator, SocketOption, replace_simulator,
    simulator,
};
pub(crate) use socket::{DuplicateSocket, SocketRef};
pub use stream::TcpStream;
pub use tcp_info::TcpInfo;
