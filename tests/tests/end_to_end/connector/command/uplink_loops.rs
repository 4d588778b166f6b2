//! An uplink's address leads to a Switchyard listener or connector (contract U10).

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use switchyard_tests::{Cluster, Listener, Node, SECRET, TIMEOUT, cli, eventually};

use super::{BOT, Copy};
use crate::connector::fixture::{Connector, replicas, start, start_prepared, talk};
use crate::upgrade::release::Release;
use crate::uplinks::holder;

const LOOP: &str = "leads back to this cluster";

/// Replaces the node's uplink.
fn set_uplink(node: &Node, server: SocketAddr, secret: &str, keys: &str) -> Result<()> {
    node.reload(|text| {
        let text = text.to_string();
        let rest = text.split("\n[[uplink]]").next().unwrap_or_default();
        format!(
            "{rest}\n[[uplink]]\nserver = '{server}'\ndomains = ['{BOT}']\npassword = '{secret}'\n{keys}\n"
        )
    })
}

/// Waits until the log, `s2s status` and `health --domain` have `words` for the uplink to `server`.
fn wait_for_refusal(node: &Node, server: SocketAddr, words: &str) -> Result<()> {
    let (http, server) = (node.config().http.to_string(), server.to_string());
    eventually("the uplink to be refused", TIMEOUT, || {
        let health = cli::run(["health", "--http", &http, "--domain", BOT])?;
        ensure!(health.code == 1, "{health:?}");
        let status = node.switchyard(&["s2s", "status"])?.stdout;
        for text in [node.log(), status, health.stderr] {
            let parts = [&server, words, "also Prosody's"];
            let mut lines = text.lines();
            ensure!(
                lines.any(|line| parts.iter().all(|it| line.contains(it))),
                "{text}"
            );
        }
        Ok(())
    })?;
    ensure!(!node.log().contains("Uplink is open"));
    Ok(())
}

#[test]
fn contract_u10_an_uplink_to_its_own_cluster_is_refused_and_kicks_nobody() -> Result<()> {
    simulate!();
    start(2, "domains = ['other.test']")?.run(|cluster| {
        let kicking = cluster[1].listener(Listener::KickOld);
        let own = cluster[0].listener(Listener::KickOld);
        let connector = Connector::start([own], &[])?;
        let other_secret = Connector::start([own], &[])?;
        let mut bots = [cluster[0].connect(BOT)?, cluster[1].connect(BOT)?];
        for (server, secret, words) in [
            (kicking, SECRET, LOOP),
            (cluster[1].config().spare, "wrong", LOOP),
            (connector.address(), SECRET, LOOP),
            (other_secret.address(), "wrong", "may be a loop"),
        ] {
            set_uplink(&cluster[0], server, secret, "")?;
            wait_for_refusal(&cluster[0], server, words)?;
        }
        for (node, bot) in cluster.iter().zip(&mut bots) {
            talk(&mut node.connect("user.test")?, bot, "still here")?;
        }
        Ok(())
    })
}

#[test]
fn contract_u10_an_uplink_does_not_pass_for_a_command_or_wait_for_itself() -> Result<()> {
    simulate!();
    start(1, &replicas("standby"))?.run(|cluster| {
        let mut copy = Copy::start(cluster, &[0])?;
        copy.next_run(true)?;
        let server = copy.connector.address();
        set_uplink(&cluster[0], server, SECRET, "")?;
        wait_for_refusal(&cluster[0], server, LOOP)?;
        let mut bot = copy.connector.connect(BOT)?;
        talk(&mut cluster[0].connect("user.test")?, &mut bot, "first")?;
        copy.has_not_started_again()?;
        let connector = Connector::to(cluster, &[0])?;
        let required = "required = true\nhold = 600000";
        set_uplink(&cluster[0], connector.address(), SECRET, required)?;
        wait_for_refusal(&cluster[0], connector.address(), LOOP)
    })
}

#[test]
fn contract_u10_an_uplink_to_another_cluster_works() -> Result<()> {
    simulate!();
    let other = start(1, "")?;
    let connector = Connector::to(&other, &[0])?;
    let mut user = other[0].connect("user.test")?;
    for server in [connector.address(), other[0].listener(Listener::KickOld)] {
        Cluster::start(1)?.run(|cluster| {
            set_uplink(&cluster[0], server, SECRET, "")?;
            holder(cluster)?;
            talk(&mut user, &mut cluster[0].connect(BOT)?, "across")
        })?;
    }
    ensure!(!other[0].log().contains("Stream refused"));
    Ok(())
}

mod upgrade {
    use super::*;

    #[test]
    #[ignore = "needs a release: tests/upgrade/run"]
    fn contract_u10_a_loop_through_a_released_listener_or_connector_is_refused() -> Result<()> {
        let release = Release::from_environment()?;
        let mut cluster = Cluster::prepare(2)?;
        cluster[1].install(&release.binary);
        start_prepared(&mut cluster, &replicas("standby"))?;
        cluster.run(|cluster| {
            let released = |node: &Node, options: &[&str]| {
                Connector::released(&release.binary, node.config().spare, options)
            };
            let plain = released(&cluster[1], &[])?;
            let command = released(&cluster[0], &["--domain", BOT, "--", "sleep", "600"])?;
            command.wait_for_log("Command started")?;
            let listener = cluster[1].listener(Listener::KickOld);
            for server in [listener, plain.address(), command.address()] {
                set_uplink(&cluster[0], server, SECRET, "")?;
                wait_for_refusal(&cluster[0], server, LOOP)?;
            }
            let mut user = cluster[0].connect("user.test")?;
            talk(&mut user, &mut command.connect(BOT)?, "first")
        })
    }
}
