//! A cluster of node processes.

use std::iter;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::thread;

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::{InitialMember, Links, Node, NodeConfig, PortBlock};

/// Nodes that form a cluster, with their data in a temporary directory.
///
/// Derefs to its nodes: `cluster[0]` is named `node1`.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<Node>,
    links: Option<Links>,
    dir: TempDir,
    ports: Vec<PortBlock>,
}

impl Cluster {
    /// Starts `count` nodes and waits until all are ready.
    ///
    /// # Errors
    ///
    /// When one does not come up. The log tails are printed to standard error.
    pub fn start(count: usize) -> Result<Self> {
        let mut cluster = Self::prepare(count)?;
        let started = cluster.start_all();
        cluster.explain(started)?;
        Ok(cluster)
    }

    /// Writes the configurations of `count` nodes and starts none.
    ///
    /// # Errors
    ///
    /// When files cannot be written or no ports are free.
    pub fn prepare(count: usize) -> Result<Self> {
        Self::prepare_with(count, false, "")
    }

    /// Like [`Self::prepare`], with nodes that reach each other through [`Self::links`], and with
    /// extra lines for `[cluster]`.
    ///
    /// # Errors
    ///
    /// When files cannot be written or no ports are free.
    pub fn prepare_linked(count: usize, cluster_keys: &str) -> Result<Self> {
        Self::prepare_with(count, true, cluster_keys)
    }

    fn prepare_with(count: usize, is_linked: bool, cluster_keys: &str) -> Result<Self> {
        let dir = tempfile::Builder::new()
            .prefix("switchyard-test-")
            .tempdir()?;
        let ports: Vec<PortBlock> = iter::repeat_with(PortBlock::reserve)
            .take(count)
            .collect::<Result<_>>()?;
        let listens: Vec<SocketAddr> = ports.iter().map(|ports| ports.address(0)).collect();
        let links = match is_linked {
            true => Some(Links::to(listens.clone())?),
            false => None,
        };
        let address = |i| links.as_ref().map_or(listens[i], |links| links.address(i));
        let initial_members: Vec<InitialMember> = (0..count)
            .map(|i| InitialMember {
                name: format!("node{}", i + 1),
                address: address(i),
            })
            .collect();
        let nodes: Vec<Node> = iter::zip(&initial_members, &ports)
            .map(|(member, ports)| {
                let mut config = NodeConfig::new(&member.name, dir.path(), ports);
                config.advertise = member.address;
                config.initial_members.clone_from(&initial_members);
                cluster_keys.clone_into(&mut config.cluster_keys);
                Node::new(dir.path(), config)
            })
            .collect::<Result<_>>()?;
        if let Some(links) = &links {
            links.attach(nodes.iter().map(Node::process_id).collect());
        }
        Ok(Self {
            nodes,
            links,
            dir,
            ports,
        })
    }

    /// The network between the nodes.
    ///
    /// # Panics
    ///
    /// When they were not made with [`Self::prepare_linked`].
    #[must_use]
    pub fn links(&self) -> &Links {
        self.links
            .as_ref()
            .expect("a cluster made with prepare_linked")
    }

    /// Adds a node that is not an initial member, without starting it. `seeds` are the indexes of
    /// its seed nodes. Returns its index.
    ///
    /// # Errors
    ///
    /// When files cannot be written or no ports are free.
    pub fn add_node(&mut self, seeds: &[usize]) -> Result<usize> {
        let ports = PortBlock::reserve()?;
        let index = self.nodes.len();
        let name = format!("node{}", index + 1);
        let mut config = NodeConfig::new(&name, self.dir.path(), &ports);
        let seeds = seeds
            .iter()
            .map(|seed| self.nodes[*seed].config().advertise);
        config.seeds = Some(seeds.collect());
        config
            .cluster_keys
            .clone_from(&self.nodes[0].config().cluster_keys);
        self.nodes.push(Node::new(self.dir.path(), config)?);
        self.ports.push(ports);
        Ok(index)
    }

    /// Starts every stopped node, and waits until all are ready.
    ///
    /// # Errors
    ///
    /// When one does not come up.
    pub fn start_all(&mut self) -> Result<()> {
        for node in self.nodes.iter_mut().filter(|node| !node.is_running()) {
            node.start()?;
        }
        self.nodes.iter_mut().try_for_each(Node::wait_ready)
    }

    /// Ends every [`NodeFault`](crate::NodeFault), without waiting for the nodes to recover. The cluster must have links.
    ///
    /// # Errors
    ///
    /// When a node cannot be resumed or started.
    pub fn heal(&mut self) -> Result<()> {
        self.links().heal_all();
        self.nodes
            .iter_mut()
            .try_for_each(|node| match node.is_running() {
                true => node.resume(),
                false => node.start(),
            })
    }

    /// Runs a test's body; if it fails, shows the end of every node's log with the error.
    ///
    /// # Errors
    ///
    /// Those of `body`.
    pub fn run(mut self, body: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let outcome = body(&mut self);
        self.explain(outcome)
    }

    fn explain<T>(&self, outcome: Result<T>) -> Result<T> {
        if outcome.is_err() {
            self.show_logs();
        }
        outcome
    }

    fn show_logs(&self) {
        // A simulation prints its history, which has them in order.
        if crate::simulation::is_active() {
            return;
        }
        for node in &self.nodes {
            eprintln!(
                "--- the end of the log of {}\n{}",
                node.name(),
                node.log_tail()
            );
        }
    }

    /// The index of the leader, according to the first node that knows one.
    ///
    /// # Errors
    ///
    /// When no node knows a leader.
    pub fn leader(&self) -> Result<usize> {
        let known = self.nodes.iter().find_map(|node| {
            let status = node.query(&["cluster", "status"]).ok()?;
            let leader = status["leader"].as_str()?;
            self.nodes.iter().position(|node| node.name() == leader)
        });
        known.context("no node knows a leader")
    }

    /// The directory with everything that the nodes write.
    #[must_use]
    pub fn dir(&self) -> &std::path::Path {
        self.dir.path()
    }
}

impl Deref for Cluster {
    type Target = [Node];

    fn deref(&self) -> &[Node] {
        &self.nodes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut [Node] {
        &mut self.nodes
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if thread::panicking() {
            self.show_logs();
        }
    }
}
