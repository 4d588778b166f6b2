//! Measures the time for which the machine was suspended, which [`Instant`] and timers omit.

use std::time::Duration;

use tokio::time::Instant;

use crate::system;

/// The two clocks are not read at the same instant, so a smaller difference is left to add up.
const MIN_SUSPEND: Duration = Duration::from_millis(20);

#[cfg(test)]
thread_local! {
    /// Added to [`boot_time`].
    pub(super) static SIMULATED: std::cell::Cell<Duration> = std::cell::Cell::default();
}

/// The time since boot, including suspended time. All processes of a machine share this clock.
#[must_use]
pub fn boot_time() -> Duration {
    let time = system::boot_time();
    #[cfg(test)]
    let time = time + SIMULATED.get();
    time
}

/// Compares [`boot_time`] with [`Instant`].
pub(super) struct SuspendMeter {
    start: Instant,
    /// The boot time at `start`, plus the suspended time that has been reported.
    offset: Duration,
}

impl SuspendMeter {
    pub(super) fn new() -> Self {
        let (offset, start) = (boot_time(), Instant::now());
        let mut meter = Self { start, offset };
        let _delay_between_the_readings = meter.take();
        meter
    }

    /// The time for which the machine was suspended since the last report.
    pub(super) fn take(&mut self) -> Option<Duration> {
        // In this order, a delay between the two readings does not look like a suspend.
        let suspended = boot_time().checked_sub(self.offset + self.start.elapsed());
        let suspended = suspended.filter(|it| *it >= MIN_SUSPEND)?;
        self.offset += suspended;
        Some(suspended)
    }
}
