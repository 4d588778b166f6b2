//! Forces snapshots and reports disk use.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use switchyard_tests::{Cluster, Node};
use tokio::runtime::Runtime;

use super::{Layout, SETTLED, listener_address};
use crate::crowd::Listeners;
use crate::usage;

/// The number of the first short-lived component. `BATCH` of them connect per batch.
const FIRST_TRANSIENT: usize = 10_000_000;
pub(super) const BATCH: usize = 500;
/// The timeout for all nodes to take a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(300);

/// Connects and disconnects components on every node until each node has saved a snapshot.
pub(super) fn until_snapshots(cluster: &Cluster, layout: &Layout, runtime: &Runtime) -> Result<()> {
    let nodes = 0..layout.holders;
    let listeners = Listeners::new(nodes.map(|index| listener_address(&cluster[index])), None);
    let running = 0..=layout.observer();
    let (start, mut connected) = (Instant::now(), 0);
    while !running
        .clone()
        .all(|index| !snapshots(&cluster[index]).is_empty())
    {
        ensure!(
            start.elapsed() < SNAPSHOT_TIMEOUT,
            "no snapshot after {connected} components"
        );
        // New names each time, because a node may not have read the close of the previous ones yet.
        let numbers = FIRST_TRANSIENT + connected..FIRST_TRANSIENT + connected + BATCH;
        runtime.block_on(listeners.connect_all(numbers, layout.holders))?;
        connected += BATCH;
    }
    thread::sleep(SETTLED);
    for index in running {
        let node = &cluster[index];
        for line in snapshots(node) {
            println!("{}: {line}", node.name());
        }
    }
    Ok(())
}

/// The node's log lines about saved snapshots.
fn snapshots(node: &Node) -> Vec<String> {
    const LINE: &str = "Saved a snapshot";
    let log = node.log();
    let lines = log
        .lines()
        .filter_map(|line| Some(line[line.find(LINE)?..].to_owned()));
    lines.collect()
}

/// Reports what the nodes have on disk.
pub(super) fn report_disk(cluster: &Cluster) -> Result<()> {
    for node in cluster.iter().filter(|node| node.is_running()) {
        let directory = &node.config().data_dir;
        let snapshot = std::fs::metadata(directory.join("snapshot")).map_or(0, |file| file.len());
        println!(
            "{}: {} KiB on disk, the snapshot {} KiB of them",
            node.name(),
            usage::disk_kib(directory)?,
            snapshot / 1024
        );
    }
    Ok(())
}
