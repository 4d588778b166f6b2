use std::iter::Sum;
use std::ops::Add;
use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::Instant;

/// Stanzas that wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Backlog {
    /// How many they are.
    pub stanzas: u64,
    /// Their bytes.
    pub bytes: u64,
    /// When the oldest of them came to this node.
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

/// A tick is two to the power of this many nanoseconds.
const TICK_SHIFT: u32 = 15;

/// A moment of the last 39 hours, exact to 33 µs. An `Instant` would make each delivery a fifth larger; this fits into
/// its padding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timestamp(u32);

impl Timestamp {
    /// This moment.
    #[must_use]
    pub fn now() -> Self {
        static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
        Self((EPOCH.elapsed().as_nanos() >> TICK_SHIFT) as u32)
    }

    /// The time from this moment until a `later` one.
    #[must_use]
    pub fn until(self, later: Self) -> Duration {
        Duration::from_nanos(u64::from(later.0.wrapping_sub(self.0)) << TICK_SHIFT)
    }

    /// The time since this moment.
    #[must_use]
    pub fn elapsed(self) -> Duration {
        self.until(Self::now())
    }

    /// The earlier one of two that are less than 19 hours apart.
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
