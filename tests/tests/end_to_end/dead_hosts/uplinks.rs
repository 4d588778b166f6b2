//! The holder of many uplinks fails (contract B4).

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::thread::sleep;
use switchyard_tests::simulation::{Machine, network};
use switchyard_tests::{Cluster, Host, Node, SecondConnection, TIMEOUT, eventually};

use crate::simulated;

const UPLINKS: usize = 60;

/// Waits until `nodes` hold all uplinks, and checks that they have about as many each.
fn check_spread(nodes: &[&Node]) -> Result<()> {
    let held = eventually("all uplinks to be open", TIMEOUT, || {
        let status = nodes[0].query(&["s2s", "status"])?;
        let streams = status["streams"].as_array().context("no streams")?;
        let held = Vec::from_iter(nodes.iter().map(|node| {
            let open = streams.iter().filter(|it| it["state"] == "open");
            open.filter(|it| it["node"] == node.name()).count()
        }));
        ensure!(held.iter().sum::<usize>() == UPLINKS, "{held:?}");
        Ok(held)
    })?;
    let is_fair = |count: &usize| count.abs_diff(UPLINKS / nodes.len()) <= 1;
    ensure!(held.iter().all(is_fair), "{held:?}");
    Ok(())
}

/// Lets `fail` end a node that holds all uplinks.
fn check_failure(fail: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    let host = Host::start_with("", SecondConnection::KickOld)?;
    Cluster::start(3)?.run(|cluster| {
        let domains = Vec::from_iter((0..UPLINKS).map(|number| format!("g{number}.example")));
        let uplinks = String::from_iter(domains.iter().map(|domain| host.uplink(domain)));
        for node in cluster.iter() {
            node.reload(|text| text + &uplinks)?;
            check_spread(&[&cluster[0]])?;
        }
        // One node learns of everything later.
        let [second, third] = ["node2", "node3"].map(|name| Machine::named(name).id());
        network().set_latency(second, third, Duration::from_millis(40));
        network().set_latency(third, second, Duration::from_millis(40));
        fail(cluster)?;
        check_spread(&[&cluster[1], &cluster[2]])
    })
}

#[test]
fn contract_b4_a_silent_holder_is_probed_once_per_node_and_its_uplinks_spread() -> Result<()> {
    simulated(|| {
        check_failure(|_| {
            let [holder, other] = ["node1", "node2"].map(Machine::named);
            let before = network().syns_sent(other.id(), holder.id());
            holder.power_off();
            sleep(Duration::from_secs(10));
            let attempts = network().syns_sent(other.id(), holder.id()) - before;
            ensure!(attempts < UPLINKS as u64, "{attempts} attempts");
            Ok(())
        })
    })
}

#[test]
fn contract_b4_the_uplinks_of_a_killed_holder_spread() -> Result<()> {
    simulated(|| {
        check_failure(|cluster| {
            cluster[0].kill();
            Ok(())
        })
    })
}

#[test]
fn contract_b4_the_uplinks_of_a_stopped_holder_spread() -> Result<()> {
    simulated(|| check_failure(|cluster| cluster[0].terminate().map(drop)))
}
