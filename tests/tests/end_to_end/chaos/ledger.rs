//! The test's own record of connections and faults, and queries for the nodes' view.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use serde_json::Value;
use switchyard_tests::os::Instant;
use switchyard_tests::{FaultLog, Node, NodeFault, cli};

use super::visitors::is_exclusive;

/// The incarnation of each live node, by name.
pub(crate) type Incarnations = BTreeMap<String, u64>;

/// What is known to be connected, and what was done to the nodes.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The faults of a round last until the next begins.
    pub(crate) faults: FaultLog,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    connections: BTreeMap<u64, Connection>,
    next: u64,
}

/// A component that has completed its handshake.
#[derive(Debug, Clone)]
pub(crate) struct Connection {
    pub(crate) domain: String,
    pub(crate) node: usize,
    since: Instant,
    /// How often its node had been killed when it connected.
    kills: usize,
}

/// One row of `switchyard components --json`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) domain: String,
    pub(crate) node: String,
    pub(crate) incarnation: u64,
}

impl Ledger {
    /// Whether the node was killed, stopped, or cut off from any peer in this round.
    pub(crate) fn is_disturbed(&self, node: usize) -> bool {
        self.faults.current().iter().any(|it| it.affects(node))
    }

    /// Whether the node was killed in this round.
    pub(crate) fn was_killed(&self, node: usize) -> bool {
        self.faults.current().contains(&NodeFault::Kill(node))
    }

    /// How often the node has been killed so far, which identifies its process.
    pub(crate) fn kills(&self, node: usize) -> usize {
        let faults = self.faults.all().into_iter();
        faults.filter(|it| *it == NodeFault::Kill(node)).count()
    }

    // === connections ===

    /// Records a handshake with the process that ran `node` after `kills` kills. Returns the
    /// connection's number.
    pub(crate) fn connected(&self, domain: &str, node: usize, kills: usize) -> u64 {
        let mut inner = self.inner.lock();
        let connection = Connection {
            domain: domain.to_owned(),
            node,
            since: Instant::now(),
            kills,
        };
        inner.next += 1;
        let number = inner.next;
        inner.connections.insert(number, connection);
        number
    }

    /// Forgets a connection that is about to end or has ended.
    pub(crate) fn ends(&self, number: u64) {
        self.inner.lock().connections.remove(&number);
    }

    /// The connections to non-exclusive domains that have lasted since before `from` on undisturbed
    /// nodes.
    pub(crate) fn lasting(&self, from: Instant) -> Vec<Connection> {
        let inner = self.inner.lock();
        let connections = inner.connections.values();
        connections
            .filter(|c| c.since < from && c.kills == self.kills(c.node))
            .filter(|c| !self.is_disturbed(c.node) && !is_exclusive(&c.domain))
            .cloned()
            .collect()
    }
}

// === queries ===

/// What the node at `api` lists.
pub(crate) fn rows(api: SocketAddr, linearizable: bool) -> Result<Vec<Row>> {
    let api = api.to_string();
    let mut line = vec!["components", "--json", "--api", &api];
    if linearizable {
        line.push("--linearizable");
    }
    let listed = cli::json(line)?;
    let rows = listed["components"].as_array().context("no components")?;
    rows.iter()
        .map(|row| read_row(row).with_context(|| format!("what is {row}")))
        .collect()
}

fn read_row(row: &Value) -> Option<Row> {
    Some(Row {
        domain: row["domain"].as_str()?.to_owned(),
        node: row["node"].as_str()?.to_owned(),
        incarnation: row["incarnation"].as_u64()?,
    })
}

/// The incarnations of all nodes, according to `node`.
pub(crate) fn incarnations(node: &Node) -> Result<Incarnations> {
    let status = node.query(&["cluster", "status"])?;
    let nodes = status["nodes"].as_array().context("no nodes")?;
    let entry = |row: &Value| {
        let incarnation = row["incarnation"].as_u64().filter(|number| *number > 0)?;
        Some((row["node"].as_str()?.to_owned(), incarnation))
    };
    Ok(nodes.iter().filter_map(entry).collect())
}
