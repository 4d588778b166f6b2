//! The clocks that Tokio does not provide.

use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;

use super::simulator::simulator;

/// The wall clock.
#[inline]
#[must_use]
pub fn now() -> SystemTime {
    simulator().map_or_else(SystemTime::now, |simulator| simulator.now())
}

/// The monotonic time since a fixed point early in this process.
#[inline]
pub(crate) fn process_time() -> Duration {
    static FIRST_CALL: LazyLock<Instant> = LazyLock::new(Instant::now);
    match simulator() {
        None => FIRST_CALL.elapsed(),
        Some(simulator) => simulator.started().elapsed(),
    }
}

/// Linux's `CLOCK_BOOTTIME`. Other systems and simulators use the wall clock instead.
pub(crate) fn boot_time() -> Duration {
    #[cfg(target_os = "linux")]
    if simulator().is_none() {
        let mut time: uapi::c::timespec = uapi::pod_zeroed();
        let _since_linux_2_6 = uapi::clock_gettime(uapi::c::CLOCK_BOOTTIME, &mut time);
        return Duration::new(time.tv_sec as u64, time.tv_nsec as u32);
    }
    now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
