//! The registry's access to randomness, the disk and threads.

use std::fmt;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;
use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};
use tokio::task::{JoinError, spawn_blocking};

use super::log_db::LogDb;
use super::log_error::LogDbError;

/// What the registry needs from the system, apart from the network and the clock. A simulation
/// substitutes seeded randomness and its own disk.
pub trait RegistryEnvironment: fmt::Debug + Send + Sync + 'static {
    /// Returns 64 unpredictable bits.
    fn random(&self) -> io::Result<u64>;

    /// Opens the log at `path`, or creates one for `node`.
    #[expect(private_interfaces, reason = "only this crate calls or overrides it")]
    fn open_log(self: Arc<Self>, path: &Path, node: u64) -> Result<LogDb, LogDbError> {
        let wrap = |file| CheckedFile {
            file: FileBackend::new(file),
            environment: Arc::clone(&self),
        };
        let open = |builder: redb::Builder| {
            builder.create_with_backend(wrap(File::options().read(true).write(true).open(path)?))
        };
        LogDb::open_with(path, node, open, wrap)
    }

    /// Pending while a simulated disk is stalled. A real one blocks the write instead.
    fn disk_ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Fails if a simulated disk refuses writes.
    fn check_disk(&self) -> io::Result<()> {
        Ok(())
    }

    /// Whether blocking work runs on separate threads. Otherwise it runs on tasks, so that the order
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

    fn open_log(self: Arc<Self>, path: &Path, node: u64) -> Result<LogDb, LogDbError> {
        LogDb::open(path, node)
    }

    fn has_threads(&self) -> bool {
        true
    }
}

/// A file of the log on a simulated disk. It is never synced, because the real machine stays up.
#[derive(Debug)]
struct CheckedFile<E: ?Sized> {
    file: FileBackend,
    environment: Arc<E>,
}

impl<E: RegistryEnvironment + ?Sized> StorageBackend for CheckedFile<E> {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.environment.check_disk()?;
        self.file.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.environment.check_disk()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.environment.check_disk()?;
        self.file.write(offset, data)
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
