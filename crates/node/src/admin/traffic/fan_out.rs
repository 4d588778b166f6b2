use std::time::Duration;

use futures::future::join_all;
use switchyard_registry::{NodeInfo, Registry};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Response, Status};

/// How long another node may take to answer.
pub(super) const PATIENCE: Duration = Duration::from_secs(1);

/// Other nodes of the cluster, which are asked the same at the same time.
pub(crate) struct Others<'a> {
    registry: &'a Registry,
    pub(super) nodes: Vec<NodeInfo>,
}

/// What they have said.
pub(crate) struct Heard<T> {
    pub(crate) answers: Vec<T>,
    /// Names of those that did not answer.
    pub(crate) silent: Vec<String>,
}

impl<'a> Others<'a> {
    /// All that are alive, as far as this node knows.
    pub(crate) fn all(registry: &'a Registry) -> Self {
        Self::new(registry, |_| true)
    }

    pub(super) fn new(registry: &'a Registry, is_meant: impl Fn(&NodeInfo) -> bool) -> Self {
        let nodes = registry.routes().nodes().into_iter();
        let nodes = nodes.filter(|(id, node)| *id != registry.node_id() && is_meant(node));
        Self {
            registry,
            nodes: nodes.map(|(_, node)| node).collect(),
        }
    }

    /// Takes a second at most.
    pub(crate) async fn ask<T, F>(self, ask: impl Fn(Channel) -> F) -> Heard<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let questions = self.nodes.iter().map(|node| {
            let question = self.registry.channel(node).map(&ask);
            async { timeout(PATIENCE, question.ok()?).await.ok()?.ok() }
        });
        let mut heard = Heard {
            answers: Vec::new(),
            silent: Vec::new(),
        };
        for (answer, node) in join_all(questions).await.into_iter().zip(&self.nodes) {
            match answer {
                Some(answer) => heard.answers.push(answer.into_inner()),
                None => heard.silent.push(node.name.to_string()),
            }
        }
        heard
    }
}

/// Leaves the first `most`, and gives how many there were beside them.
pub(super) fn cut<T>(items: &mut Vec<T>, most: usize) -> u64 {
    let beside = items.len().saturating_sub(most) as u64;
    items.truncate(most);
    beside
}
