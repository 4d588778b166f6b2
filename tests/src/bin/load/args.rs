//! The command line.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Parser, ValueEnum};

/// The modes other than pairs and room traffic.
const NOT_ROUTING: [&str; 6] = [
    "connects", "failover", "growth", "members", "remote", "remotes",
];

/// Measures Switchyard from outside: real processes, by the kernel's accounts of them.
#[derive(Debug, Clone, Parser)]
pub(crate) struct Load {
    #[command(flatten)]
    pub(crate) mode: Mode,
    /// Nodes [default: 1; 3 with --uplink, --idle, --failover and --growth; 5 with --storm]
    #[arg(long)]
    pub(crate) nodes: Option<usize>,
    /// Pairs of components, one sending, one receiving, on neighbouring nodes.
    #[arg(long, default_value_t = 10)]
    pub(crate) pairs: usize,
    /// Bytes of the message body.
    #[arg(long, default_value_t = 64)]
    pub(crate) body: usize,
    /// Stanzas that a sender keeps in flight (closed loop) [default: 256; 8192 with --room and --gateway]
    #[arg(long)]
    pub(crate) window: Option<u64>,
    /// Stanzas that each sender sends in a second (open loop) instead of a window.
    #[arg(long)]
    pub(crate) rate: Option<u64>,
    /// Send one stanza at a time and report how long it takes to arrive.
    #[arg(long, conflicts_with_all = ["window", "rate"], conflicts_with_all = NOT_ROUTING)]
    pub(crate) latency: bool,
    /// Use nicknames with accents, Cyrillic and CJK, with --room.
    #[arg(long, requires = "room", conflicts_with_all = NOT_ROUTING)]
    pub(crate) international: bool,
    /// Make the domains of --room remote: stanzas leave through an uplink to a mock server.
    #[arg(long, requires = "room", conflicts_with_all = ["server", "instances", "listener_key"], conflicts_with_all = NOT_ROUTING)]
    pub(crate) uplink: bool,
    /// Connect this many instances of the receiving domain, with --room 1.
    #[arg(long, requires = "room", conflicts_with_all = NOT_ROUTING)]
    pub(crate) instances: Option<usize>,
    /// Let the instances share a node, and balance over them by this policy, such as 'recipient'.
    #[arg(long, value_name = "POLICY", requires = "instances", conflicts_with_all = ["server", "uplink"], conflicts_with_all = NOT_ROUTING)]
    pub(crate) balance: Option<String>,
    /// A line of TOML for the receivers' listener or the gateway's table, such as 'hold = 0'. May be repeated.
    #[arg(long, value_name = "KEY = VALUE", conflicts_with = "server", conflicts_with_all = NOT_ROUTING)]
    pub(crate) listener_key: Vec<String>,
    /// Kill the gateway and measure how its standby gets the joins, with --gateway.
    #[arg(long, requires = "gateway", conflicts_with_all = ["room", "server", "rate", "window"], conflicts_with_all = NOT_ROUTING)]
    pub(crate) takeover: bool,
    /// Measure pairs through a relay that checks nothing instead of Switchyard.
    #[arg(long, conflicts_with_all = ["Mode", "server", "nodes", "listener_key"])]
    pub(crate) relay: bool,
    /// Print the result as JSON, with pairs, --room, --gateway, --idle, --storm, --copies and --registry.
    #[arg(long, conflicts_with_all = NOT_ROUTING)]
    pub(crate) json: bool,
    /// Count the servers' system calls with `perf`, which adds to their CPU time.
    #[arg(long, requires = "json", conflicts_with_all = ["latency", "takeover", "idle"])]
    pub(crate) system_calls: bool,
    /// What each domain of --idle has besides its table.
    #[arg(long, requires = "idle")]
    pub(crate) with: Option<IdleConnection>,
    /// The `balance` of --copies.
    #[arg(long, default_value = "standby", requires = "copies")]
    pub(crate) policy: String,
    /// Wait for each batch of this many logins, with --storm [default: all at once]
    #[arg(long, requires = "storm")]
    pub(crate) batch: Option<usize>,
    /// Busy loops that compete for the CPUs, with --storm.
    #[arg(long, default_value_t = 0, requires = "storm")]
    pub(crate) busy: usize,
    /// Fail after this long, with --storm.
    #[arg(long, value_name = "SECONDS", default_value_t = 180)]
    pub(crate) give_up: u64,
    /// Run a child process of --storm.
    #[arg(long, hide = true, requires = "hold")]
    pub(crate) retry: bool,
    /// Handshakes under way at once, with --connects, --copies, --remotes and --growth.
    #[arg(long, default_value_t = 64)]
    pub(crate) parallel: usize,
    /// Over TLS, with --connects.
    #[arg(long)]
    pub(crate) tls: bool,
    /// Kill the leader, with --failover; a node that does not lead otherwise.
    #[arg(long)]
    pub(crate) leader: bool,
    /// Another server than Switchyard, with pairs, --room, --gateway and --remote: HOST:PORT for components, which have the
    /// password of the tests, and the id of its process.
    #[arg(long, value_name = "HOST:PORT,PID", value_parser = server)]
    pub(crate) server: Option<Server>,
    /// Measure this etcd program instead of Switchyard, with --registry.
    #[arg(long, value_name = "PROGRAM", requires = "registry")]
    pub(crate) etcd: Option<PathBuf>,
    /// Where the server of `toN.peer.example` listens, with --remote.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:0")]
    pub(crate) peer: SocketAddr,
    /// How long to measure.
    #[arg(long, default_value_t = 5)]
    pub(crate) seconds: u64,
    /// Leave placing processes on CPUs to the system. Several nodes with --failover, --growth and
    /// --members are never placed.
    #[arg(long)]
    pub(crate) no_pin: bool,
    /// The server's binary.
    #[arg(
        long,
        env = "SWITCHYARD_BIN",
        default_value = "target/release/switchyard"
    )]
    pub(crate) binary: PathBuf,
}

