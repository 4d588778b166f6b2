//! Members whose addresses have changed while they were stopped find each other.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use switchyard_tests::{Cluster, Node, PortBlock, TIMEOUT, eventually};

use super::{change, exchange, row, start_three, tls_keys};
use crate::steering::recover::recover;

fn addresses(cluster: &Cluster) -> Vec<SocketAddr> {
    cluster.iter().map(|node| node.config().advertise).collect()
}

/// Stops the nodes whose address is not the one in `new`, and updates their files.
fn renumber(cluster: &mut Cluster, new: &[SocketAddr]) -> Result<()> {
    for (node, own) in cluster.iter_mut().zip(new) {
        if node.config().advertise == *own {
            continue;
        }
        node.kill();
        node.configure(|config| {
            (config.peers, config.advertise) = (*own, *own);
            for (member, address) in config.initial_members.iter_mut().zip(new) {
                member.address = *address;
            }
            config.seeds = config.seeds.as_ref().map(|_| vec![new[0]]);
        })?;
    }
    Ok(())
}

/// Starts the nodes, and checks that all store the new addresses and that stanzas route.
fn find_each_other(cluster: &mut Cluster, round: usize) -> Result<()> {
    cluster.start_all()?;
    for via in cluster.iter() {
        for node in cluster.iter() {
            eventually("the new address", TIMEOUT, || {
                let row = row(via, node.name())?;
                let address = node.config().advertise.to_string();
                ensure!(row["address"] == address && row["alive"] == true, "{row}");
                Ok(())
            })?;
        }
    }
    // A domain of an earlier round may be owed a bounce, because its peer's node was killed.
    let connect = |node: &Node| node.connect(&format!("{}.round{round}.example", node.name()));
    let mut first = connect(&cluster[0])?;
    for node in &cluster[1..] {
        exchange(&mut first, &mut connect(node)?, node.name())?;
    }
    Ok(())
}

/// Renumbers all nodes, then a majority, then swaps addresses, and then restores the first ones.
fn renumber_repeatedly(cluster: &mut Cluster) -> Result<()> {
    let (first, count) = (addresses(cluster), cluster.len());
    let majority = count / 2 + 1;
    let ports = [PortBlock::reserve()?, PortBlock::reserve()?];
    let all: Vec<_> = (0..).take(count).map(|it| ports[0].address(it)).collect();
    let mut most = all.clone();
    for (index, address) in (0..).zip(&mut most[..majority]) {
        *address = ports[1].address(index);
    }
    let mut swapped = most.clone();
    swapped[..majority].rotate_left(1);
    for (round, new) in [all, most, swapped, first].iter().enumerate() {
        renumber(cluster, new)?;
        find_each_other(cluster, round)?;
    }
    Ok(())
}

/// Five voters. The first names only itself, and is the only seed of the others.
fn start_from_one_seed(has_tls: bool) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(1)?;
    let keys = tls_keys(&cluster, has_tls)?;
    cluster[0].configure(|config| config.cluster_keys = format!("voters = 5\n{keys}"))?;
    for _ in 0..4 {
        cluster.add_node(&[0])?;
    }
    cluster.start_all()?;
    for node in cluster.iter() {
        change(&cluster[0], &["promote", node.name()])?;
    }
    Ok(cluster)
}

#[test]
fn initial_members_find_each_other() -> Result<()> {
    simulate!();
    start_three(false)?.run(renumber_repeatedly)
}

#[test]
fn initial_members_find_each_other_with_tls() -> Result<()> {
    simulate!();
    start_three(true)?.run(renumber_repeatedly)
}

#[test]
fn members_find_each_other_through_one_seed() -> Result<()> {
    simulate!();
    start_from_one_seed(false)?.run(renumber_repeatedly)
}

#[test]
fn members_find_each_other_through_one_seed_with_tls() -> Result<()> {
    simulate!();
    start_from_one_seed(true)?.run(renumber_repeatedly)
}

#[test]
fn a_node_without_a_quorum_logs_the_addresses_that_it_tries() -> Result<()> {
    simulate!();
    Cluster::start(3)?.run(|cluster| {
        let (old, ports) = (addresses(cluster), PortBlock::reserve()?);
        let new = [0, 1, 2].map(|index| ports.address(index));
        renumber(cluster, &new)?;
        cluster[0].start()?;
        cluster[0].wait_for_log(&format!("node2 at {}, {}", old[1], new[1]))?;
        cluster[0].wait_for_log(&format!("node3 at {}, {}", old[2], new[2]))
    })
}

#[test]
fn contract_r9_recover_finds_members_that_run_at_their_new_addresses() -> Result<()> {
    simulate!();
    Cluster::start(3)?.run(|cluster| {
        let ports = PortBlock::reserve()?;
        renumber(cluster, &[0, 1, 2].map(|it| ports.address(it)))?;
        cluster[1].start()?;
        cluster[2].start()?;
        cluster[1].wait_ready()?;
        recover(&cluster[0], &["--yes"], 1, "the majority is not lost")
    })
}
