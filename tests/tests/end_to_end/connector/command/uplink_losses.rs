//! A command starts while its uplink loses stanzas to a stale connection (contract U9).

use anyhow::{Result, ensure};
use switchyard_tests::{
    Cluster, Host, HostFailure, SHORT_LEASE, SecondConnection, TIMEOUT, eventually, http,
};

use super::{BOT, Copy};
use crate::connector::fixture::{Connector, add_listener, replicas, talk};
use crate::uplinks::holder;

const OLD: &str = "old.host.test";

/// One test for all cases, because the loss takes half a minute to show and to end.
#[test]
fn contract_u9_only_a_command_that_started_during_a_hashing_servers_loss_restarts() -> Result<()> {
    simulate!();
    // Each domain has its own server, so that its probes prove the end of the loss sooner.
    let host = Host::start_with("", SecondConnection::Share)?;
    let old_host = Host::start_with("", SecondConnection::Share)?;
    let mut cluster = Cluster::prepare(3)?;
    add_listener(&mut cluster, &replicas("standby"))?;
    for node in &mut cluster[..] {
        node.configure(|config| {
            config.more += &host.uplink(BOT);
            SHORT_LEASE.clone_into(&mut config.cluster_keys);
        })?;
    }
    cluster.start_all()?;
    cluster.run(|cluster| {
        let frozen = holder(cluster)?;
        let others = [1, 2].map(|it| (frozen + it) % 3);
        for node in cluster.iter() {
            node.reload(|text| text + &old_host.uplink(OLD))?;
        }
        old_host.wait_for_probes()?;
        // This command loses its node, and keeps running.
        let nodes = [frozen, others[0]].map(|it| cluster[it].config().spare);
        let old = Connector::start(nodes, &["--domain", OLD, "--", "sleep", "600"])?;
        old.wait_for_log("Command started")?;
        let mut old_bot = old.connect(OLD)?;
        cluster[frozen].pause()?;
        host.wait_for(BOT, 2)?;
        cluster[frozen].kill();
        // These start before the loss can be noticed.
        let mut active = Copy::start(cluster, &others[..1])?;
        let mut bot = active.activated()?;
        let mut standby = Copy::start(cluster, &others[1..])?;
        for host in [&host, &old_host] {
            host.fail(HostFailure::HashingWithStale);
        }
        let end_loss_once_reported = |domain: &str, host: &Host| -> Result<()> {
            let lossy = format!(
                "switchyard_domain_uplink_lossy{{domain=\"{domain}\",server=\"{}\"}} 1",
                host.address()
            );
            eventually("a report of the loss", TIMEOUT * 2, || {
                let (_, metrics) = http::get(cluster[others[0]].config().http, "/metrics")?;
                ensure!(metrics.contains(&lossy));
                Ok(())
            })?;
            host.fail(HostFailure::None);
            Ok(())
        };
        end_loss_once_reported(BOT, &host)?;
        let mut user = cluster[others[0]].connect("user.test")?;
        talk(&mut user, &mut bot, "during")?;
        end_loss_once_reported(OLD, &old_host)?;
        standby.next_run(true)?;
        ensure!(host.accepted() == 3, "the grants were not restored first");
        ensure!(active.connector.log().contains("was losing stanzas"));
        talk(&mut user, &mut standby.connector.connect(BOT)?, "after")?;
        eventually("the other uplink to reconnect", TIMEOUT, || {
            let logs = others.map(|it| cluster[it].log()).concat();
            ensure!(logs.matches("restore the grants").count() == 2);
            Ok(())
        })?;
        for _ in 0..2 {
            old_host.wait_for_probes()?;
        }
        talk(&mut user, &mut old_bot, "undisturbed")?;
        ensure!(old.log().matches("Command started").count() == 1);
        standby.has_not_started_again()
    })
}
