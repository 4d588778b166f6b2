//! A chain whose only external module is `mongoose_router_external_localnode`.

use std::time::Duration;

use anyhow::{Result, ensure};
use switchyard_tests::{Cluster, SECRET, TIMEOUT, eventually};

use super::BOT;

/// Three nodes that declare [`BOT`] with `keys`.
fn start(keys: &str) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(3)?;
    for node in &mut cluster[..] {
        let table = format!("[[component]]\ndomain = '{BOT}'\npassword = '{SECRET}'\n{keys}\n");
        node.configure(|config| config.more = table)?;
        node.edit(|text| {
            let modules = "'mongoose_router_localdomain', 'mongoose_router_external_localnode'";
            text.replace(
                "[general]",
                &format!("[general]\nrouting_modules = [{modules}]"),
            )
        })?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

/// Waits until every node shows [`BOT`] as `ok`, which takes both of its copies.
fn expect_ok(cluster: &Cluster) -> Result<()> {
    cluster.iter().try_for_each(|node| {
        eventually("the state ok", TIMEOUT, || {
            let status = node.switchyard(&["status"])?.stdout;
            let row = status.lines().find(|it| it.starts_with(BOT));
            let state = row.and_then(|it| it.split_whitespace().nth(1));
            ensure!(state == Some("ok"), "{}: {status}", node.name());
            Ok(())
        })
    })
}

#[test]
fn contract_b1_a_standby_gets_nothing_from_its_own_node() -> Result<()> {
    simulate!();
    start("copies = 2\nping_timeout = 'infinity'")?.run(|cluster| {
        let mut active = cluster[0].connect(BOT)?;
        let mut standby = cluster[1].connect(BOT)?;
        let mut users = cluster[1].connect("users.test")?;
        users.send_message(BOT, "first")?;
        let stray = standby.receive_within(Duration::from_secs(1))?;
        ensure!(stray.is_none(), "{stray:?}");
        active.receive_message("first")?;
        expect_ok(cluster)?;

        active.close()?;
        users.send_message(BOT, "second")?;
        standby.receive_message("second").map(drop)
    })
}

#[test]
fn contract_a9_status_counts_the_instances_that_its_node_does_not_route_to() -> Result<()> {
    simulate!();
    start("copies = 2\nping_timeout = 'infinity'\nbalance = 'local'")?.run(|cluster| {
        let mut first = cluster[0].connect(BOT)?;
        let mut second = cluster[1].connect(BOT)?;
        expect_ok(cluster)?;
        for (node, instance) in [(0, &mut first), (1, &mut second)] {
            let mut users = cluster[node].connect("users.test")?;
            users.send_message(BOT, "here")?;
            instance.receive_message("here")?;
        }
        let mut users = cluster[2].connect("users.test")?;
        users.send_message(BOT, "elsewhere")?;
        let bounce = users.receive()?;
        ensure!(bounce.attribute("type") == "error", "{bounce:?}");
        Ok(())
    })
}
