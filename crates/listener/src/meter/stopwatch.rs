use std::time::Duration;

use tokio::time::Instant;

/// Adds up stretches of time, and can be read in the midst of one.
#[derive(Debug, Default)]
pub(super) struct Stopwatch {
    past: Duration,
    started: Option<Instant>,
}

impl Stopwatch {
    pub(super) fn set_running(&mut self, is_running: bool) {
        if is_running {
            self.started.get_or_insert_with(Instant::now);
        } else if let Some(started) = self.started.take() {
            self.past += started.elapsed();
        }
    }

    pub(super) fn total(&self) -> Duration {
        self.past + self.started.map_or(Duration::ZERO, |it| it.elapsed())
    }
}
