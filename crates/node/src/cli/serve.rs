//! `switchyard serve`: sets up the runtime, signals and logging, and runs a node.

#![allow(
    clippy::disallowed_methods,
    reason = "only a real process starts the thread"
)]

use std::io::Read;
use std::time::Duration;

use anyhow::Context;
use tokio::runtime::Builder;
use tokio::sync::oneshot;

use super::args::ServeArgs;
use super::exit::CommandError;
use crate::process::{ProcessRuntime, SocketWatchdog, is_simulated};
use crate::serve::{self, Signals, StartOptions};
use crate::{allocator, config, logging};

/// The number of task polls between checks for I/O. With tokio's default of 61, a stanza that
/// arrives at a busy thread would wait for that many polls of up to 250 µs each.
const EVENT_INTERVAL: u32 = 13;
/// How long the exit waits for blocking work, which a stalled disk never lets finish.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a node until a signal stops it.
pub(crate) fn run(args: &ServeArgs) -> Result<(), CommandError> {
    let runtime =
        ProcessRuntime::start(Builder::new_multi_thread().event_interval(EVENT_INTERVAL))?;
    let signals = {
        let _runtime = runtime.enter();
        Signals::install()?
    };
    let loaded = config::load(&args.config)?;
    let logging = logging::init(&loaded.config).context("cannot start logging")?;
    for warning in &loaded.warnings {
        tracing::warn!(event = "config_warning", "{warning}");
    }
    allocator::start_purging().context("cannot start the thread that releases memory")?;
    let start = StartOptions {
        config: loaded.config,
        file: args.config.clone(),
        logging,
        signals,
    };
    let served = match args.exit_with_parent && !is_simulated() {
        true => runtime.block_on(async {
            tokio::select! {
                served = serve::run(start) => served,
                () = parent_gone() => Err(anyhow::anyhow!("the parent process is gone")),
            }
        }),
        false => runtime.block_on(serve::run(start)),
    };
    runtime.shut_down(EXIT_TIMEOUT);
    Ok(served?)
}

/// Runs the watchdog of a node's uplinks, until that node exits.
pub(crate) fn run_watchdog(interval: Duration) -> Result<(), CommandError> {
    let runtime = ProcessRuntime::start(&mut Builder::new_current_thread())?;
    let _runtime = runtime.enter();
    // A service manager may signal all processes of the service.
    let _ignored = Signals::install()?;
    Ok(SocketWatchdog::run(interval).context("the uplinks' watchdog has failed")?)
}

/// Completes when standard input is closed.
async fn parent_gone() {
    let (gone, wait) = oneshot::channel();
    // A dedicated thread, because it may still be blocked in the read at exit, and the runtime
    // would wait for one of its own.
    std::thread::spawn(move || {
        let mut ignored = [0; 64];
        while matches!(std::io::stdin().read(&mut ignored), Ok(1..)) {}
        let _ = gone.send(());
    });
    let _ = wait.await;
}
