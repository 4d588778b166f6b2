use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

/// Numbers this node's quorum reads. One read confirms the table for every stanza that arrived before it started.
#[derive(Default)]
pub(super) struct QuorumReads {
    started: AtomicU64,
    succeeded: AtomicU64,
    failed: AtomicU64,
}

impl QuorumReads {
    /// The ticket of a stanza that has just arrived.
    pub(super) fn ticket(&self) -> u64 {
        self.started.load(SeqCst)
    }

    /// Runs `read`, which must not start before it is polled.
    pub(super) async fn run(&self, read: impl Future<Output = bool>) -> bool {
        let number = self.started.fetch_add(1, SeqCst) + 1;
        let succeeded = read.await;
        let latest = if succeeded {
            &self.succeeded
        } else {
            &self.failed
        };
        latest.fetch_max(number, SeqCst);
        succeeded
    }

    /// Whether a read that started after `ticket` succeeded. `None` if none has finished.
    pub(super) fn outcome(&self, ticket: u64) -> Option<bool> {
        let succeeded = self.succeeded.load(SeqCst) > ticket;
        (succeeded || self.failed.load(SeqCst) > ticket).then_some(succeeded)
    }
}
