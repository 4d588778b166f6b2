//! This version and the one before in one cluster. `tests/upgrade/run` builds that one, and runs these tests.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::{Cluster, Component, Listener, Node, PATIENCE, Traffic, switchyard};

use crate::node_tls::{certificates_of, cluster_tls, edit, make_certificates};
use crate::restarts::{GATEWAY, Scene};
use crate::steering::recover::recover;
use crate::steering::status::wait_for_status;

fn previous() -> Result<PathBuf> {
    let binary = env::var_os("SWITCHYARD_PREVIOUS_BIN");
    Ok(binary.context("no SWITCHYARD_PREVIOUS_BIN")?.into())
}

/// Three nodes of the previous version, with TLS.
fn start_previous(cluster: &mut Cluster) -> Result<()> {
    let certificates = certificates_of(cluster);
    make_certificates(&certificates, &["node1", "node2", "node3"])?;
    for node in cluster.iter_mut() {
        node.install(&previous()?);
        let tls = cluster_tls(&certificates, node.name());
        edit(node, |text| {
            text.replace("hold = 2000", "hold = 20000") + &tls
        })?;
    }
    cluster.start_all()
}

#[test]
#[ignore = "needs the previous version: tests/upgrade/run"]
fn contract_d1_d2_p2_an_upgrade_under_load_and_the_way_back_lose_nothing() -> Result<()> {
    Cluster::prepare(3)?.run(|cluster| {
        start_previous(cluster)?;
        let (old, new) = (previous()?, switchyard()?);
        let mut sent = 0;
        for binary in [new, &old] {
            // With the leader last, each version leads the other for a while.
            let leader = cluster.leader()?;
            for node in [1, 2, 3].map(|behind| (leader + behind) % 3) {
                sent += replace(cluster, node, binary)?;
                sent +=
                    traffic(cluster, &[0, 1, 2], &format!("after{sent}"))?.finish_delivered()?;
                if node != leader {
                    let upgraded = if binary == new { node } else { leader };
                    wait_for_status(&cluster[upgraded], 0, &["versions differ"])?;
                    ask(&old, &cluster[upgraded])?;
                    ask(new, &cluster[node + leader - upgraded])?;
                }
            }
        }
        eprintln!("{sent} stanzas, each delivered once and in order");
        Ok(())
    })
}

/// The others get the table as a snapshot then.
#[test]
#[ignore = "needs the previous version: tests/upgrade/run"]
fn contract_a3_the_data_of_the_previous_version_is_recovered_for_nodes_of_both() -> Result<()> {
    Cluster::prepare(3)?.run(|cluster| {
        start_previous(cluster)?;
        cluster.iter_mut().for_each(Node::kill);
        recover(&cluster[0], &["--yes"], 0, "first node")?;
        cluster[1].install(switchyard()?);
        cluster[1..].iter().try_for_each(Node::wipe)?;
        cluster.start_all()?;
        traffic(cluster, &[0, 1, 2], "recovered")?
            .finish_delivered()
            .map(drop)
    })
}

/// Gives a node another program as `docs/operations/upgrades.md` says, while its gateway is written to and the other nodes
/// talk. Returns how many stanzas that were.
fn replace(cluster: &mut Cluster, node: usize, binary: &Path) -> Result<u64> {
    let (home, refuge) = ((node + 1) % 3, (node + 2) % 3);
    let pid = cluster[node].pid().context("it does not run")?;
    let others = traffic(cluster, &[home, refuge], &format!("beside{pid}"))?;
    let scene = Scene::new();
    scene.play(cluster, (home, node), |cluster, scene, gateway| {
        let address = cluster[refuge].listener(Listener::Disconnect);
        thread::scope(|scope| {
            let receiving = scope.spawn(|| {
                scene.receive(gateway, PATIENCE)?;
                loop {
                    let is_last = scene.stop.load(Ordering::Relaxed);
                    let gateway = Component::connect(address, GATEWAY)?;
                    scene.receive(gateway, Duration::from_millis(500))?;
                    if is_last {
                        return Ok(());
                    }
                }
            });
            let restarted = restart(cluster, node, home, binary);
            scene.stop.store(true, Ordering::Relaxed);
            restarted?;
            receiving.join().expect("no thread panics")
        })
    })?;
    Ok(others.finish_delivered()? + scene.history.lock().sent())
}

fn restart(cluster: &mut Cluster, node: usize, via: usize, binary: &Path) -> Result<()> {
    let drained = cluster[via].cluster(&["drain", cluster[node].name()])?;
    ensure!(drained.code == 0, "{drained:?}");
    ensure!(cluster[node].terminate()?.success());
    cluster[node].install(binary);
    cluster.start_all()
}

/// From a component on each of `nodes` to each other, once it flows.
fn traffic(cluster: &Cluster, nodes: &[usize], label: &str) -> Result<Traffic> {
    let domain = |node: &usize| format!("at{node}.{label}.example");
    let connect = |node: &usize| Ok((domain(node), cluster[*node].connect(&domain(node))?));
    let traffic = Traffic::between(nodes.iter().map(connect).collect::<Result<_>>()?);
    for from in nodes {
        for to in nodes.iter().filter(|to| *to != from) {
            traffic.wait_for_deliveries(&domain(from), &domain(to), 300)?;
        }
    }
    Ok(traffic)
}

/// The command line of one version asks a node of the other.
fn ask(binary: &Path, node: &Node) -> Result<()> {
    for command in [
        &["cluster", "status"][..],
        &["components"],
        &["s2s", "status"],
    ] {
        let api = ["--api", &node.config().api.to_string()];
        let output = Command::new(binary).args(command).args(api).output()?;
        ensure!(output.status.success(), "{command:?}: {output:?}");
    }
    Ok(())
}
