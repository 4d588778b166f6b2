//! Switchyard's side of the comparison.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use switchyard_registry::registry_api::WatchRequest;
use switchyard_tests::{Cluster, Listener};
use tokio::runtime::Runtime;
use tokio::sync::mpsc::UnboundedSender;

use super::Store;
use crate::api::Api;
use crate::client::Client;
use crate::holder::Holder;
use crate::{crowd, pids};

#[derive(Clone)]
pub(super) struct Registry {
    api: Api,
    /// Those of all nodes, the follower's first.
    apis: [SocketAddr; 3],
    listener: SocketAddr,
    logins: Arc<Mutex<Vec<Client>>>,
}

/// Spreads `size` components over three nodes, and runs `measure` with the nodes' process ids.
pub(super) fn with_cluster(
    size: usize,
    runtime: &Runtime,
    measure: impl FnOnce(Registry, Vec<u32>) -> Result<()>,
) -> Result<()> {
    Cluster::start(3)?.run(|cluster| {
        let leader = cluster.leader()?;
        let nodes = [1, 2, 3].map(|offset| &cluster[(leader + offset) % 3]);
        let mut holders = Vec::new();
        for (index, node) in nodes.iter().enumerate() {
            let (first, end) = (size * index / 3, size * (index + 1) / 3);
            let address = node.listener(Listener::Disconnect);
            holders.push(Holder::start(address, first, end - first, 64)?);
        }
        holders.iter_mut().try_for_each(Holder::wait)?;
        let registry = Registry {
            api: runtime.block_on(Api::connect(nodes[0]))?,
            apis: nodes.map(|node| node.config().api),
            listener: nodes[0].listener(Listener::Disconnect),
            logins: Arc::default(),
        };
        measure(registry, pids(cluster))
    })
}

impl Store for Registry {
    async fn lookup(mut self, number: usize, linearizable: bool) -> Result<()> {
        let found = self.api.lookup(crowd::domain(number), linearizable).await?;
        ensure!(found.components.len() == 1, "{found:?}");
        Ok(())
    }

    async fn list(mut self) -> Result<usize> {
        Ok(self.api.list().await?.len())
    }

    async fn log_in(self, number: usize) -> Result<()> {
        let client = Client::connect(self.listener, crowd::domain(number)).await?;
        self.logins.lock().push(client);
        Ok(())
    }

    async fn log_out(self, _: Range<usize>) -> Result<()> {
        self.logins.lock().clear();
        Ok(())
    }

    async fn watch(
        mut self,
        node: usize,
        seen: UnboundedSender<()>,
    ) -> Result<impl Future<Output = Result<()>> + Send + 'static> {
        let request = WatchRequest {
            from_revision: self.api.lookup(crowd::domain(0), false).await?.revision,
            ..WatchRequest::default()
        };
        let Api(mut client) = Api::at(self.apis[node]).await?;
        let mut stream = client.watch(request).await?.into_inner();
        Ok(async move {
            while let Some(message) = stream.message().await? {
                message.changes.iter().try_for_each(|_| seen.send(()))?;
            }
            Ok(())
        })
    }
}
