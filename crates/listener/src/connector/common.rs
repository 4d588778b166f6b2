//! What all sessions of a connector share.

use std::sync::{Arc, Once};
use std::time::Duration;

use parking_lot::Mutex;

use super::dial::{Node, NodeAddress};
use crate::xmpp::Domain;

pub(super) struct Common {
    pub(super) nodes: Arc<[Arc<Node>]>,
    pub(super) timeout: Duration,
    plain_log: Once,
    /// One entry for each [`Closing`].
    closing: Mutex<Vec<Domain>>,
}

/// Marks a session whose component has left while its instance may still hold the name.
pub(super) struct Closing {
    common: Arc<Common>,
    domain: Domain,
}

impl Common {
    pub(super) fn new(nodes: Vec<NodeAddress>, timeout: Duration) -> Self {
        Self {
            nodes: nodes.into_iter().map(Node::new).map(Arc::new).collect(),
            timeout,
            plain_log: Once::new(),
            closing: Mutex::default(),
        }
    }

    pub(super) fn mark_closing(self: &Arc<Self>, domain: &Domain) -> Closing {
        self.closing.lock().push(domain.clone());
        Closing {
            common: Arc::clone(self),
            domain: domain.clone(),
        }
    }

    pub(super) fn is_closing(&self, domain: &Domain) -> bool {
        self.closing.lock().contains(domain)
    }

    /// `node` has accepted a component without resumption.
    pub(super) fn log_plain(&self, node: &str) {
        self.plain_log.call_once(|| {
            tracing::warn!(
                event = "connector_plain_proxy",
                %node,
                "Working as a plain proxy: resumption needs cluster version 4"
            );
        });
    }
}

impl Drop for Closing {
    fn drop(&mut self) {
        let mut closing = self.common.closing.lock();
        if let Some(index) = closing.iter().position(|it| *it == self.domain) {
            closing.swap_remove(index);
        }
    }
}
