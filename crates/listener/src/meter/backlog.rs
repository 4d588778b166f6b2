//! The size and age of a queue of stanzas.

use std::iter::Sum;
use std::ops::Add;
use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::Instant;

/// A summary of queued stanzas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Backlog {
    /// The number of stanzas.
    pub stanzas: u64,
    /// Their total size.
    pub bytes: u64,
    /// When the oldest one reached this node.
    pub oldest: Option<Timestamp>,
}

impl Add for Backlog {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            stanzas: self.stanzas + other.stanzas,
            bytes: self.bytes + other.bytes,
            oldest: self
                .oldest
                .into_iter()
                .chain(other.oldest)
                .reduce(Timestamp::earlier),
        }
    }
}

impl Sum for Backlog {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), Add::add)
    }
}

/// One tick is `2^TICK_SHIFT` nanoseconds.
const TICK_SHIFT: u32 = 15;

/// A time within the last 39 hours, with a resolution of 33 µs. It fits in a delivery's padding,
/// whereas an `Instant` would make each delivery a fifth larger.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timestamp(u32);

impl Timestamp {
    /// The current time.
    #[must_use]
    pub fn now() -> Self {
        static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
        Self((EPOCH.elapsed().as_nanos() >> TICK_SHIFT) as u32)
    }

    /// The duration from `self` to `later`.
    #[must_use]
    pub fn until(self, later: Self) -> Duration {
        Duration::from_nanos(u64::from(later.0.wrapping_sub(self.0)) << TICK_SHIFT)
    }

    /// The duration since `self`.
    #[must_use]
    pub fn elapsed(self) -> Duration {
        self.until(Self::now())
    }

    /// The earlier of two timestamps, which must be less than 19 hours apart.
    #[must_use]
    pub fn earlier(self, other: Self) -> Self {
        if self.until(other) <= other.until(self) {
            self
        } else {
            other
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_and_distance_survive_wraparound() {
        let (before, after) = (Timestamp(u32::MAX), Timestamp(30_517));
        assert_eq!(before.until(after).as_millis(), 1000);
        assert_eq!([before.earlier(after), after.earlier(before)], [before; 2]);
    }
}
