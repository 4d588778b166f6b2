//! However the instance of a connector that is cut off ends, the standby waits for its lease.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::thread;
use switchyard_tests::{Cluster, Node, TIMEOUT, eventually};

use super::{BOT, Copy};
use crate::connector::fixture::{replicas, start, talk};
use crate::dead_hosts::relay::{DeadHost, Relay};

/// Runs `end` while the active copy, on the first node, can no longer hear from the cluster.
fn end_cut_off_instance(end: impl FnOnce(&mut Cluster, DeadHost) -> Result<()>) -> Result<()> {
    start(3, &replicas("standby"))?.run(|cluster| {
        let (mut old, relay) = behind_relay(cluster, cluster[0].config().spare)?;
        let mut new = Copy::start(cluster, &[1])?;
        let _bot = old.activated()?;
        end(cluster, relay.power_off()?)?;
        let mut bot = new.activated()?;
        ensure!(old.connector.log().contains("got SIGTERM\n"));
        talk(&mut cluster[1].connect("user.test")?, &mut bot, "new")
    })
}

pub(super) fn behind_relay(cluster: &Cluster, node: SocketAddr) -> Result<(Copy, Relay)> {
    let relay = Relay::to(node)?;
    Ok((Copy::start_with(cluster, [relay.address], "600")?, relay))
}

/// Waits for an instance with `role` in the list `list`, and returns its id.
fn instance(node: &Node, list: &str, role: &str) -> Result<String> {
    eventually(role, TIMEOUT, || {
        let listed = node.query(&["components"])?;
        let rows = listed[list].as_array().context("no list")?;
        ensure!(rows.iter().all(|it| it["domain"] == BOT), "{rows:?}");
        let row = rows.iter().find(|it| it["role"] == role);
        let id = row.and_then(|it| it["instance"].as_str());
        Ok(id.context("no such instance")?.to_owned())
    })
}

#[test]
fn contract_c7_the_standby_waits_when_an_awaited_instance_is_drained() -> Result<()> {
    simulate!();
    end_cut_off_instance(|cluster, host| {
        host.reset()?;
        let id = instance(&cluster[1], "awaited", "awaited")?;
        let drain = ["components", "drain", BOT, "--instance", &id];
        cluster[1].query(&drain).map(drop)
    })
}

#[test]
fn contract_c7_the_standby_waits_when_an_awaited_instance_is_disconnected() -> Result<()> {
    simulate!();
    end_cut_off_instance(|cluster, host| {
        host.reset()?;
        instance(&cluster[1], "awaited", "awaited")?;
        let disconnect = ["components", "disconnect", BOT, "--node", "node1"];
        cluster[1].query(&disconnect).map(drop)
    })
}

#[test]
fn contract_c7_the_standby_waits_when_the_node_of_a_draining_instance_stops() -> Result<()> {
    simulate!();
    end_cut_off_instance(|cluster, _host| {
        let id = instance(&cluster[1], "components", "active")?;
        thread::scope(|scope| {
            // Its result depends on whether the instance or its node ends first.
            scope.spawn(|| cluster[1].query(&["components", "drain", BOT, "--instance", &id]));
            instance(&cluster[1], "components", "draining")?;
            cluster[0].signal(rustix::process::Signal::TERM)
        })
    })
}

#[test]
fn contract_c7_a_copy_that_kicks_another_waits_for_its_lease() -> Result<()> {
    simulate!();
    let keys = "conflict_behaviour = 'kick_old'\nconflict_scope = 'cluster'\nbalance = 'standby'";
    for node in [0, 1] {
        start(2, keys)?.run(|cluster| {
            let (mut old, relay) = behind_relay(cluster, cluster[0].config().spare)?;
            let _bot = old.activated()?;
            let _host = relay.power_off()?;
            Copy::start(cluster, &[node])?.next_run(true)?;
            ensure!(old.connector.log().contains("got SIGTERM\n"));
            Ok(())
        })?;
    }
    Ok(())
}
