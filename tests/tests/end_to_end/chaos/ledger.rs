use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Instant;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use serde_json::Value;
use switchyard_tests::{FaultLog, Node, NodeFault, cli};

use super::visitors::is_exclusive;

/// The incarnation of each node that is in a life, by the node's name.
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
    /// When the round began.
    incarnations: Incarnations,
}

/// A component that has got its handshake.
#[derive(Debug, Clone)]
pub(crate) struct Connection {
    pub(crate) domain: String,
    pub(crate) node: usize,
    since: Instant,
    /// Of its node when it connected.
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
    /// Nothing has happened to the nodes yet, whose lives are these.
    pub(crate) fn begin_round(&self, incarnations: Incarnations) {
        self.inner.lock().incarnations = incarnations;
        self.faults.end_all();
    }

    /// The life in which the node began the round.
    pub(crate) fn incarnation(&self, node: &str) -> Option<u64> {
        self.inner.lock().incarnations.get(node).copied()
    }

    /// Whether it was killed, stopped, or cut off from anybody in this round.
    pub(crate) fn is_disturbed(&self, node: usize) -> bool {
        self.faults.current().iter().any(|it| it.strikes(node))
    }

    /// In this round.
    pub(crate) fn was_killed(&self, node: usize) -> bool {
        self.faults.current().contains(&NodeFault::Kill(node))
    }

    /// How often it was killed so far: another number means another process.
    pub(crate) fn kills(&self, node: usize) -> usize {
        let faults = self.faults.all().into_iter();
        faults.filter(|it| *it == NodeFault::Kill(node)).count()
    }

    // === connections ===

    /// A component has got its handshake from the process that the node was after so many kills.
    /// Its number.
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

    /// It is about to end, or has been found to have ended.
    pub(crate) fn ends(&self, number: u64) {
        self.inner.lock().connections.remove(&number);
    }

    /// Those that were connected from before `from` until now to nodes that nothing has happened to,
    /// and share their names.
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

// === what nodes say ===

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

/// The lives of all nodes, as `node` knows them.
pub(crate) fn incarnations(node: &Node) -> Result<Incarnations> {
    let status = node.query(&["cluster", "status"])?;
    let nodes = status["nodes"].as_array().context("no nodes")?;
    let life = |row: &Value| {
        let incarnation = row["incarnation"].as_u64().filter(|number| *number > 0)?;
        Some((row["node"].as_str()?.to_owned(), incarnation))
    };
    Ok(nodes.iter().filter_map(life).collect())
}
