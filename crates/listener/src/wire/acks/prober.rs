//! Acknowledgements by probes, for a peer that cannot count stanzas. They follow TCP's, and do not replace them.

use std::sync::Arc;
use std::task::{Context, Waker};

use crate::outbox::{Ledger, Unconfirmed};

/// Adds probes to a writer's output.
pub(crate) trait Prober: Send + Sync {
    /// Where stanzas wait for a probe once TCP has acknowledged them.
    fn unconfirmed(&self) -> Arc<Unconfirmed>;

    /// Whether the writer must take nothing from its outbox until `waker` is woken.
    fn is_paused(&self, waker: &Waker) -> bool;

    /// Queues a probe if one is due. No part of the queue in `ledger` may be written yet.
    fn poll_probe(&mut self, cx: &mut Context<'_>, ledger: &mut Ledger);
}
