//! All packets to and from an uplink's server are dropped for a while (contract U7).

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::Instant;
use switchyard_tests::os::thread::{self, sleep};
use switchyard_tests::{Cluster, Host, SecondConnection, TIMEOUT};

use crate::uplink_outages::{GATEWAY, USER, wait_for_health};
use crate::uplinks::holder;

const IN_NAMESPACE: &str = "SWITCHYARD_TEST_IN_NAMESPACE";

fn run(command: &mut Command) -> Result<()> {
    ensure!(command.status()?.success(), "{command:?}");
    Ok(())
}

/// Runs `test` in a new network namespace, by starting the current test again.
fn in_namespace(test: impl FnOnce() -> Result<()>) -> Result<()> {
    if std::env::var_os(IN_NAMESPACE).is_some() {
        run(Command::new("ip").args(["link", "set", "lo", "up"]))?;
        return test();
    }
    run(Command::new("unshare")
        .args(["--map-root-user", "--net"])
        .arg(std::env::current_exe()?)
        .args(["--ignored", "--exact"])
        .arg(thread::current().name().context("no test name")?)
        .env(IN_NAMESPACE, "1"))
}

/// A user sends a message each second of a cut at the netfilter `hook`. With `replies`, so does the
/// gateway. All must arrive in order, on the same connection.
fn check_cut(seconds: u64, hook: &str, replies: bool) -> Result<()> {
    let host = Host::start_with("", SecondConnection::KickOld)?;
    let mut cluster = Cluster::prepare(3)?;
    let uplink = host.uplink(GATEWAY) + &format!("reset_components = true\nrequired = {replies}\n");
    for node in &mut cluster[..] {
        node.configure(|config| config.more.clone_from(&uplink))?;
    }
    cluster.start_all()?;
    cluster.run(|cluster| {
        let other = &cluster[(holder(cluster)? + 1) % 3];
        let mut gateway = other.connect(GATEWAY)?;
        host.wait_for_probes()?;
        let port = host.address().port();
        run(Command::new("nft").arg(format!(
            "table ip cut {{ chain cut {{ type filter hook {hook} priority 0; \
             tcp sport {port} drop; tcp dport {port} drop; }}; }}"
        )))?;
        let start = Instant::now();
        for second in 0..seconds {
            host.send_message(USER, GATEWAY, &second.to_string())?;
            if replies {
                gateway.send_message(USER, &second.to_string())?;
            }
            if second == 29 {
                wait_for_health(other, 1, "is down")?;
                ensure!(start.elapsed() < Duration::from_secs(31));
            }
            sleep(Duration::from_secs(second + 1).saturating_sub(start.elapsed()));
        }
        run(Command::new("nft").arg("flush ruleset"))?;
        for second in 0..seconds {
            // The server's TCP can take two minutes to retransmit.
            let message = gateway.receive_within(TIMEOUT * 5)?.context("no message")?;
            let is_next = message.body() == second.to_string() && message.stanza_error().is_none();
            ensure!(is_next, "{second}: {message:?}");
            ensure!(!replies || host.receive()?.body() == second.to_string());
        }
        gateway.send_message(USER, "after")?;
        ensure!(host.receive()?.body() == "after");
        wait_for_health(other, 0, "ready")?;
        host.wait_for(GATEWAY, 1)
    })
}

#[test]
#[ignore = "takes a minute, and needs nft"]
fn contract_u7_nobody_notices_a_cut_of_50_seconds() -> Result<()> {
    in_namespace(|| check_cut(50, "input", true))
}

#[test]
#[ignore = "takes two minutes, and needs nft"]
fn contract_u7_no_users_message_is_lost_in_a_cut_of_85_seconds() -> Result<()> {
    in_namespace(|| check_cut(85, "input", false))
}

/// The node's kernel then sends window probes instead of retransmissions.
#[test]
#[ignore = "takes a minute, and needs nft"]
fn contract_u7_nobody_notices_a_cut_by_the_nodes_own_firewall() -> Result<()> {
    in_namespace(|| check_cut(50, "output", true))
}

#[test]
#[ignore = "takes two minutes, and needs nft"]
fn contract_u8_a_required_uplinks_component_loses_nothing_in_a_cut_of_85_seconds() -> Result<()> {
    in_namespace(|| check_cut(85, "input", true))
}
