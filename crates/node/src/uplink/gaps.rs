//! Decides whether the server could not reach a domain between two observations of its open uplinks.

use std::time::Duration;

use tokio::time::Instant;

/// `T` identifies a series of connections without a gap.
pub(super) struct Gaps<T> {
    /// A component loses no stanza if the first connection opens before this time.
    startup_ends_at: Instant,
    last_open: Vec<T>,
}

impl<T: PartialEq> Gaps<T> {
    pub(super) fn new(now: Instant, hold: Duration) -> Self {
        Self {
            // The hold began a little earlier, when the process started.
            startup_ends_at: now + hold * 2 / 3,
            last_open: Vec::new(),
        }
    }

    /// True if a gap has just ended.
    pub(super) fn observe(&mut self, open: Vec<T>, now: Instant) -> bool {
        if open.is_empty() {
            return false;
        }
        let is_startup = self.last_open.is_empty() && now < self.startup_ends_at;
        let is_continuous = open.iter().any(|it| self.last_open.contains(it));
        self.last_open = open;
        !is_startup && !is_continuous
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_u6_a_gap_is_reported_once_and_only_if_no_uplink_stayed_open() {
        let (now, hold) = (Instant::now(), Duration::from_secs(30));
        let mut gaps = Gaps::new(now, hold);
        for (open, is_gap) in [
            (vec![1], false),
            (vec![], false),
            (vec![1, 2], false),
            (vec![2], false),
            (vec![3], true),
            (vec![3], false),
        ] {
            assert_eq!(gaps.observe(open.clone(), now), is_gap, "{open:?}");
        }
        assert!(Gaps::new(now, hold).observe(vec![1], now + hold));
    }
}
