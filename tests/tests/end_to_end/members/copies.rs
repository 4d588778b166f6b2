//! A copy of a running node's data directory is refused, and a stopped node can move.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use switchyard_tests::os::{Instant, TcpListener};
use switchyard_tests::{Cluster, Node, NodeConfig, PortBlock};

use super::{NO_RESTART, exchange, row, start_three};

/// A stopped node on `ports`, with a copy of the data directory of `cluster[index]`.
fn copy_of(cluster: &Cluster, index: usize, ports: &PortBlock) -> Result<Node> {
    let original = cluster[index].config();
    let dir = tempfile::tempdir_in(cluster.dir())?.keep();
    let mut config = NodeConfig::new(&original.name, &dir, ports);
    config.cluster_keys.clone_from(&original.cluster_keys);
    config.initial_members.clone_from(&original.initial_members);
    config.initial_members[index].address = config.advertise;
    fs::create_dir(&config.data_dir)?;
    for entry in fs::read_dir(&original.data_dir)? {
        let entry = entry?;
        fs::copy(entry.path(), config.data_dir.join(entry.file_name()))?;
    }
    Node::new(&dir, config)
}

/// Starts `copy` repeatedly, as a supervisor does.
fn is_refused(copy: &mut Node, original: &Node) -> Result<()> {
    for _ in 0..3 {
        copy.start()?;
        let status = copy.wait_exit()?;
        let log = copy.log();
        let last = log.lines().last().unwrap_or_default();
        ensure!(status.code() == Some(NO_RESTART), "{status}: {last}");
        let address = original.config().advertise.to_string();
        ensure!(last.contains("a copy") && last.contains(&address), "{last}");
    }
    Ok(())
}

fn copies_change_nothing(has_tls: bool) -> Result<()> {
    start_three(has_tls)?.run(|cluster| {
        let leader = cluster.leader()?;
        let follower = (leader + 1) % 3;
        let mut a = cluster[leader].connect("a.example")?;
        let mut b = cluster[follower].connect("b.example")?;
        for index in [follower, leader] {
            let original = &cluster[index];
            let before = row(original, original.name())?;
            let ports = PortBlock::reserve()?;
            let mut copy = copy_of(cluster, index, &ports)?;
            is_refused(&mut copy, original)?;
            copy.configure(|config| {
                config.advertise = original.config().advertise;
                config.initial_members[index].address = config.advertise;
            })?;
            is_refused(&mut copy, original)?;

            let after = row(&cluster[leader], original.name())?;
            for key in ["incarnation", "address", "role", "alive"] {
                ensure!(after[key] == before[key], "{before}, then {after}");
            }
            exchange(&mut a, &mut b, original.name())?;
        }
        Ok(())
    })
}

#[test]
fn copies_of_a_follower_and_of_the_leader_are_refused() -> Result<()> {
    simulate!();
    copies_change_nothing(false)
}

#[test]
fn copies_are_refused_with_tls() -> Result<()> {
    simulate!();
    copies_change_nothing(true)
}

#[test]
fn a_copy_of_the_only_voter_is_refused() -> Result<()> {
    simulate!();
    Cluster::start(1)?.run(|cluster| {
        let ports = PortBlock::reserve()?;
        is_refused(&mut copy_of(cluster, 0, &ports)?, &cluster[0])
    })
}

/// Only the other members know the new address.
#[test]
fn the_directory_that_a_moved_node_left_behind_is_refused() -> Result<()> {
    simulate!();
    Cluster::start(3)?.run(|cluster| {
        let ports = PortBlock::reserve()?;
        cluster[2].terminate()?;
        let mut moved = copy_of(cluster, 2, &ports)?;
        moved.start()?;
        moved.wait_ready()?;
        let before = row(&cluster[0], "node3")?;
        is_refused(&mut cluster[2], &moved)?;
        let after = row(&cluster[0], "node3")?;
        ensure!(after["incarnation"] == before["incarnation"], "{after}");
        Ok(())
    })
}

#[test]
fn a_stopped_node_does_not_wait_for_its_silent_old_address() -> Result<()> {
    simulate!();
    Cluster::start(3)?.run(|cluster| {
        let index = (cluster.leader()? + 1) % 3;
        let ports = PortBlock::reserve()?;
        cluster[index].terminate()?;
        let _silent = TcpListener::bind(cluster[index].config().peers)?;
        let mut moved = copy_of(cluster, index, &ports)?;
        let start = Instant::now();
        moved.start()?;
        moved.wait_ready()?;
        let took = start.elapsed();
        ensure!(took < Duration::from_secs(1), "{took:?}");
        Ok(())
    })
}
