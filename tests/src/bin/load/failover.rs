//! Measures recovery when a node dies and all its components reconnect at once.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use switchyard_tests::{Cluster, Listener};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::args::Load;
use super::client::Client;
use super::crowd::Listeners;
use super::quantiles::Quantiles;
use super::{pids, usage};

/// Concurrent handshakes while connecting to the first node.
const BEFORE: usize = 64;

/// A component that has reconnected.
struct Reconnected {
    client: Client,
    /// The time since its node was killed.
    after: Duration,
    /// How often it was refused.
    refused: usize,
}

/// Connects `count` components to one node, kills it, and connects all of them to the others at
/// once. Reports how fast they are registered there.
pub(crate) fn measure(load: &Load, count: usize, runtime: &Runtime) -> Result<()> {
    Cluster::start(load.nodes.unwrap_or(3))?.run(|cluster| {
        let leader = cluster.leader()?;
        let victim = if load.leader {
            leader
        } else {
            (leader + 1) % cluster.len()
        };
        let listener_address = |index: usize| cluster[index].listener(Listener::Disconnect);
        let listeners = Listeners::new([listener_address(victim)], None);
        let before = runtime.block_on(listeners.connect_all(0..count, BEFORE))?;
        let others: Vec<SocketAddr> = (0..cluster.len())
            .filter(|index| *index != victim)
            .map(listener_address)
            .collect();
        thread::sleep(Duration::from_secs(1));
        cluster[victim].kill();
        drop(before);
        let servers = pids(cluster);
        let cpu = usage::cpu_time(&servers)?;
        let reconnected = runtime.block_on(reconnect_all(count, others))?;
        let cpu = usage::cpu_time(&servers)? - cpu;
        report(load, cluster.len(), cpu, &reconnected);
        Ok(())
    })
}

async fn reconnect_all(count: usize, others: Vec<SocketAddr>) -> Result<Vec<Reconnected>> {
    let listeners = Listeners::new(others, None);
    let start = Instant::now();
    let mut tasks = JoinSet::new();
    for number in 0..count {
        let listeners = listeners.clone();
        tasks.spawn(async move {
            let (client, refused) = listeners.retry(number).await;
            Reconnected {
                client,
                after: start.elapsed(),
                refused,
            }
        });
    }
    let mut reconnected = Vec::with_capacity(count);
    while let Some(one) = tasks.join_next().await {
        reconnected.push(one.context("a component's task failed")?);
    }
    Ok(reconnected)
}

fn report(load: &Load, nodes: usize, cpu: Duration, reconnected: &[Reconnected]) {
    let count = reconnected.len();
    let after = Quantiles::new(
        reconnected
            .iter()
            .map(|reconnected| reconnected.after)
            .collect(),
    );
    let last = after.at(100);
    let handshakes = reconnected
        .iter()
        .map(|reconnected| reconnected.client.registered_in)
        .collect();
    let refused: usize = reconnected
        .iter()
        .map(|reconnected| reconnected.refused)
        .sum();
    println!(
        "{nodes} nodes, {} killed, {count} components back at once: {:.0} registered/s, the last \
         after {:.2} s, {:.0} CPU µs each, {refused} refusals; back after its node's death: {after}; \
         from <handshake> to <handshake/>: {}",
        if load.leader {
            "the leader"
        } else {
            "a follower"
        },
        count as f64 / last.as_secs_f64(),
        last.as_secs_f64(),
        cpu.as_secs_f64() * 1e6 / count as f64,
        Quantiles::new(handshakes),
    );
}
