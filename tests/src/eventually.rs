//! Polling with a deadline.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// The default timeout for something that normally takes milliseconds. It is generous so that a
/// busy machine does not fail a test.
pub const TIMEOUT: Duration = Duration::from_secs(30);

const INTERVAL: Duration = Duration::from_millis(10);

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
    let deadline = Instant::now() + timeout;
    loop {
        match condition() {
            Ok(value) => return Ok(value),
            Err(error) if Instant::now() >= deadline => {
                bail!("waited {timeout:?} in vain for {what}: {error:#}")
            }
            Err(_) => thread::sleep(INTERVAL),
        }
    }
}