impl Load {
    /// The lines of TOML for the receivers' listener.
    pub(crate) fn listener_keys(&self) -> Vec<String> {
        let mut keys = self.listener_key.clone();
        if let Some(policy) = &self.balance {
            keys.push("conflict_behaviour = \"share\"".to_owned());
            keys.push(format!("balance = {policy:?}"));
        }
        keys
    }

    /// Stanzas that a sender keeps in flight.
    pub(crate) fn window(&self) -> u64 {
        let has_rooms = self.mode.room.is_some() || self.mode.gateway.is_some();
        self.window.unwrap_or(if has_rooms { 8192 } else { 256 })
    }
}

/// What to measure; stanzas between pairs of components if nothing else is said.
#[derive(Debug, Clone, Args)]
#[group(multiple = false)]
pub(crate) struct Mode {
    /// Send 300-byte groupchat messages from one room service to users at that many domains.
    #[arg(long, value_name = "DOMAINS")]
    pub(crate) room: Option<usize>,
    /// Send messages to and from a declared room service with that many joins, behind a connector and an uplink.
    #[arg(long, value_name = "JOINS", conflicts_with_all = ["latency", "international", "uplink", "instances"])]
    pub(crate) gateway: Option<u64>,
    /// Run the child process of --relay.
    #[arg(long, hide = true, value_name = "PAIRS")]
    pub(crate) serve_relay: Option<usize>,
    /// Connect that many components as fast as possible, and see what they cost then and while they
    /// do nothing.
    #[arg(long, value_name = "COMPONENTS")]
    pub(crate) connects: Option<usize>,
    /// Connect that many components to one node, kill it, and connect all of them to the others
    /// at once.
    #[arg(long, value_name = "COMPONENTS")]
    pub(crate) failover: Option<usize>,
    /// Log in that many components, which retry, on two CPUs. Two others exchange messages meanwhile.
    #[arg(long, value_name = "COMPONENTS")]
    pub(crate) storm: Option<usize>,
    /// Connect that many instances of one name, and see what they cost then and while they do nothing.
    #[arg(long, value_name = "INSTANCES")]
    pub(crate) copies: Option<usize>,
    /// What a table of that many domains costs.
    #[arg(long, value_name = "DOMAINS")]
    pub(crate) growth: Option<usize>,
    /// Declare that many domains without traffic, and measure the idle nodes, a login and `status`.
    #[arg(long, value_name = "DOMAINS", conflicts_with_all = ["server", "latency", "listener_key"])]
    pub(crate) idle: Option<usize>,
    /// Form a cluster of that many nodes: three voters, the others learners.
    #[arg(long, value_name = "NODES")]
    pub(crate) members: Option<usize>,
    /// Query, log in and watch at a follower of three nodes with that many components. Prints JSON.
    #[arg(long, value_name = "COMPONENTS")]
    pub(crate) registry: Option<usize>,
    /// Send to users of another server, over s2s with TLS, which takes and counts what it gets.
    #[arg(long)]
    pub(crate) remote: bool,
    /// Open streams to that many other domains.
    #[arg(long, value_name = "DOMAINS")]
    pub(crate) remotes: Option<usize>,
    /// Connect components to this address and hold them until standard input ends: a part of
    /// --growth, which needs more connections than one process may have.
    #[arg(long, hide = true, value_name = "ADDRESS,FIRST,COUNT", value_parser = held)]
    pub(crate) hold: Option<Held>,
}

/// The connection of an idle domain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum IdleConnection {
    Component,
    Uplink,
}

/// The range of components that one child process keeps connected.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Held {
    /// Where to connect.
    pub(crate) address: SocketAddr,
    /// Number of the first component.
    pub(crate) first: usize,
    pub(crate) count: usize,
}

fn held(text: &str) -> Result<Held, String> {
    let read = || {
        let mut parts = text.split(',');
        Some(Held {
            address: parts.next()?.parse().ok()?,
            first: parts.next()?.parse().ok()?,
            count: parts.next()?.parse().ok()?,
        })
    };
    read().ok_or_else(|| "not ADDRESS,FIRST,COUNT".to_owned())
}

/// Another XMPP server, measured for comparison.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Server {
    /// Its component port.
    pub(crate) address: SocketAddr,
    pub(crate) pid: u32,
}

fn server(text: &str) -> Result<Server, String> {
    let (address, pid) = text.split_once(',').ok_or("not HOST:PORT,PID")?;
    Ok(Server {
        address: address.parse().map_err(|error| format!("{error}"))?,
        pid: pid.parse().map_err(|error| format!("{error}"))?,
    })
}
