//! Starts the server under test and connects the senders and receivers of a workload.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::thread;

use anyhow::{Context, Result};
use switchyard_tests::{Cluster, Listener, SECRET, TIMEOUT, eventually};
use tokio::runtime::Runtime;

use super::workload::Workload;
use super::{mock_server, relay};
use crate::args::{Load, Server};
use crate::client::Client;

/// A server with authenticated connections, in the order of the workload.
pub(super) struct Topology {
    pub(super) name: String,
    pub(super) pids: Vec<u32>,
    /// The HTTP addresses of the nodes. Empty for servers other than Switchyard.
    pub(super) metrics: Vec<SocketAddr>,
    pub(super) senders: Vec<TcpStream>,
    pub(super) receivers: Vec<TcpStream>,
}

/// Runs `body` against the server that `load` selects.
pub(super) fn with(
    load: &Load,
    workload: &Workload,
    runtime: &Runtime,
    body: impl Fn(&Topology) -> Result<()>,
) -> Result<()> {
    let senders: Vec<String> = workload
        .senders
        .iter()
        .map(|it| it.domain.clone())
        .collect();
    let external = |server: Server| {
        body(&Topology {
            name: format!("server at {}", server.address),
            pids: vec![server.pid],
            metrics: Vec::new(),
            senders: connect(runtime, &senders, |_| server.address)?,
            receivers: connect(runtime, &workload.receivers, |_| server.address)?,
        })
    };
    if let Some(server) = load.server {
        return external(server);
    }
    if load.relay {
        return relay::with(load.pairs, external);
    }
    let nodes = load.nodes.unwrap_or(if load.uplink { 3 } else { 1 });
    Cluster::prepare(nodes)?.run(|cluster| {
        let (first, receivers) = if load.uplink {
            let uplink = start_with_uplink(cluster, &senders[0])?;
            (uplink_node(cluster)?, vec![uplink])
        } else {
            start_with_listener(cluster, &load.listener_keys())?;
            // With several nodes, no receiver shares a node with its sender.
            let node = |index: usize| match load.mode.room {
                Some(_) if nodes > 1 => 1 + index % (nodes - 1),
                _ => (index + 1) % nodes,
            };
            let address = |index| cluster[node(index)].config().spare;
            (0, connect(runtime, &workload.receivers, address)?)
        };
        let address =
            |index: usize| cluster[(first + index) % nodes].listener(Listener::Disconnect);
        let senders = connect(runtime, &senders, address)?;
        for node in cluster.iter() {
            node.query(&[
                "components",
                "--linearizable",
                "--domain",
                &workload.senders[0].domain,
            ])?;
        }
        body(&Topology {
            name: format!(
                "{nodes} node(s){}",
                if load.uplink { " with an uplink" } else { "" }
            ),
            pids: crate::pids(cluster),
            metrics: cluster.iter().map(|node| node.config().http).collect(),
            senders,
            receivers,
        })
    })
}

pub(super) fn connect(
    runtime: &Runtime,
    domains: &[String],
    address: impl Fn(usize) -> SocketAddr,
) -> Result<Vec<TcpStream>> {
    runtime.block_on(async {
        let mut sockets = Vec::new();
        for (index, domain) in domains.iter().enumerate() {
            let client =
                tokio::time::timeout(TIMEOUT, Client::connect(address(index), domain.clone()))
                    .await;
            sockets.push(
                client
                    .with_context(|| format!("connecting {domain}"))??
                    .into_socket()?,
            );
        }
        Ok(sockets)
    })
}

/// Gives each node a listener for the receivers, on its spare port.
fn start_with_listener(cluster: &mut Cluster, keys: &[String]) -> Result<()> {
    for node in cluster.iter_mut() {
        node.configure(|config| {
            config.more = format!(
                "\n[[listen.component]]\nip_address = \"{}\"\nport = {}\npassword = \"{SECRET}\"\n{}\n",
                config.spare.ip(),
                config.spare.port(),
                keys.join("\n")
            );
        })?;
    }
    cluster.start_all()
}

/// Returns the mock server's end of the uplink.
fn start_with_uplink(cluster: &mut Cluster, domain: &str) -> Result<TcpStream> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let section = format!(
        "\n[[uplink]]\nserver = \"{}\"\ndomains = [\"{domain}\"]\npassword = \"{SECRET}\"\n",
        listener.local_addr()?
    );
    for node in cluster.iter_mut() {
        node.configure(|config| config.more.clone_from(&section))?;
    }
    let accepting = thread::spawn(move || mock_server::accept(&listener));
    cluster.start_all()?;
    accepting.join().expect("no thread panics")
}

/// The node that holds the uplink. Components are placed relative to it, so that every run takes the same path.
pub(super) fn uplink_node(cluster: &Cluster) -> Result<usize> {
    eventually("an open uplink", TIMEOUT, || {
        let status = cluster[0].query(&["s2s", "status"])?;
        let mut streams = status["streams"].as_array().into_iter().flatten();
        streams
            .find(|it| it["direction"] == "uplink" && it["state"] == "open")
            .and_then(|open| cluster.iter().position(|node| open["node"] == node.name()))
            .with_context(|| status.to_string())
    })
}
