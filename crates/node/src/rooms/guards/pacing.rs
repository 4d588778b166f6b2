//! Limits the repeated joins and pings for an instance that may be frozen.
//!
//! The attempts of a takeover are due together. As a burst, they would earn a frozen instance
//! minutes of extra time (contract B6). So a few go first, and the rest follow once it has written.

use std::time::Duration;

use tokio::time::Instant;

/// The time between two checks of a replay.
pub(crate) const TICK: Duration = Duration::from_secs(1);
/// The attempts per tick that a silent instance gets.
const PROBES: u32 = 2;

/// The current round of attempts at one stream.
#[derive(Default)]
pub(crate) struct AttemptPacer {
    began: Option<Instant>,
    attempts: u32,
    has_written: bool,
}

impl AttemptPacer {
    pub(crate) const fn note_written(&mut self) {
        self.has_written = true;
    }

    /// Whether an attempt may be made now. One that is refused must ask again at its next tick.
    pub(crate) fn admits(&mut self, now: Instant) -> bool {
        let length = if self.has_written { 2 * TICK } else { TICK };
        if self.began.is_none_or(|began| began + length <= now) {
            (self.began, self.attempts, self.has_written) = (Some(now), 0, false);
        }
        self.attempts += 1;
        self.has_written || self.attempts <= PROBES
    }
}
