//! Spawning and stopping the registry's background tasks.

use std::time::Duration;

use futures::FutureExt;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The background tasks of one registry, which all stop with it.
#[derive(Debug, Clone)]
pub(crate) struct BackgroundTasks {
    all: TaskTracker,
    stop: CancellationToken,
    started: Instant,
}

impl Default for BackgroundTasks {
    fn default() -> Self {
        Self {
            all: TaskTracker::new(),
            stop: CancellationToken::new(),
            started: Instant::now(),
        }
    }
}

impl BackgroundTasks {
    /// Runs `task` until it finishes or the registry stops, even if the handle is dropped. The
    /// output is `None` if it was cancelled.
    pub(crate) fn spawn<F>(&self, task: F) -> JoinHandle<Option<F::Output>>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        // Boxed, so that the runtime is compiled once for each output type and not for each task.
        let task = self.stop.clone().run_until_cancelled_owned(task.boxed());
        self.all.spawn(task)
    }

    /// Ready at the next multiple of `period` since the start. Periodic tasks share their wake-ups
    /// that way, and those are most of an idle node's CPU time.
    pub(crate) async fn next_tick(&self, period: Duration) {
        let now = Instant::now();
        let past = (now - self.started)
            .as_nanos()
            .checked_rem(period.as_nanos());
        sleep_until(now + period - Duration::from_nanos_u128(past.unwrap_or(0))).await;
    }

    /// Resolves when the registry stops.
    pub(crate) async fn stopped(&self) {
        self.stop.cancelled().await;
    }

    /// Cancels all tasks and waits for them.
    pub(crate) async fn end(&self) {
        self.stop.cancel();
        self.all.close();
        self.all.wait().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn ticks_fall_on_multiples_of_their_period() {
        let tasks = BackgroundTasks::default();
        for (work, period, expected) in [
            (30, 100, 100),
            (0, 100, 200),
            (1, 50, 250),
            (990, 100, 1300),
        ] {
            tokio::time::advance(Duration::from_millis(work)).await;
            tasks.next_tick(Duration::from_millis(period)).await;
            assert_eq!(tasks.started.elapsed().as_millis(), expected);
        }
    }
}
