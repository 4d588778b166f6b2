//! Bounds the memory and time that an incomplete large stanza may take.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use crate::outbox::{LARGE_BYTES, Loan, OutboxAccount};

/// How long a large stanza may take to arrive while memory is short.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the budget is checked while waiting on it.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Tracks a large stanza that has not arrived completely. Thousands of connections could each send
/// half of one and then stop (contract G3). The state and the timers are boxed to keep idle
/// connections small.
#[derive(Debug, Default)]
pub(super) struct PartialStanza(Option<Box<LargeStanza>>);

#[derive(Debug)]
struct LargeStanza {
    since: Instant,
    loan: Option<Loan>,
    /// Reading has stopped until there is memory.
    is_waiting: bool,
}

impl PartialStanza {
    /// Notes that `bytes` wait for the rest of their stanza.
    #[inline]
    pub(super) fn note(&mut self, bytes: usize) {
        if bytes <= LARGE_BYTES {
            self.0 = None;
        } else if self.0.is_none() {
            let since = Instant::now();
            self.0 = Some(Box::new(LargeStanza {
                since,
                loan: None,
                is_waiting: false,
            }));
        }
    }

    /// Ready when more may be read: the budget has room, or lends enough for a stanza of `max_size`
    /// bytes.
    pub(super) async fn wait_for_room(&mut self, account: &Arc<OutboxAccount>, max_size: usize) {
        while let Some(large) = &mut self.0
            && large.loan.is_none()
            && account.is_full()
        {
            large.loan = account.lend_for_input(max_size);
            if large.loan.is_none() {
                large.is_waiting = true;
                Box::pin(sleep(POLL_INTERVAL)).await;
            }
        }
        if let Some(large) = self.0.as_mut().filter(|it| it.is_waiting) {
            (large.is_waiting, large.since) = (false, Instant::now());
        }
    }

    /// Restarts the timeout if the node causes the delay: it waits for memory, and more input
    /// `has_arrived`. False if the sender is too slow.
    pub(super) fn restart_timeout(&mut self, has_arrived: impl FnOnce() -> bool) -> bool {
        let waiting = self.0.as_mut().filter(|it| it.is_waiting && has_arrived());
        waiting.map(|it| it.since = Instant::now()).is_some()
    }

    /// When the stanza must be complete if memory is short.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.0.as_ref().map(|it| it.since + ARRIVAL_TIMEOUT)
    }
}

/// Ready when `deadline` has passed and memory is short.
pub(super) async fn expired(deadline: Option<Instant>, account: &OutboxAccount) {
    let Some(deadline) = deadline else {
        return pending().await;
    };
    Box::pin(sleep_until(deadline)).await;
    while !account.is_under_pressure() {
        Box::pin(sleep(POLL_INTERVAL)).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::outbox::Share;

    #[tokio::test(start_paused = true)]
    async fn contract_d4_g3_only_the_senders_own_delay_counts() {
        let account = Arc::new(OutboxAccount::new(8 * LARGE_BYTES));
        let mut full = Share::new(Arc::clone(&account));
        full.set(8 * LARGE_BYTES);
        let others = account.lend_for_input(2 * LARGE_BYTES);
        let mut partial = PartialStanza::default();
        partial.note(LARGE_BYTES + 1);
        assert!(!partial.restart_timeout(|| true));

        let waiting = partial.wait_for_room(&account, LARGE_BYTES);
        assert!(timeout(ARRIVAL_TIMEOUT, waiting).await.is_err());
        assert!(!partial.restart_timeout(|| false));
        assert!(partial.restart_timeout(|| true));
        assert_eq!(partial.deadline(), Some(Instant::now() + ARRIVAL_TIMEOUT));

        sleep(ARRIVAL_TIMEOUT / 2).await;
        drop(others);
        partial.wait_for_room(&account, LARGE_BYTES).await;
        assert_eq!(partial.deadline(), Some(Instant::now() + ARRIVAL_TIMEOUT));
        assert!(!partial.restart_timeout(|| true));
    }
}
