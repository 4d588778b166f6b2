//! Tells the cluster that an instance's command is gone.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::time::Instant;

use crate::connector::dial::{self, AttemptError, Avoid, Node, Search};
use crate::connector::header::Header;
use crate::guard::Secret;
use crate::xmpp::Domain;

/// Ends when a node has released the instance of `token`, or has refused to. Its lease then has to run out.
pub(in crate::connector) async fn release(
    nodes: Arc<[Arc<Node>]>,
    last_node: Option<(Arc<Node>, SocketAddr)>,
    domain: Domain,
    (secret, token): (Secret, String),
) {
    let header = Arc::new(Header::for_command(&domain));
    // Only that node can remove a row that is still its own.
    let mut search = Search::new(nodes, header, Avoid::Nothing, Instant::now());
    if let Some((node, address)) = last_node {
        search.begin_with(&node, address);
    }
    loop {
        let outcome = match search.next().await {
            Ok(opened) => {
                let (node, address) = (Arc::clone(&opened.node), opened.address);
                let released = dial::release(opened, &secret, &token).await;
                released.map_err(|error| error.reported(&node, Some(address)))
            }
            Err(error) => Err(error),
        };
        if let Ok(()) | Err(AttemptError::Refused(_)) = outcome {
            return;
        }
    }
}
