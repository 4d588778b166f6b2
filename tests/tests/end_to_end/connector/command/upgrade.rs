//! Commands in a cluster that has released and current nodes.

use anyhow::{Result, ensure};
use switchyard_tests::Cluster;

use super::endings::behind_relay;
use super::starting::lend_share;
use super::{BOT, Copy};
use crate::connector::fixture::{replicas, start_prepared, talk, wait_for};
use crate::upgrade::release::Release;

/// Runs `test` with the first node released and the second current, and the other way round.
fn in_mixed_clusters(test: impl Fn(&mut Cluster) -> Result<()>) -> Result<()> {
    let release = Release::from_environment()?;
    for released in [0, 1] {
        let mut cluster = Cluster::prepare(3)?;
        cluster[released].install(&release.binary);
        start_prepared(&mut cluster, &replicas("standby"))?;
        cluster.run(&test)?;
    }
    Ok(())
}

#[test]
#[ignore = "needs a release: tests/upgrade/run"]
fn contract_c7_a_standby_waits_for_a_lease_that_another_version_has_granted() -> Result<()> {
    in_mixed_clusters(|cluster| {
        let (mut old, relay) = behind_relay(cluster, cluster[0].config().spare)?;
        let mut new = Copy::start(cluster, &[1])?;
        let _bot = old.activated()?;
        let _host = relay.power_off()?;
        cluster[0].query(&["components", "disconnect", BOT, "--node", "node1"])?;
        new.next_run(true)?;
        ensure!(old.connector.log().contains("got SIGTERM\n"));
        Ok(())
    })
}

#[test]
#[ignore = "needs a release: tests/upgrade/run"]
fn contract_c7_a_command_moves_to_a_node_of_another_version_and_passes_its_role_on() -> Result<()> {
    in_mixed_clusters(|cluster| {
        let (mut copy, mut standby) = (Copy::start(cluster, &[0, 1])?, Copy::start(cluster, &[2])?);
        let (mut bot, mut user) = (copy.activated()?, cluster[2].connect("user.test")?);
        ensure!(cluster[0].terminate()?.success());
        wait_for(&cluster[2], BOT, "node", &["node2", "node3"])?;
        talk(&mut user, &mut bot, "moved")?;
        ensure!(!copy.connector.log().contains("got SIGTERM\n"));
        copy.connector.signal(rustix::process::Signal::TERM)?;
        talk(&mut user, &mut standby.activated()?, "promoted")
    })
}

#[test]
#[ignore = "needs a release: tests/upgrade/run"]
fn contract_c7_a_released_node_follows_the_share_of_a_late_command() -> Result<()> {
    let release = Release::from_environment()?;
    for stops_node in [false, true] {
        let mut cluster = Cluster::prepare(3)?;
        cluster[1].install(&release.binary);
        start_prepared(&mut cluster, &replicas("recipient"))?;
        cluster.run(|cluster| lend_share(cluster, 1, stops_node))?;
    }
    Ok(())
}
