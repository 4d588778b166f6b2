use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use crate::outbox::{OutboxAccount, Share};

/// What has arrived of a stanza beyond this, in bytes, counts among what the node holds for components.
const LARGE: usize = 64 * 1024;
/// How long a large stanza may take to arrive where others need the memory.
const PATIENCE: Duration = Duration::from_secs(10);
/// How often somebody who waits for memory looks for it.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// A large stanza that has not arrived completely: thousands of connections could each send half of one
/// and leave it at that (contract G3). The timers are boxed to keep idle connections small.
#[derive(Debug)]
pub(crate) struct Unfinished {
    account: Arc<OutboxAccount>,
    share: Share,
    since: Option<Instant>,
}

impl Unfinished {
    /// Nothing yet, to be counted in `account`.
    pub(crate) fn new(account: Arc<OutboxAccount>) -> Self {
        Self {
            share: Share::new(Arc::clone(&account)),
            account,
            since: None,
        }
    }

    /// Notes that `bytes` wait for the rest of their stanza.
    #[inline]
    pub(crate) fn note(&mut self, bytes: usize) {
        if bytes > LARGE {
            self.since.get_or_insert_with(Instant::now);
            self.share.set(bytes);
        } else if self.since.take().is_some() {
            self.share.set(0);
        }
    }

    /// Ready when more of it may be read: at once unless the node holds as much as it may.
    pub(crate) async fn wait_for_room(&self) {
        while self.since.is_some() && self.account.is_full() {
            Box::pin(sleep(LOOK_AGAIN)).await;
        }
    }

    /// Ready when it has taken too long.
    pub(crate) async fn given_up(&self) {
        let Some(since) = self.since else {
            return pending().await;
        };
        Box::pin(sleep_until(since + PATIENCE)).await;
        while !self.account.is_strained() {
            Box::pin(sleep(LOOK_AGAIN)).await;
        }
    }
}
