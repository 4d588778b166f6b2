//! The node that has an uplink falls silent (contract U1).

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::{Instant, thread};
use switchyard_tests::simulation::{Disk, Machine, network};
use switchyard_tests::{Cluster, Host, SecondConnection, TIMEOUT, eventually};

use crate::simulated::simulated_seeds;
use crate::uplinks::holder;

const GATEWAY: &str = "gateway.host.test";
const USER: &str = "romeo@host.test";
const SECOND: Duration = Duration::from_secs(1);

/// Runs `check` on three nodes with default timings, once if the holder leads and once if it does not.
fn with_holder(check: impl Fn(&mut Cluster, &Host, usize) -> Result<()>) -> Result<()> {
    for offset in [0, 1] {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        Cluster::start(3)?.run(|cluster| {
            let old = (cluster.leader()? + offset) % 3;
            for node in [old, old + 1, old + 2] {
                cluster[node % 3].reload(|text| text + &host.uplink(GATEWAY))?;
                host.wait_for(GATEWAY, 1)?;
            }
            ensure!(holder(cluster)? == old);
            thread::sleep(2 * SECOND);
            check(cluster, &host, old).with_context(|| format!("{offset} nodes from the leader"))
        })?;
    }
    Ok(())
}

fn cut(cluster: &Cluster, one: usize, other: usize) {
    let [one, other] = [one, other].map(|it| Machine::named(cluster[it % 3].name()).id());
    network().cut(one, other);
    network().cut(other, one);
}

/// Under traffic, the silence of the links starts no earlier than `fail`.
fn moves_in_time(fail: fn(&mut Cluster, usize) -> Result<()>) -> Result<()> {
    with_holder(|cluster, host, old| {
        for other in [old + 1, old + 2] {
            let mut gateway = cluster[other % 3].connect(GATEWAY)?;
            gateway.send_message(USER, "out")?;
            host.receive()?;
        }
        fail(cluster, old)?;
        let since = Instant::now();
        while host.accepted() == 1 && since.elapsed() < 4 * SECOND {
            thread::sleep(SECOND / 100);
        }
        ensure!(host.accepted() == 2, "it has not moved");
        network().heal_all();
        cluster[old].kill();
        Machine::named(cluster[old].name()).power_on();
        Ok(())
    })
}

#[test]
fn contract_u1_an_uplink_moves_within_four_seconds_of_a_power_loss() -> Result<()> {
    simulated_seeds(3, || {
        moves_in_time(|cluster, old| {
            Machine::named(cluster[old].name()).power_off();
            Ok(())
        })
    })
}

#[test]
fn contract_u1_an_uplink_moves_within_four_seconds_of_a_freeze() -> Result<()> {
    simulated_seeds(3, || moves_in_time(|cluster, old| cluster[old].pause()))
}

#[test]
fn contract_u1_an_uplink_moves_within_four_seconds_of_a_partition() -> Result<()> {
    simulated_seeds(3, || {
        moves_in_time(|cluster, old| {
            cut(cluster, old, old + 1);
            cut(cluster, old, old + 2);
            Ok(())
        })
    })
}

fn stays(disturb: fn(&mut Cluster, usize) -> Result<()>) -> Result<()> {
    simulated_seeds(2, || {
        with_holder(|cluster, host, old| {
            disturb(cluster, old)?;
            thread::sleep(20 * SECOND);
            ensure!(host.accepted() == 1, "it has moved");
            network().heal_all();
            Ok(())
        })
    })
}

#[test]
fn contract_u1_a_node_that_hardly_gets_to_run_keeps_its_uplink() -> Result<()> {
    stays(|cluster, old| {
        for _ in 0..15 {
            cluster[old].pause()?;
            thread::sleep(SECOND * 3 / 2);
            cluster[old].resume()?;
            thread::sleep(SECOND / 5);
        }
        Ok(())
    })
}

#[test]
fn contract_u1_a_node_whose_disk_stalls_briefly_keeps_its_uplink() -> Result<()> {
    stays(|cluster, old| {
        let machine = Machine::named(cluster[old].name());
        machine.set_disk(Disk::Stalled);
        let _write = cluster[(old + 1) % 3].connect("other.test");
        thread::sleep(4 * SECOND);
        machine.set_disk(Disk::Working);
        Ok(())
    })
}

#[test]
fn contract_u1_one_node_that_cannot_reach_the_holder_does_not_take_its_uplink() -> Result<()> {
    stays(|cluster, old| {
        cut(cluster, old, old + 1);
        Ok(())
    })
}

#[test]
fn contract_u1_a_wrong_suspicion_costs_only_a_move() -> Result<()> {
    simulated_seeds(3, || {
        with_holder(|cluster, host, old| {
            let mut gateway = cluster[old].connect(GATEWAY)?;
            cluster[old].pause()?;
            host.wait_for(GATEWAY, 2)?;
            host.send_message(USER, GATEWAY, "in")?;
            cluster[old].resume()?;
            gateway.receive_message("in")?;
            eventually("the old connection to end", TIMEOUT, || {
                ensure!(holder(cluster)? != old && host.connections(GATEWAY) == 1);
                Ok(())
            })?;
            gateway.send_message(USER, "out")?;
            ensure!(host.receive()?.body() == "out");
            let stray = host.receive_within(20 * SECOND);
            ensure!(stray.is_none() && host.accepted() == 2, "{stray:?}");
            Ok(())
        })
    })
}
