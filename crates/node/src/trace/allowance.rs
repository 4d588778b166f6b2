use std::time::Duration;

use tokio::time::Instant;

/// So much of something may be spent in each second.
#[derive(Debug, Default)]
pub(super) struct Allowance<const MOST: usize> {
    spent: usize,
    until: Option<Instant>,
}

impl<const MOST: usize> Allowance<MOST> {
    pub(super) fn is_left(&mut self, now: Instant) -> bool {
        if self.until.is_none_or(|until| now >= until) {
            (self.spent, self.until) = (0, Some(now + Duration::from_secs(1)));
        }
        self.spent < MOST
    }

    pub(super) fn spend(&mut self, amount: usize) {
        self.spent = self.spent.saturating_add(amount);
    }
}
