use std::io::Read;

use anyhow::Context;
use tokio::runtime::Builder;
use tokio::sync::oneshot;

use super::args::ServeArgs;
use super::exit::CommandError;
use crate::serve::{self, Signals, Start};
use crate::{allocator, config, logging};

/// So many turns of tasks a thread looks what has arrived. With tokio's 61, somebody whose stanza comes while
/// others are busy would wait for that many turns, of up to a quarter of a millisecond.
const EVENT_INTERVAL: u32 = 13;

/// Runs a node until it is told to stop.
pub(crate) fn run(args: &ServeArgs) -> Result<(), CommandError> {
    let runtime = Builder::new_multi_thread()
        .event_interval(EVENT_INTERVAL)
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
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
    let start = Start {
        config: loaded.config,
        file: args.config.clone(),
        logging,
        signals,
    };
    let served = match args.exit_with_parent {
        true => runtime.block_on(async {
            tokio::select! {
                served = serve::run(start) => served,
                () = parent_gone() => Err(anyhow::anyhow!("the parent process is gone")),
            }
        }),
        false => runtime.block_on(serve::run(start)),
    };
    Ok(served?)
}

/// Ready when standard input has ended.
async fn parent_gone() {
    let (gone, wait) = oneshot::channel();
    // A thread of its own: it stays in the read when the process ends, which a thread of the
    // runtime must not.
    std::thread::spawn(move || {
        let mut ignored = [0; 64];
        while matches!(std::io::stdin().read(&mut ignored), Ok(1..)) {}
        let _ = gone.send(());
    });
    let _ = wait.await;
}
