use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::cluster::{NoQuorum, ReadGate};
use crate::tasks::Tasks;

/// The pause between two questions to the leader.
const EVERY: Duration = Duration::from_secs(1);

/// Finds out for all watchers together how fresh this node's table is. It asks nothing while nobody watches.
#[derive(Clone)]
pub(crate) struct Pulse {
    confirmation: ReadGate<Result<u64, NoQuorum>>,
    freshness: watch::Sender<Freshness>,
    cluster_id: Arc<dyn Fn() -> u64 + Send + Sync>,
}

/// What the leader has said last.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Freshness {
    /// The last question was answered.
    pub(super) has_quorum: bool,
    /// This revision has everything that was committed before that time.
    pub(super) confirmed: Option<(u64, Instant)>,
}

impl Pulse {
    /// Asks by `confirmation`, as one of `tasks`.
    pub(crate) fn new(
        confirmation: ReadGate<Result<u64, NoQuorum>>,
        cluster_id: impl Fn() -> u64 + Send + Sync + 'static,
        tasks: &Tasks,
    ) -> Self {
        let pulse = Self {
            confirmation,
            freshness: watch::Sender::default(),
            cluster_id: Arc::new(cluster_id),
        };
        tasks.spawn(pulse.clone().beat());
        pulse
    }

    /// Brings the table up to date. False if there is no quorum for that.
    pub(super) async fn confirm(&self) -> bool {
        let asked = Instant::now();
        let revision = self.confirmation.confirm().await.ok();
        self.freshness.send_modify(|freshness| {
            freshness.has_quorum = revision.is_some();
            freshness.confirmed = freshness
                .confirmed
                .max(revision.map(|revision| (revision, asked)));
        });
        revision.is_some()
    }

    /// Is kept up to date for as long as it is held.
    pub(super) fn subscribe(&self) -> watch::Receiver<Freshness> {
        self.freshness.subscribe()
    }

    /// The cluster whose revisions these are.
    pub(super) fn cluster_id(&self) -> u64 {
        (self.cluster_id)()
    }

    async fn beat(self) {
        loop {
            sleep(EVERY).await;
            if !self.freshness.is_closed() {
                self.confirm().await;
            }
        }
    }
}
