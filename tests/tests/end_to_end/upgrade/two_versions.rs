//! This version and a release in one cluster. `tests/upgrade/run` builds the release and runs these tests.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_registry::ClusterVersion;
use switchyard_tests::os::thread;
use switchyard_tests::{
    Cluster, Component, Listener, Node, SERVED_HOST, TIMEOUT, Traffic, eventually, switchyard,
};

use super::release::{Release, wait_for_cluster_version};
use crate::restarts::{GATEWAY, Scenario};
use crate::steering::recover::recover;
use crate::steering::status::wait_for_status;

#[test]
#[ignore = "needs a release: tests/upgrade/run"]
fn contract_d1_d2_p2_upgrade_and_downgrade_under_load_with_the_leader_last() -> Result<()> {
    roll([1, 2, 0])
}

#[test]
#[ignore = "needs a release: tests/upgrade/run"]
fn contract_d1_d2_p2_upgrade_and_downgrade_under_load_with_the_leader_first() -> Result<()> {
    roll([0, 1, 2])
}

/// Upgrades all nodes, then downgrades them. `order` counts from the leader.
fn roll(order: [usize; 3]) -> Result<()> {
    let release = Release::from_environment()?;
    Cluster::prepare(3)?.run(|cluster| {
        release.start(cluster)?;
        let (old, new) = (&*release.binary, switchyard()?);
        let mut sent = 0;
        for binary in [new, old] {
            let leader = eventually("a leader", TIMEOUT, || cluster.leader())?;
            let nodes @ [.., last] = order.map(|offset| (leader + offset) % 3);
            for node in nodes {
                sent += replace(cluster, node, binary)?;
                sent +=
                    traffic(cluster, &[0, 1, 2], &format!("after{sent}"))?.finish_delivered()?;
                check_subdomains_and_access_rules(cluster, &format!("muc{sent}"))?;
                if node != last {
                    let (upgraded, released) = if binary == new {
                        (node, last)
                    } else {
                        (last, node)
                    };
                    wait_for_status(&cluster[upgraded], 0, &["versions differ"])?;
                    ask(&release, old, &cluster[upgraded])?;
                    ask(&release, new, &cluster[released])?;
                } else if binary == new {
                    for node in cluster.iter() {
                        wait_for_cluster_version(node, ClusterVersion::CURRENT.0)?;
                    }
                }
            }
        }
        eprintln!("{sent} stanzas, each delivered once and in order");
        Ok(())
    })
}

#[test]
#[ignore = "needs a release: tests/upgrade/run"]
fn a_released_node_that_was_down_during_the_upgrade_rejoins() -> Result<()> {
    let release = Release::from_environment()?;
    Cluster::prepare(3)?.run(|cluster| {
        release.start(cluster)?;
        cluster.iter_mut().for_each(Node::kill);
        for node in &mut cluster[..2] {
            node.install(switchyard()?);
            node.start()?;
        }
        cluster[..2].iter_mut().try_for_each(Node::wait_ready)?;
        traffic(cluster, &[0, 1], "without")?.finish_delivered()?;
        cluster.start_all()?;
        traffic(cluster, &[0, 1, 2], "with")?.finish_delivered()?;

        // The release can still read everything that an upgraded node has stored.
        for binary in [&release.binary, switchyard()?] {
            cluster[1].terminate()?;
            cluster[1].install(binary);
            cluster.start_all()?;
        }

        cluster[2].terminate()?;
        let removed = cluster[0].cluster(&["remove", "node3"])?;
        ensure!(removed.code == 0, "{removed:?}");
        wait_for_cluster_version(&cluster[0], ClusterVersion::CURRENT.0)
    })
}

/// Both releases must replicate subdomain components, and reject part of a stanza batch.
fn check_subdomains_and_access_rules(cluster: &Cluster, label: &str) -> Result<()> {
    for (from, to) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        let prefix = format!("{label}-{from}-{to}");
        let mut sender = cluster[from].connect(&format!("{prefix}.example"))?;
        let mut receiver =
            Component::connect_subdomain(cluster[to].listener(Listener::KickOld), &prefix)?;
        let message = |user| {
            format!(
                "<message from='{user}@{prefix}.example' to='{prefix}.{SERVED_HOST}' id='{user}'><body>{user}</body></message>"
            )
        };
        sender.send(&["alice", "bob", "carol"].map(message).concat())?;
        receiver.receive_message("alice").context(prefix.clone())?;
        receiver.receive_message("carol")?;
        sender
            .receive_error("bob", "not-allowed", "cancel")
            .context(prefix)?;
    }
    Ok(())
}

/// The other nodes then receive the registry as a snapshot.
#[test]
#[ignore = "needs the previous version: tests/upgrade/run"]
fn contract_a3_the_data_of_the_previous_version_is_recovered_for_nodes_of_both() -> Result<()> {
    Cluster::prepare(3)?.run(|cluster| {
        Release::from_environment()?.start(cluster)?;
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

/// Replaces a node's binary as `docs/operations/upgrades.md` describes, under traffic to its
/// gateway and between the other nodes. Returns the number of stanzas sent.
fn replace(cluster: &mut Cluster, node: usize, binary: &Path) -> Result<u64> {
    let (home, fallback) = ((node + 1) % 3, (node + 2) % 3);
    let pid = cluster[node].pid().context("it does not run")?;
    let others = traffic(cluster, &[home, fallback], &format!("beside{pid}"))?;
    let scenario = Scenario::new();
    scenario.run(cluster, (home, node), |cluster, scenario, gateway| {
        let address = cluster[fallback].listener(Listener::Disconnect);
        thread::scope(|scope| {
            let receiving = scope.spawn(|| {
                scenario.receive(gateway, TIMEOUT)?;
                loop {
                    let is_last = scenario.stop.load(Ordering::Relaxed);
                    // A handshake can be refused during an election.
                    let gateway = eventually("the gateway to reconnect", TIMEOUT, || {
                        Component::connect(address, GATEWAY)
                    })?;
                    scenario.receive(gateway, Duration::from_millis(500))?;
                    if is_last {
                        return Ok(());
                    }
                }
            });
            let restarted = restart(cluster, node, home, binary);
            scenario.stop.store(true, Ordering::Relaxed);
            restarted?;
            receiving.join().expect("no thread panics")
        })
    })?;
    Ok(others.finish_delivered()? + scenario.history.lock().sent())
}

fn restart(cluster: &mut Cluster, node: usize, via: usize, binary: &Path) -> Result<()> {
    let drained = cluster[via].cluster(&["drain", cluster[node].name()])?;
    ensure!(drained.code == 0, "{drained:?}");
    ensure!(cluster[node].terminate()?.success());
    cluster[node].install(binary);
    cluster.start_all()
}

/// Starts traffic between components on each of `nodes`, and waits until it flows.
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

/// Runs the command line of one version against a node of the other.
fn ask(release: &Release, binary: &Path, node: &Node) -> Result<()> {
    for command in [
        &["cluster", "status"][..],
        &["components"],
        &["s2s", "status"],
    ] {
        let api = ["--api", &node.config().api.to_string()];
        let mut asking = Command::new(binary);
        // Before 0.5.0, a command does not look for the node's token.
        if binary == release.binary {
            let token = fs::read_to_string(node.config().data_dir.join("api.token"))?;
            asking.env("SWITCHYARD_TOKEN", token.trim_end());
        }
        let output = asking.args(command).args(api).output()?;
        ensure!(output.status.success(), "{command:?}: {output:?}");
    }
    Ok(())
}
