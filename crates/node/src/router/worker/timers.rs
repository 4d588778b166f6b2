//! The state machine that decides how long a queue waits. Time is an input.

use std::time::Duration;

use tokio::time::Instant;

use crate::router::route::{Route, Wait};

#[derive(Default)]
pub(super) struct Timers {
    /// Since when the destination has been absent or unreachable.
    pub(super) absent_since: Option<Instant>,
    closed_at: Option<Instant>,
    phase: Phase,
}

#[derive(Default, PartialEq)]
enum Phase {
    #[default]
    Present,
    /// The last connection is still closing.
    Leaving,
    Absent,
}

impl Timers {
    /// When the last connection finished closing, assuming that it has by `now`.
    pub(super) fn closed_at(&mut self, now: Instant) -> Option<Instant> {
        if self.phase == Phase::Leaving {
            self.closed_at = Some(now);
        }
        self.closed_at
    }

    /// Follows the route to a component.
    pub(super) fn on_route(&mut self, route: &Route, now: Instant) {
        match route {
            Route::Queue(Wait::Leaving(_)) => self.phase = Phase::Leaving,
            Route::Queue(Wait::Absent(_) | Wait::Confirmation) | Route::Bounce(_) => {
                self.phase = Phase::Absent;
                self.absent_since.get_or_insert(now);
            }
            _ if self.phase != Phase::Present => *self = Self::default(),
            _ => {}
        }
    }

    /// The target took a batch or is merely full.
    pub(super) fn on_reachable(&mut self) {
        self.absent_since = None;
    }

    /// The target cannot be reached. Returns the deadline, or `None` when `hold` has expired.
    pub(super) fn on_unreachable(&mut self, hold: Duration, now: Instant) -> Option<Instant> {
        Some(*self.absent_since.get_or_insert(now) + hold).filter(|until| now < *until)
    }
}
