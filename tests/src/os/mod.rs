//! The parts of `std` that block or tell the time. They are simulated in a
//! [simulated](crate::simulation) test and real in any other, so one set of fixtures serves both.

mod child;
pub mod mpsc;
mod net;
pub mod thread;

use std::ops::{Add, Sub};
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::MutexGuard;

pub use self::child::{Child, signal};
pub use self::net::{TcpListener, TcpStream};
use crate::simulation;

/// A reading of the monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(std::time::Instant);

impl Instant {
    /// The current time.
    #[must_use]
    pub fn now() -> Self {
        static START: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);
        match simulation::is_active() {
            true => Self(*START + simulation::elapsed()),
            false => Self(std::time::Instant::now()),
        }
    }

    /// The time since this instant.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        Self::now() - *self
    }

    /// The time since `earlier`, or zero if that is later.
    #[must_use]
    pub fn saturating_duration_since(&self, earlier: Self) -> Duration {
        *self - earlier
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - duration)
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }
}

/// A lock that a thread may hold while it blocks.
#[derive(Debug, Default)]
pub struct Mutex<T>(parking_lot::Mutex<T>);

impl<T> Mutex<T> {
    /// Creates an unlocked mutex.
    pub const fn new(value: T) -> Self {
        Self(parking_lot::Mutex::new(value))
    }

    /// Waits for the lock.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        while simulation::is_active() && self.0.is_locked() {
            thread::sleep(Duration::from_millis(1));
        }
        self.0.lock()
    }
}
