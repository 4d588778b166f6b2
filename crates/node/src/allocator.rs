//! Returns freed memory to the operating system.

#![allow(
    clippy::disallowed_methods,
    reason = "only a real process starts the thread"
)]

use std::time::Duration;
use std::{io, thread};

use crate::process::is_simulated;

const PURGE_INTERVAL: Duration = Duration::from_secs(1);

/// Starts a thread that releases pages once they have been free for a few seconds.
///
/// mimalloc does this only while the process allocates, so a node that goes idle after a burst
/// would keep them.
pub(crate) fn start_purging() -> io::Result<()> {
    if is_simulated() {
        return Ok(());
    }
    let purge = || {
        loop {
            thread::sleep(PURGE_INTERVAL);
            mimalloc::collect(false);
        }
    };
    thread::Builder::new()
        .name("purge".to_owned())
        .spawn(purge)
        .map(drop)
}
