//! The process id, blocking work and the state of the disk.

use std::future::poll_fn;
use std::io;

use tokio::task::JoinHandle;

use super::simulator::simulator;

/// The id of this process.
#[must_use]
pub fn process_id() -> u32 {
    simulator().map_or_else(std::process::id, |simulator| simulator.process_id())
}

/// Runs `work` on Tokio's blocking pool. A simulated process runs it as a normal task, so it must
/// not wait for another task.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    match simulator() {
        None => tokio::task::spawn_blocking(work),
        Some(_) => tokio::spawn(async move { work() }),
    }
}

/// Waits while a simulated disk is stalled. A real disk blocks the write itself.
pub async fn disk_ready() {
    if let Some(simulator) = simulator() {
        poll_fn(|cx| simulator.poll_disk(cx)).await;
    }
}

/// Must precede each write to a file.
///
/// # Errors
///
/// When a simulated disk refuses writes. A real disk fails the write itself.
pub fn check_disk() -> io::Result<()> {
    simulator().map_or(Ok(()), |simulator| simulator.check_disk())
}
