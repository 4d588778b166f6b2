use std::iter::Sum;
use std::ops::Add;

use super::timestamp::Timestamp;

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
