//! Measures for how long the running storage job has waited for the disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;

use crate::tasks::BackgroundTasks;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The age of the running storage job. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct DiskStall {
    /// Counts the starts and the ends of jobs, so it is odd while one runs.
    steps: Arc<AtomicU64>,
    /// Set while Raft waits for a write that is not a job.
    is_waiting: Arc<AtomicBool>,
    age: watch::Sender<Duration>,
}

impl DiskStall {
    /// Runs `job`. Jobs must not overlap.
    pub(super) fn during(&self, job: impl FnOnce()) {
        self.step();
        job();
        self.step();
    }

    /// Counts `write`, which another thread performs, as a job.
    pub(super) async fn wait_for<T>(&self, write: impl Future<Output = T>) -> T {
        self.is_waiting.store(true, Ordering::Relaxed);
        let outcome = write.await;
        self.is_waiting.store(false, Ordering::Relaxed);
        outcome
    }

    /// Records the start or the end of a job.
    pub(super) fn step(&self) {
        self.steps.fetch_add(1, Ordering::Relaxed);
    }

    /// Zero if no job runs, or it has only just begun.
    pub(crate) fn age(&self) -> Duration {
        *self.age.borrow()
    }

    /// Waits until one job has run for `limit`.
    pub(crate) async fn until(&self, limit: Duration) {
        // Cannot fail: `self` holds the sender.
        let _ = self.age.subscribe().wait_for(|age| *age >= limit).await;
    }

    /// Keeps the age up to date. It counts samples, so that a suspension of the whole process is
    /// not blamed on the disk. Never returns.
    pub(crate) async fn monitor(self, tasks: BackgroundTasks) {
        let mut seen = 0;
        loop {
            let before = std::mem::replace(&mut seen, self.steps.load(Ordering::Relaxed));
            let is_waiting = self.is_waiting.load(Ordering::Relaxed);
            let next = match is_waiting || seen == before && seen % 2 == 1 {
                true => self.age() + SAMPLE_INTERVAL,
                false => Duration::ZERO,
            };
            self.age
                .send_if_modified(|age| std::mem::replace(age, next) != next);
            tasks.next_tick(SAMPLE_INTERVAL).await;
        }
    }
}
