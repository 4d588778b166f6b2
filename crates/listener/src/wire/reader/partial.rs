//! Bounds the memory and time that an incomplete large stanza may take (flow rule 7).

use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::flow::LARGE_BYTES;
use crate::outbox::{Loan, Outbox};

/// A sender's silence is counted in steps of at most this length, which leaves out a suspension of
/// the node.
const STEP: Duration = Duration::from_millis(250);

/// Tracks a large stanza that has not arrived completely. The state and the timers are boxed to
/// keep idle connections small.
#[derive(Debug, Default)]
pub(super) struct PartialStanza(Option<Box<LargeStanza>>);

#[derive(Debug, Default)]
struct LargeStanza {
    /// For how long the sender has had nothing to read.
    silence: Duration,
    loan: Option<Loan>,
}

impl PartialStanza {
    /// Notes that `bytes` wait for the rest of their stanza.
    #[inline]
    pub(super) fn note(&mut self, bytes: usize) {
        if bytes <= LARGE_BYTES {
            self.0 = None;
        } else {
            self.0.get_or_insert_default();
        }
    }

    /// Whether the sender has used up its time, and memory is short.
    fn is_too_slow(&self, outbox: &Outbox) -> bool {
        self.0
            .as_ref()
            .is_some_and(|large| outbox.budget().has_waited_too_long(large.silence))
    }

    /// Ready when more may be read: the budget has room, or lends enough for a stanza of `max_size`
    /// bytes. False if the sender turns out to be [too slow](Self::is_too_slow).
    pub(super) async fn wait_for_room(
        &mut self,
        outbox: &Outbox,
        max_size: usize,
        has_input: impl Fn() -> bool,
    ) -> bool {
        while !self.is_too_slow(outbox) {
            let large = self.0.as_mut().filter(|large| large.loan.is_none());
            let Some(large) = large.filter(|_| outbox.budget().is_full()) else {
                return true;
            };
            if outbox.may_borrow_for_input() {
                large.loan = Some(outbox.account().lend_for_input(max_size));
                return true;
            }
            let began = Instant::now();
            Box::pin(wait_one_step(outbox)).await;
            if !has_input() {
                large.silence += began.elapsed().min(STEP);
            }
        }
        false
    }

    /// Waits for `reading`, and counts that time against a large stanza. `None` after one step.
    pub(super) async fn time<T>(&mut self, reading: impl Future<Output = T>) -> Option<T> {
        let Some(large) = &mut self.0 else {
            return Some(reading.await);
        };
        let began = Instant::now();
        let read = Box::pin(timeout(STEP, reading)).await;
        large.silence += began.elapsed().min(STEP);
        read.ok()
    }
}

/// Waits until the reader of `outbox` can get memory, or for one step.
async fn wait_one_step(outbox: &Outbox) {
    let is_ready = || !outbox.budget().is_full() || outbox.may_borrow_for_input();
    let _over = timeout(STEP, outbox.account().wait_for_memory(1, is_ready)).await;
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::Arc;

    use tokio::time::{advance, sleep};

    use super::*;
    use crate::flow::ARRIVAL_TIMEOUT;
    use crate::outbox::{OutboxAccount, Share};
    use crate::settings::OutboxLimits;

    #[tokio::test(start_paused = true)]
    async fn contract_d4_g3_only_the_senders_own_delay_counts() {
        let account = Arc::new(OutboxAccount::new(8 * LARGE_BYTES));
        let outbox = Outbox::within(OutboxLimits::default(), Arc::clone(&account));
        let mut full = Share::new(Arc::clone(&account));
        full.set(8 * LARGE_BYTES);
        let others = account.lend_for_input(2 * LARGE_BYTES);
        let [mut partial, mut stopped] = [(); 2].map(|()| PartialStanza::default());
        partial.note(LARGE_BYTES + 1);
        stopped.note(LARGE_BYTES + 1);
        assert!(!stopped.wait_for_room(&outbox, LARGE_BYTES, || false).await);

        let waiting = partial.wait_for_room(&outbox, LARGE_BYTES, || true);
        assert!(timeout(ARRIVAL_TIMEOUT * 2, waiting).await.is_err());
        drop(others);
        assert!(partial.wait_for_room(&outbox, LARGE_BYTES, || true).await);
        // A pause between two reads, and a suspension within one.
        sleep(ARRIVAL_TIMEOUT).await;
        partial.time(advance(ARRIVAL_TIMEOUT)).await;

        let began = Instant::now();
        while !partial.is_too_slow(&outbox) {
            partial.time(pending::<()>()).await;
        }
        assert_eq!(began.elapsed() + STEP, ARRIVAL_TIMEOUT);
    }
}
