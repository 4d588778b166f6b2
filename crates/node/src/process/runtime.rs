//! Runtimes and threads. A simulated process has one runtime, and tasks in place of threads.

use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use anyhow::Context;
use futures::FutureExt;
use switchyard_listener::system::{Simulator, disk_ready, simulator};
use tokio::runtime::{Builder, EnterGuard, Runtime};
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

use crate::task::spawn;

/// The runtime of a command.
pub(crate) enum ProcessRuntime {
    Real(Runtime),
    Simulated(Arc<dyn Simulator>),
}

impl ProcessRuntime {
    /// Builds a runtime with I/O and timers, unless the simulator provides one.
    pub(crate) fn start(builder: &mut Builder) -> anyhow::Result<Self> {
        if let Some(simulator) = simulator() {
            return Ok(Self::Simulated(simulator));
        }
        let runtime = builder.enable_all().build();
        runtime.map(Self::Real).context("cannot start the runtime")
    }

    /// Makes it the current runtime, which a simulated one always is.
    pub(crate) fn enter(&self) -> Option<EnterGuard<'_>> {
        match self {
            Self::Real(runtime) => Some(runtime.enter()),
            Self::Simulated(_) => None,
        }
    }

    /// Blocks the main thread until `work` is done.
    pub(crate) fn block_on<T>(
        &self,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        // The future is boxed, so that the scheduler is not compiled again for each command.
        let work = work.boxed_local();
        match self {
            Self::Real(runtime) => runtime.block_on(work),
            Self::Simulated(simulator) => {
                let mut outcome = None;
                simulator.block_on(pin!(async { outcome = Some(work.await) }));
                outcome.context("the process was killed")?
            }
        }
    }

    /// Cancels the tasks, and waits up to `limit` for blocking work. Simulated tasks end with their
    /// process.
    pub(crate) fn shut_down(self, limit: Duration) {
        if let Self::Real(runtime) = self {
            runtime.shutdown_timeout(limit);
        }
    }
}

/// The path of this executable. On Linux it stays valid after a package upgrade has replaced the
/// file.
pub(crate) fn executable() -> io::Result<PathBuf> {
    match cfg!(target_os = "linux") {
        true => Ok("/proc/self/exe".into()),
        false => std::env::current_exe(),
    }
}

/// Runs `job`, which writes to the disk, on a thread that the runtime does not wait for.
pub(crate) fn spawn_disk_job(name: &str, job: impl FnOnce() + Send + 'static) -> io::Result<()> {
    match simulator() {
        Some(_) => drop(spawn(disk_ready().map(|()| job()))),
        None => drop(thread::Builder::new().name(name.to_owned()).spawn(job)?),
    }
    Ok(())
}

/// Runs `server` on its own thread and runtime. Its clients can then use at most one core, and
/// cannot delay the threads that route stanzas (contract G3). Dropping the future stops it.
///
/// # Errors
///
/// When `server` fails, or the thread cannot be started.
pub(crate) async fn run_on_own_thread<F>(
    name: &str,
    server: impl FnOnce() -> F + Send + 'static,
) -> anyhow::Result<()>
where
    F: Future<Output = anyhow::Result<()>> + Send + 'static,
{
    let panicked = || format!("the {name} panicked");
    if simulator().is_some() {
        return AbortOnDropHandle::new(spawn(server()))
            .await
            .with_context(panicked)?;
    }
    let (mut ended, end) = oneshot::channel();
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime.with_context(|| format!("cannot start the runtime for the {name}"))?;
    let run = move || {
        let outcome = runtime.block_on(async {
            tokio::select! {
                outcome = server() => Some(outcome),
                () = ended.closed() => None,
            }
        });
        // Cancels the runtime's tasks. None of them blocks.
        drop(runtime);
        if let Some(outcome) = outcome {
            // The caller may have dropped the future.
            let _ = ended.send(outcome);
        }
    };
    let thread = thread::Builder::new().name(name.to_owned()).spawn(run);
    thread.with_context(|| format!("cannot start the thread for the {name}"))?;
    end.await.with_context(panicked)?
}
