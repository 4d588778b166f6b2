//! What differs between a real process and a simulated one, beyond the listener's `system` module.
//!
//! Owns runtimes and threads, signals, standard output and error, and the registry's access to the
//! system. Calls `task`. Start at `runtime.rs`.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this module is part of the boundary"
)]

mod network;
mod registry;
mod runtime;
mod service_manager;
mod sharded_map;
mod signals;
mod socket_watchdog;
mod stdio;

use switchyard_listener::system::simulator;

pub(crate) use self::network::{
    PlainDialer, PlainPeerDialer, connect_address, simulated_addresses, watched,
    with_repeatable_date,
};
pub(crate) use self::registry::open_registry;
pub(crate) use self::runtime::{ProcessRuntime, executable, run_on_own_thread, spawn_disk_job};
pub(crate) use self::service_manager::notify_service_manager;
pub(crate) use self::sharded_map::ShardedMap;
pub(crate) use self::signals::SignalReceiver;
pub(crate) use self::socket_watchdog::{SocketWatchdog, WatchedSocket};
pub(crate) use self::stdio::{
    install_logger, print_stderr, print_usage, stderr_line, write_stdout,
};

/// A simulated process shares its OS process with others, so it must leave that one's state alone.
pub(crate) fn is_simulated() -> bool {
    simulator().is_some()
}
