//! Benchmarks Switchyard from outside, with real processes and raw components. CPU time and memory
//! are the kernel's numbers for the server processes, so they exclude the cost of the load itself.
//!
//! ```sh
//! cargo build --release --workspace
//! target/release/load                             # CPU time for a stanza: 10 pairs on one node
//! target/release/load --nodes 2 --body 1024       # each pair spans two nodes
//! target/release/load --pairs 4 --rate 5000       # open loop: each pair sends at that rate
//! target/release/load --room 100 --international  # room traffic to 100 domains
//! target/release/load --room 200 --uplink         # the same to remote domains, through an uplink
//! target/release/load --room 1 --latency          # one stanza at a time
//! target/release/load --gateway 10000 --nodes 3   # the set-up of the gateway guide, with 10,000 joins
//! target/release/load --gateway 100000 --takeover # its standby takes over
//! target/release/load --connects 5000 --tls       # connections: rate, CPU time, memory
//! target/release/load --connects 400 --nodes 3 --parallel 1   # registrations one at a time
//! target/release/load --failover 10000            # a node dies, its components come back at once
//! target/release/load --storm 20000 --busy 30     # all log in at once while CPU is scarce
//! target/release/load --copies 1000               # instances of one name
//! target/release/load --growth 100000             # a large table
//! target/release/load --idle 1000 --with uplink   # what idle domains add to the cost of other work
//! target/release/load --registry 10000            # queries, logins and watches
//! target/release/load --members 30                # a large cluster
//! target/release/load --remote                    # to users of another server, by s2s with TLS
//! target/release/load --remotes 10000             # streams to that many other servers
//! ```
//!
//! For stanzas and connections, `taskset` pins the servers to one CPU and the load to another,
//! unless `--no-pin` is given.

mod api;
mod args;
mod client;
mod connects;
mod copies;
mod crowd;
mod failover;
mod fleet;
mod growth;
mod holder;
mod idle;
mod limits;
mod members;
mod pair;
mod peer;
mod pinning;
mod quantiles;
mod registry;
mod remote;
mod routing;
mod stanzas;
mod storm;
mod tls;
mod usage;

use std::process::Command;

use anyhow::{Result, ensure};
use clap::Parser;
use switchyard_tests::{Cluster, Node};
use tokio::runtime::{Builder, Runtime};

use self::args::Load;

fn main() -> Result<()> {
    let load = Load::parse();
    limits::raise_open_files()?;
    let runtime = Builder::new_current_thread().enable_all().build()?;
    if let Some(held) = load.mode.hold {
        return match load.retry {
            true => storm::hold(&load, held, &runtime),
            false => holder::hold(held, load.parallel, &runtime),
        };
    }
    if let Some(pairs) = load.mode.serve_relay {
        return routing::relay::serve(pairs, &runtime);
    }
    if load.relay || load.server.is_some() {
        return measure(&load, &runtime);
    }
    ensure!(
        load.binary.exists(),
        "{} does not exist: cargo build --release --workspace",
        load.binary.display()
    );
    let inherited =
        std::env::var_os("SWITCHYARD_BIN").and_then(|it| std::fs::canonicalize(it).ok());
    if inherited != Some(load.binary.canonicalize()?) {
        return reexec_with_binary(&load);
    }
    measure(&load, &runtime)
}

fn measure(load: &Load, runtime: &Runtime) -> Result<()> {
    let mode = &load.mode;
    if let Some(count) = mode.connects {
        connects::measure(load, count, runtime)
    } else if let Some(count) = mode.failover {
        failover::measure(load, count, runtime)
    } else if let Some(count) = mode.storm {
        storm::measure(load, count, runtime)
    } else if let Some(count) = mode.copies {
        copies::measure(load, count, runtime)
    } else if let Some(domains) = mode.growth {
        growth::measure(load, domains, runtime)
    } else if let Some(domains) = mode.idle {
        idle::measure(load, domains, runtime)
    } else if let Some(nodes) = mode.members {
        members::measure(load, nodes, runtime)
    } else if let Some(joins) = mode.gateway {
        routing::gateway::measure(load, joins, runtime)
    } else if let Some(size) = mode.registry {
        registry::measure(load, size, runtime)
    } else if mode.remote {
        remote::measure_stanzas(load, runtime)
    } else if let Some(count) = mode.remotes {
        remote::measure_streams(load, count, runtime)
    } else {
        routing::measure(load, runtime)
    }
}

/// Re-executes with `SWITCHYARD_BIN` set. The fixture reads that variable, and a process cannot
/// safely set its own environment.
fn reexec_with_binary(load: &Load) -> Result<()> {
    let status = Command::new(std::env::current_exe()?)
        .args(std::env::args_os().skip(1))
        .env("SWITCHYARD_BIN", load.binary.canonicalize()?)
        .status()?;
    std::process::exit(status.code().unwrap_or(1));
}

/// The process ids of the running nodes.
fn pids(cluster: &Cluster) -> Vec<u32> {
    cluster.iter().filter_map(Node::pid).collect()
}
