//! Gives up or keeps the role of an instance that has no session, by its token.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::time::{Instant, sleep};

use crate::connector::dial::{self, AttemptError, Avoid, ConfiguredNode, NodeSearch};
use crate::connector::header::ComponentHeader;
use crate::guard::Secret;
use crate::timers::EXTENSION_INTERVAL;
use crate::xmpp::Domain;

pub(in crate::connector) struct RoleClient {
    search: NodeSearch,
    /// At least one. Each node gets them in turn.
    secrets: Vec<Secret>,
    /// How many secrets each node has refused.
    wrong_secrets: BTreeMap<SocketAddr, usize>,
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
            wrong_secrets: BTreeMap::new(),
            token,
        }
    }

    /// Tells the cluster that the command is gone. Returns when a node has released the instance,
    /// or the nodes have refused to; after a refusal, the lease has to expire.
    pub(in crate::connector) async fn release(mut self) {
        loop {
            let opened = match self.search.next().await {
                Ok(opened) => opened,
                Err(AttemptError::Refused(_)) => return,
                Err(_) => continue,
            };
            let (node, address) = (Arc::clone(&opened.node), opened.address);
            match dial::release(opened, self.secret_for(address), &self.token).await {
                Ok(()) => return,
                Err(AttemptError::Refused(failure))
                    if failure.is_wrong_secret() && self.advance_secret(address) => {}
                Err(error) => drop(self.search.failed(&node, address, error)),
            }
        }
    }

    fn secret_for(&self, address: SocketAddr) -> &Secret {
        &self.secrets[self.wrong_secrets.get(&address).unwrap_or(&0) % self.secrets.len()]
    }

    /// Turns to the next secret for `address`. False if that node has refused them all.
    fn advance_secret(&mut self, address: SocketAddr) -> bool {
        let count = self.wrong_secrets.entry(address).or_default();
        *count += 1;
        *count < self.secrets.len()
    }

    /// Keeps the lease from running out. It asks all nodes in turn, because an older one refuses
    /// the resumption without extending the lease.
    pub(in crate::connector) async fn keep(mut self) -> Infallible {
        loop {
            let Ok(opened) = self.search.next().await else {
                continue;
            };
            let (node, address) = (Arc::clone(&opened.node), opened.address);
            let Err(error) = dial::keep_lease(opened, self.secret_for(address), &self.token).await;
            if let AttemptError::Refused(failure) = error.reported(&node, Some(address)) {
                if failure.is_wrong_secret() {
                    self.advance_secret(address);
                }
                if !failure.is_conflict() {
                    AttemptError::Failed(failure.to_string()).reported(&node, Some(address));
                }
                sleep(EXTENSION_INTERVAL).await;
            }
        }
    }
}
