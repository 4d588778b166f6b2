use std::convert::Infallible;
use std::time::Duration;

use anyhow::anyhow;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::admin::overview::Snapshot;
use crate::cli::api_client::{ApiClient, ApiTarget};

/// How long a node may take to answer. It waits for nodes that hang itself.
const PATIENCE: Duration = Duration::from_secs(6);
/// Pause after a failure.
const RETRY: Duration = Duration::from_millis(500);

/// Asks a node for snapshots, and another one when that fails.
pub(super) struct Feed {
    target: ApiTarget,
    client: Option<ApiClient>,
    /// Looks for a better node while this one knows no leader: it may be the one that is cut off.
    search: JoinSet<anyhow::Result<ApiClient>>,
}

impl Feed {
    pub(super) fn new(target: ApiTarget) -> Self {
        Self {
            target,
            client: None,
            search: JoinSet::new(),
        }
    }

    /// The cluster as it is now.
    ///
    /// # Errors
    ///
    /// When the node does not answer. The next call tries all addresses again.
    pub(super) async fn next(&mut self) -> anyhow::Result<Snapshot> {
        let found = self
            .search
            .try_join_next()
            .and_then(|found| found.ok()?.ok());
        let known = self.client.take();
        let client = match found.or(known) {
            Some(client) => client,
            None => ApiClient::connect(self.target.clone()).await?,
        };
        let asking =
            async { tokio::join!(client.status(), client.connections(Snapshot::request())) };
        let (address, seconds) = (client.address(), PATIENCE.as_secs());
        let late = |_| anyhow!("the node at {address} did not answer within {seconds} s");
        let (status, traffic) = timeout(PATIENCE, asking).await.map_err(late)?;
        let snapshot = Snapshot::new(status?, traffic);
        if snapshot.status.leader.is_empty()
            && self.target.nodes.len() > 1
            && self.search.is_empty()
        {
            self.search.spawn(ApiClient::connect(self.target.clone()));
        }
        self.client = Some(client);
        Ok(snapshot)
    }

    /// Sends one snapshot after the other, or why there is none.
    pub(super) async fn run(mut self, news: mpsc::Sender<anyhow::Result<Snapshot>>) -> Infallible {
        let mut pause = RETRY;
        loop {
            sleep(pause).await;
            let next = self.next().await;
            pause = next.as_ref().map_or(RETRY, Snapshot::lifetime);
            // The receiver lives as long as this is polled.
            let _ = news.send(next).await;
        }
    }
}
