//! Which churning components are connected, and what the round has done to their nodes.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use switchyard_tests::{FaultLog, Moment, NodeFault};

/// A connection's domain and node.
pub(super) type Key = (String, usize);

/// The end of every domain whose rows are checked.
pub(super) const SUFFIX: &str = "churn.example";

/// Whether the name may have only one owner in the cluster.
pub(super) fn is_exclusive(domain: &str) -> bool {
    domain.starts_with("exclusive")
}

pub(super) struct Connections<'a> {
    pub(super) log: &'a FaultLog,
    open: Mutex<BTreeMap<Key, Connection>>,
}

struct Connection {
    since: Moment,
    /// How often its node had exited when it connected.
    exits: usize,
}

impl<'a> Connections<'a> {
    pub(super) fn new(log: &'a FaultLog) -> Self {
        Self {
            log,
            open: Mutex::default(),
        }
    }

    /// Whether the node was killed, stopped, or cut off from any peer in this round.
    pub(super) fn is_disturbed(&self, node: usize) -> bool {
        self.log.all().iter().any(|fault| fault.affects(node))
    }

    /// How often the node was made to exit in this round, which identifies its process.
    pub(super) fn exits(&self, node: usize) -> usize {
        let exits = [NodeFault::Kill(node), NodeFault::Terminate(node)];
        let faults = self.log.all().into_iter();
        faults.filter(|fault| exits.contains(fault)).count()
    }

    /// Records a handshake with the process that ran the node after `exits` exits.
    pub(super) fn insert(&self, key: Key, exits: usize) {
        let since = self.log.now();
        self.open.lock().insert(key, Connection { since, exits });
    }

    /// Forgets a connection that is about to end or has ended.
    pub(super) fn remove(&self, key: &Key) {
        self.open.lock().remove(key);
    }

    /// Whether the process that accepted this connection has exited.
    pub(super) fn has_lost_node(&self, key: &Key) -> bool {
        self.open.lock()[key].exits != self.exits(key.1)
    }

    /// The connections to non-exclusive domains that have lasted since before `from` on undisturbed
    /// nodes.
    pub(super) fn lasting(&self, from: Moment) -> Vec<Key> {
        let open = self.open.lock();
        open.iter()
            .filter(|(_, connection)| connection.since < from)
            .map(|(key, _)| key.clone())
            .filter(|(domain, node)| !self.is_disturbed(*node) && !is_exclusive(domain))
            .collect()
    }
}
