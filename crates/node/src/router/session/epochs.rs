//! Tracks which stanzas of a resumable connection still lack an outcome, and takes them back when
//! it moves.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use switchyard_listener::{Delivery, Sender};
use tokio::time::{Instant, sleep};

use crate::router::dispatcher::Dispatcher;

/// Stanzas that are queued for their receiver cannot be overtaken, but they can still come back. A
/// move waits for them until none has got an outcome for this long.
const RECALL_IDLE_TIMEOUT: Duration = Duration::from_millis(100);
/// The longest wait, which only a stalled link needs.
const RECALL_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Each delivery holds the [`Sender`] of its epoch, so an epoch is settled when that has no
/// references left.
#[derive(Default)]
pub(super) struct Epochs(VecDeque<Weak<Sender>>);

impl Epochs {
    /// Ends the epoch of `sender`, and replaces it with a copy.
    pub(super) fn end(&mut self, sender: &mut Arc<Sender>) -> Weak<Sender> {
        if Arc::strong_count(sender) == 1 {
            return Weak::new();
        }
        if self.0.len() == self.0.capacity() {
            self.0.retain(|it| it.strong_count() > 0);
            self.0.reserve(self.0.len());
        }
        let ended = Arc::downgrade(sender);
        *sender = Arc::new(Sender {
            outbox: Arc::clone(&sender.outbox),
            meter: Arc::clone(&sender.meter),
            is_outside: sender.is_outside,
        });
        self.0.push_back(Weak::clone(&ended));
        ended
    }

    /// Takes the queued stanzas of `sender` back, in order. Returns when its later stanzas, sent
    /// through another node, cannot overtake the rest (contract C4).
    ///
    /// If some are in doubt on a broken link, it fences the connection instead. The client then has its
    /// next node bounce them (contract C5).
    pub(super) async fn recall(
        &self,
        dispatcher: &Dispatcher,
        sender: &Arc<Sender>,
    ) -> Vec<Delivery> {
        let (start, mut recalled) = (Instant::now(), Vec::new());
        let (mut least, mut progress_at) = (usize::MAX, start);
        let (topology, outbox) = (&dispatcher.cluster.topology, &sender.outbox);
        loop {
            let queued = dispatcher.pending.recall(&sender.outbox).into_iter();
            let links = topology.busy_links();
            let unsent = links.iter().flat_map(|link| link.recall(outbox));
            let unsent = unsent.map(|batch| batch.delivery);
            for mut delivery in queued.map(|batch| batch.delivery).chain(unsent) {
                recalled.push((delivery.origin.take().map(|it| it.number), delivery));
            }
            let earlier: usize = self.0.iter().map(Weak::strong_count).sum();
            let open = earlier + Arc::strong_count(sender) - 1;
            if open < least {
                (least, progress_at) = (open, Instant::now());
            }
            let is_on_a_link = || {
                let links = topology.busy_links();
                links
                    .iter()
                    .any(|it| it.is_open() && it.has_batches_from(outbox))
            };
            if open == 0
                || progress_at.elapsed() >= RECALL_IDLE_TIMEOUT && !is_on_a_link()
                || start.elapsed() >= RECALL_TIMEOUT
            {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        let links = topology.busy_links();
        if links
            .iter()
            .any(|link| !link.is_open() && link.has_unwritten_from(outbox))
        {
            outbox.fence();
            for (_, delivery) in recalled.drain(..) {
                let why = "the sender's next node bounces the stanza";
                dispatcher.egress.discard(&delivery, why);
            }
        }
        recalled.sort_by_key(|(number, _)| *number);
        recalled.into_iter().map(|(_, it)| it).collect()
    }
}
