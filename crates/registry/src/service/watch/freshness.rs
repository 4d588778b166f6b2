//! Measures how stale the local table is.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::cluster::{NoQuorum, ReadCoalescer};
use crate::tasks::BackgroundTasks;

/// The pause between two quorum reads.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Measures the staleness of the local table for all watchers, with periodic quorum reads. Idle
/// while there are no watchers.
#[derive(Clone)]
pub(crate) struct FreshnessCheck {
    confirmation: ReadCoalescer<Result<u64, NoQuorum>>,
    freshness: watch::Sender<Freshness>,
    cluster_id: Arc<dyn Fn() -> u64 + Send + Sync>,
}

/// The result of the latest quorum reads.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Freshness {
    /// The last read succeeded.
    pub(super) has_quorum: bool,
    /// A revision, and a time before which it includes every commit.
    pub(super) confirmed: Option<(u64, Instant)>,
}

impl FreshnessCheck {
    /// Spawns the periodic check on `tasks`.
    pub(crate) fn new(
        confirmation: ReadCoalescer<Result<u64, NoQuorum>>,
        cluster_id: impl Fn() -> u64 + Send + Sync + 'static,
        tasks: &BackgroundTasks,
    ) -> Self {
        let freshness_check = Self {
            confirmation,
            freshness: watch::Sender::default(),
            cluster_id: Arc::new(cluster_id),
        };
        tasks.spawn(freshness_check.clone().run());
        freshness_check
    }

    /// Brings the table up to date with a quorum read. Returns false without a quorum.
    pub(super) async fn confirm(&self) -> bool {
        let started = Instant::now();
        let revision = self.confirmation.confirm().await.ok();
        self.freshness.send_modify(|freshness| {
            freshness.has_quorum = revision.is_some();
            freshness.confirmed = freshness
                .confirmed
                .max(revision.map(|revision| (revision, started)));
        });
        revision.is_some()
    }

    /// The checks run while any receiver exists.
    pub(super) fn subscribe(&self) -> watch::Receiver<Freshness> {
        self.freshness.subscribe()
    }

    /// The id of the cluster that the revisions belong to.
    pub(crate) fn cluster_id(&self) -> u64 {
        (self.cluster_id)()
    }

    async fn run(self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            if !self.freshness.is_closed() {
                self.confirm().await;
            }
        }
    }
}
