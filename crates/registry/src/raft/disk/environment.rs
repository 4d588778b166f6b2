//! The registry's access to randomness, the disk and threads.

use std::fmt;
use std::io;
use std::path::Path;

use tokio::task::{JoinError, spawn_blocking};

use super::log_db::{LogDb, LogDbError};

/// What the registry needs from the system, apart from the network and the clock. The simulation
/// substitutes seeded randomness and its own disk.
pub(crate) trait RegistryEnvironment: fmt::Debug + Send + Sync {
    /// Returns 64 unpredictable bits.
    fn random(&self) -> io::Result<u64>;

    /// Opens the log at `path`, or creates one for `node`.
    fn open_log(&self, path: &Path, node: u64) -> Result<LogDb, LogDbError>;

    /// Whether blocking work runs on separate threads. Otherwise it runs inline, so that the order
    /// of events does not depend on the system's scheduler.
    fn has_threads(&self) -> bool;
}

/// The real operating system.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OsEnvironment;

impl RegistryEnvironment for OsEnvironment {
    fn random(&self) -> io::Result<u64> {
        getrandom::u64().map_err(io::Error::other)
    }

    fn open_log(&self, path: &Path, node: u64) -> Result<LogDb, LogDbError> {
        LogDb::open(path, node)
    }

    fn has_threads(&self) -> bool {
        true
    }
}

/// Runs blocking work without stalling the runtime.
pub(crate) async fn run_blocking<T: Send + 'static>(
    environment: &dyn RegistryEnvironment,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    if environment.has_threads() {
        spawn_blocking(work).await
    } else {
        Ok(work())
    }
}
