use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use crate::outbox::{LARGE, Loan, OutboxAccount};

/// How long a large stanza may take to arrive where others need the memory.
const PATIENCE: Duration = Duration::from_secs(10);
/// How often somebody who waits for memory looks for it.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// A large stanza that has not arrived completely: thousands of connections could each send half of one
/// and leave it at that (contract G3). The state and the timers are boxed to keep idle connections small.
#[derive(Debug, Default)]
pub(crate) struct Unfinished(Option<Box<Large>>);

#[derive(Debug)]
struct Large {
    since: Instant,
    loan: Option<Loan>,
}

impl Unfinished {
    /// Notes that `bytes` wait for the rest of their stanza.
    #[inline]
    pub(crate) fn note(&mut self, bytes: usize) {
        if bytes <= LARGE {
            self.0 = None;
        } else if self.0.is_none() {
            let since = Instant::now();
            self.0 = Some(Box::new(Large { since, loan: None }));
        }
    }

    /// Ready when more may be read: the budget has room, or lends enough for a stanza of `longest` bytes.
    pub(crate) async fn wait_for_room(&mut self, account: &Arc<OutboxAccount>, longest: usize) {
        while let Some(large) = &mut self.0
            && large.loan.is_none()
            && account.is_full()
        {
            large.loan = account.lend_for_input(longest);
            if large.loan.is_none() {
                Box::pin(sleep(LOOK_AGAIN)).await;
            }
        }
    }

    /// When the stanza must be complete if memory is short.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.0.as_ref().map(|it| it.since + PATIENCE)
    }
}

/// Ready when `deadline` has passed and memory is short.
pub(crate) async fn given_up(deadline: Option<Instant>, account: &OutboxAccount) {
    let Some(deadline) = deadline else {
        return pending().await;
    };
    Box::pin(sleep_until(deadline)).await;
    while !account.is_strained() {
        Box::pin(sleep(LOOK_AGAIN)).await;
    }
}
