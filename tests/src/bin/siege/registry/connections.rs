//! Which churning components are connected, and what the round has done to their nodes.

use std::collections::BTreeMap;

use anyhow::{Error, Result, ensure};
use parking_lot::Mutex;
use switchyard_tests::{Cluster, FaultLog, Moment, Node, NodeFault};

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
    /// The connections that a running node has ended, although nothing competes for their name.
    ended: Mutex<Vec<(Key, Error)>>,
    /// How often each node had been left behind before this round.
    lags_before: Vec<usize>,
}

struct Connection {
    since: Moment,
    /// How often its node had exited when it connected.
    exits: usize,
}

impl<'a> Connections<'a> {
    pub(super) fn new(log: &'a FaultLog, cluster: &Cluster) -> Self {
        Self {
            log,
            open: Mutex::default(),
            ended: Mutex::default(),
            lags_before: cluster.iter().map(lags).collect(),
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

    /// Whether a one-way cut has kept the leader's log from the node in this round. It then hands
    /// over its components (contract R8).
    pub(super) fn was_left_behind(&self, cluster: &Cluster, node: usize) -> bool {
        let is_inbound_cut = |fault| matches!(fault, NodeFault::Cut(_, to, _) if to == node);
        self.log.all().into_iter().any(is_inbound_cut)
            && lags(&cluster[node]) > self.lags_before[node]
    }

    /// Forgets a connection whose stream has ended with `error`.
    pub(super) fn lose(&self, key: &Key, error: Error) {
        if !is_exclusive(&key.0) && !self.has_lost_node(key) {
            self.ended.lock().push((key.clone(), error));
        }
        self.remove(key);
    }

    /// Fails if a connection was lost without a fault that allows it.
    pub(super) fn check_losses(&self, cluster: &Cluster) -> Result<()> {
        for (key, error) in self.ended.lock().iter() {
            ensure!(
                self.was_left_behind(cluster, key.1),
                "{key:?} was disconnected: {error:#}"
            );
        }
        Ok(())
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

fn lags(node: &Node) -> usize {
    let line = "This node has a fault reason=\"it cannot keep up with the leader's log";
    node.log().matches(line).count()
}
