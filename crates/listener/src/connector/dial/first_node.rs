//! Finds a node for a component before the connector responds to its header. The login is then
//! quick, which xmpp.js needs: it takes a late header, but no late `<handshake/>`.

use std::sync::Arc;

use tokio::time::{Instant, timeout_at};

use super::attempt::{AttemptError, OpenedStream};
use super::{Avoid, DialContext, NodeSearch};
use crate::connector::header::ComponentHeader;

/// The start of a session's first search. The nodes have seen no secret.
pub(in crate::connector) struct FirstNode {
    pub(super) search: NodeSearch,
    /// A stream to a node that can accept the login, or the last failure.
    pub(super) outcome: Result<OpenedStream, AttemptError>,
    pub(super) began: Instant,
}

impl FirstNode {
    /// Searches for at most the connector's timeout.
    pub(in crate::connector) async fn find(context: &DialContext, header: ComponentHeader) -> Self {
        let (nodes, began) = (Arc::clone(&context.nodes), Instant::now());
        let mut search = NodeSearch::new(nodes, Arc::new(header), Avoid::Nothing, began);
        search.refusals.limit_grace(context.timeout / 2);
        let mut outcome = Err(AttemptError::TimedOut);
        while let Ok(next) = timeout_at(began + context.timeout, search.next()).await {
            outcome = match next {
                Ok(opened) if let Some(obstacle) = opened.capabilities.lacks => {
                    let error = AttemptError::Failed(obstacle.text().to_owned());
                    Err(search.failed(&opened.node, opened.address, error))
                }
                next => next,
            };
            if matches!(outcome, Ok(_) | Err(AttemptError::Refused(_))) {
                break;
            }
        }
        Self {
            search,
            outcome,
            began,
        }
    }
}
