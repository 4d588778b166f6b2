use std::time::Duration;

use tokio::time::Instant;

use super::event::Sighting;

/// Bytes that a trace records in a second, and keeps for a reader who does not come.
const MOST: usize = 1_000_000;
/// A step counts with so many at least: that makes 2000 steps.
const LEAST: usize = 500;

/// What a trace has seen since it was read last.
#[derive(Debug, Default)]
pub(super) struct Recording {
    sightings: Vec<Sighting>,
    kept: usize,
    omitted: u64,
    /// What was recorded in the second that lasts `until` then.
    recorded: usize,
    until: Option<Instant>,
}

impl Recording {
    /// Keeps what `sighting` makes, or counts it if there is no room.
    pub(super) fn add(&mut self, now: Instant, sighting: impl FnOnce() -> Sighting) {
        if self.until.is_none_or(|until| now >= until) {
            (self.recorded, self.until) = (0, Some(now + Duration::from_secs(1)));
        }
        if self.kept.max(self.recorded) >= MOST {
            return self.omit(1);
        }
        let sighting = sighting();
        let cost = sighting.cost().max(LEAST);
        self.kept += cost;
        self.recorded += cost;
        self.sightings.push(sighting);
    }

    pub(super) fn omit(&mut self, steps: u64) {
        self.omitted += steps;
    }

    /// What was kept, and how much was not.
    pub(super) fn take(&mut self) -> (Vec<Sighting>, u64) {
        self.kept = 0;
        (
            std::mem::take(&mut self.sightings),
            std::mem::take(&mut self.omitted),
        )
    }
}
