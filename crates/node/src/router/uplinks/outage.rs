//! Decides whether a domain that requires its uplink may have components (contract U8). It has no I/O and no clock.

use std::time::Duration;

use tokio::time::Instant;

/// What this node has seen of a domain's uplinks.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Outage {
    /// When an uplink last opened while none was open.
    pub(crate) opened_at: Option<Instant>,
    down_since: Option<Instant>,
}

impl Outage {
    pub(in crate::router) fn observe(&mut self, is_open: bool, now: Instant) {
        if !is_open {
            self.down_since.get_or_insert(now);
        } else if self.down_since.take().is_some() || self.opened_at.is_none() {
            self.opened_at = Some(now);
        }
    }

    /// When the connected components must leave.
    pub(crate) fn deadline(&self, hold: Duration) -> Option<Instant> {
        self.down_since.map(|since| since + hold)
    }

    pub(in crate::router) fn admits(&self, hold: Duration, now: Instant) -> bool {
        self.opened_at.is_some() && self.deadline(hold).is_none_or(|deadline| now < deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_u8_components_are_admitted_if_an_uplink_was_open_within_the_hold() {
        const HOLD: usize = 5;
        let (start, hold) = (Instant::now(), Duration::from_secs(HOLD as u64));
        for seed in 0..100 {
            let (mut random, mut outage) = (fastrand::Rng::with_seed(seed), Outage::default());
            let history: Vec<_> = (0..60).map(|_| random.u8(..5) == 0).collect();
            for (second, is_open) in history.iter().enumerate() {
                let now = start + Duration::from_secs(second as u64);
                outage.observe(*is_open, now);
                let expected = history[second.saturating_sub(HOLD)..=second].contains(&true);
                assert_eq!(
                    outage.admits(hold, now),
                    expected,
                    "seed {seed}, second {second}"
                );
            }
        }
    }
}
