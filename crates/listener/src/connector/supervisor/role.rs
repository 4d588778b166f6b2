//! Gives up or keeps the role of an instance that has no session, by its token.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::connector::dial::{self, AttemptError, Avoid, ConfiguredNode, NodeSearch};
use crate::connector::header::ComponentHeader;
use crate::guard::Secret;
use crate::xmpp::Domain;

/// The pause after a node has refused a resumption, and so extended the lease.
const EXTENSION_INTERVAL: Duration = Duration::from_secs(1);

pub(in crate::connector) struct RoleClient {
    search: NodeSearch,
    /// The first is tried. One that a node refuses goes to the end.
    secrets: Vec<Secret>,
    token: String,
}

impl RoleClient {
    pub(in crate::connector) fn new(
        nodes: Arc<[Arc<ConfiguredNode>]>,
        last_node: Option<&(Arc<ConfiguredNode>, SocketAddr)>,
        domain: &Domain,
        (secrets, token): (Vec<Secret>, String),
    ) -> Self {
        let header = Arc::new(ComponentHeader::for_command(domain));
        // Only that node can remove a row that is still its own.
        let mut search = NodeSearch::new(nodes, header, Avoid::Nothing, Instant::now());
        if let Some((node, address)) = last_node {
            search.begin_with(node, *address);
        }
        Self {
            search,
            secrets,
            token,
        }
    }

    /// Tells the cluster that the command is gone. Returns when a node has released the instance,
    /// or has refused to; after a refusal, the lease has to expire.
    pub(in crate::connector) async fn release(mut self) {
        let mut untried = 1..self.secrets.len();
        loop {
            let outcome = match self.search.next().await {
                Ok(opened) => {
                    let (node, address) = (Arc::clone(&opened.node), opened.address);
                    let released = dial::release(opened, &self.secrets[0], &self.token).await;
                    released.map_err(|error| error.reported(&node, Some(address)))
                }
                Err(error) => Err(error),
            };
            match outcome {
                Err(AttemptError::Refused(failure))
                    if failure.is_wrong_secret() && untried.next().is_some() =>
                {
                    self.secrets.rotate_left(1);
                }
                Ok(()) | Err(AttemptError::Refused(_)) => return,
                Err(_) => {}
            }
        }
    }

    /// Keeps the lease from running out. It asks all nodes in turn, because an older one refuses
    /// the resumption without extending the lease.
    pub(in crate::connector) async fn keep(mut self) -> Infallible {
        loop {
            let Ok(opened) = self.search.next().await else {
                continue;
            };
            let (node, address) = (Arc::clone(&opened.node), opened.address);
            let Err(error) = dial::keep_lease(opened, &self.secrets[0], &self.token).await;
            if let AttemptError::Refused(failure) = error.reported(&node, Some(address)) {
                if failure.is_wrong_secret() {
                    self.secrets.rotate_left(1);
                }
                if !failure.is_conflict() {
                    AttemptError::Failed(failure.to_string()).reported(&node, Some(address));
                }
                sleep(EXTENSION_INTERVAL).await;
            }
        }
    }
}
