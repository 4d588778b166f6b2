//! The stanzas that wait in a connector while its command starts.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::thread;
use switchyard_tests::{Cluster, Component};

use super::{BOT, Copy};
use crate::connector::fixture::{recommended, start, wait_for};

/// The copy is on the first node, and has acknowledged the user's message.
fn with_waiting_message(cluster: &Cluster) -> Result<(Copy, Component)> {
    let mut copy = Copy::start(cluster, &[0, 1])?;
    copy.next_run(true)?;
    let mut user = cluster[1].connect("user.test")?;
    user.send_message(BOT, "early")?;
    thread::sleep(Duration::from_secs(3));
    Ok((copy, user))
}

/// Checks that nothing else has reached `user`.
fn has_no_more(user: &mut Component) -> Result<()> {
    thread::sleep(Duration::from_secs(20));
    user.send_message("user.test", "last")?;
    user.receive_message("last").map(drop)
}

#[test]
fn contract_d1_they_bounce_once_if_the_node_ends_the_instance() -> Result<()> {
    simulate!();
    for action in ["disconnect", "drain"] {
        start(3, &recommended())?.run(|cluster| {
            let (_copy, mut user) = with_waiting_message(cluster)?;
            let rows = wait_for(&cluster[1], BOT, "role", &["active"])?;
            let id = rows[0]["instance"].as_str().context("no instance")?;
            let selection = match action {
                "drain" => ["--instance", id],
                _ => ["--node", "node1"],
            };
            cluster[1].query(&["components", action, BOT, selection[0], selection[1]])?;
            let bounce = user.receive()?;
            ensure!(
                bounce.body() == "early" && bounce.stanza_error().is_some(),
                "{bounce:?}"
            );
            has_no_more(&mut user)
        })?;
    }
    Ok(())
}

#[test]
fn contract_c4_they_keep_waiting_if_the_instance_moves() -> Result<()> {
    simulate!();
    start(3, &recommended())?.run(|cluster| {
        let (copy, mut user) = with_waiting_message(cluster)?;
        ensure!(cluster[0].terminate()?.success());
        let mut bot = copy.connector.connect(BOT)?;
        while bot.receive()?.body() != "early" {}
        has_no_more(&mut user)
    })
}
