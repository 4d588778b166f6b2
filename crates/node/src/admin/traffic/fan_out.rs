//! Sends one request to several peers concurrently.

use std::time::Duration;

use futures::future::join_all;
use switchyard_registry::{NodeInfo, Registry};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Response, Status};

/// How long a peer may take to respond.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// A set of peers to call.
pub(crate) struct FanOut<'a> {
    registry: &'a Registry,
    pub(super) nodes: Vec<NodeInfo>,
}

/// The responses of a [`FanOut`].
pub(crate) struct FanOutResult<T> {
    pub(crate) responses: Vec<T>,
    /// The names of the peers that failed or timed out.
    pub(crate) silent: Vec<String>,
}

impl<'a> FanOut<'a> {
    /// Selects all peers that this node considers alive.
    pub(crate) fn all(registry: &'a Registry) -> Self {
        Self::new(registry, |_| true)
    }

    pub(super) fn new(registry: &'a Registry, is_selected: impl Fn(&NodeInfo) -> bool) -> Self {
        let nodes = registry.routes().nodes().into_iter();
        let nodes = nodes.filter(|(id, node)| *id != registry.node_id() && is_selected(node));
        Self {
            registry,
            nodes: nodes.map(|(_, node)| node).collect(),
        }
    }

    /// Calls all selected peers. Takes at most [`PEER_TIMEOUT`].
    pub(crate) async fn call<T, F>(self, call: impl Fn(Channel) -> F) -> FanOutResult<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let calls = self.nodes.iter().map(|node| {
            let pending = self.registry.channel(node).map(&call);
            async { timeout(PEER_TIMEOUT, pending.ok()?).await.ok()?.ok() }
        });
        let mut replies = FanOutResult {
            responses: Vec::new(),
            silent: Vec::new(),
        };
        for (response, node) in join_all(calls).await.into_iter().zip(&self.nodes) {
            match response {
                Some(response) => replies.responses.push(response.into_inner()),
                None => replies.silent.push(node.name.to_string()),
            }
        }
        replies
    }
}

/// Truncates `items` to `max`, and returns the number removed.
pub(super) fn truncate_counting<T>(items: &mut Vec<T>, max: usize) -> u64 {
    let removed = items.len().saturating_sub(max) as u64;
    items.truncate(max);
    removed
}
