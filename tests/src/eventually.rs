//! Polling with a deadline.

use std::time::Duration;

use anyhow::{Result, bail};

use crate::os::{Instant, thread};
use crate::simulation;

/// The default timeout for something that normally takes milliseconds. It is generous so that a
/// busy machine does not fail a test.
pub const TIMEOUT: Duration = Duration::from_secs(30);

const INTERVAL: Duration = Duration::from_millis(10);
const MAX_INTERVAL: Duration = Duration::from_millis(400);

/// Polls `condition` until it succeeds.
///
/// # Errors
///
/// When it still fails after `timeout`. The error names `what` and the last failure.
pub fn eventually<T>(
    what: &str,
    timeout: Duration,
    mut condition: impl FnMut() -> Result<T>,
) -> Result<T> {
    let start = Instant::now();
    let deadline = start + timeout;
    loop {
        match condition() {
            Ok(value) => return Ok(value),
            Err(error) if Instant::now() >= deadline => {
                bail!("waited {timeout:?} in vain for {what}: {error:#}")
            }
            // Polling would otherwise take most of the real time of a simulated wait.
            Err(_) if simulation::is_active() => {
                thread::sleep((start.elapsed() / 8).clamp(INTERVAL, MAX_INTERVAL))
            }
            Err(_) => thread::sleep(INTERVAL),
        }
    }
}
