//! The stanzas that wait in a connector while its command starts.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::thread;
use switchyard_tests::{Cluster, Component};

use super::{BOT, Copy};
use crate::connector::fixture::{recommended, replicas, start, wait_for};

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

/// Writes to twenty addresses, and returns those for which `bot` receives the message.
fn share_of(bot: &mut Component, user: &mut Component) -> Result<Vec<String>> {
    for number in 0..20 {
        user.send_message(&format!("{number}@{BOT}"), &number.to_string())?;
    }
    bodies(bot)
}

fn bodies(bot: &mut Component) -> Result<Vec<String>> {
    let mut bodies = Vec::new();
    while let Some(message) = bot.receive_within(Duration::from_secs(1))? {
        bodies.push(message.body().to_owned());
    }
    Ok(bodies)
}

/// The late command is on the first node, and its `user` on that or the second.
pub(super) fn lend_share(cluster: &mut Cluster, user: usize, stops_node: bool) -> Result<()> {
    let mut other = Component::connect(cluster[2].config().spare, BOT)?;
    let mut late = Copy::start(cluster, &[0, 1])?;
    late.next_run(true)?;
    let mut user = cluster[user].connect("user.test")?;
    let usual = share_of(&mut other, &mut user)?;
    ensure!((1..20).contains(&usual.len()), "{usual:?}");
    thread::sleep(Duration::from_secs(10));
    ensure!(share_of(&mut other, &mut user)?.len() == 20);
    ensure!(!stops_node || cluster[0].terminate()?.success());

    let mut bot = late.connector.connect(BOT)?;
    let waiting = bodies(&mut bot)?;
    ensure!(waiting.len() + usual.len() == 20, "{waiting:?}");
    ensure!(share_of(&mut other, &mut user)? == usual && bodies(&mut bot)? == waiting);
    has_no_more(&mut user)?;
    late.has_not_started_again()
}

#[test]
fn contract_c7_another_copy_takes_the_share_until_a_late_command_connects() -> Result<()> {
    simulate!();
    for (user, stops_node) in [(0, false), (1, false), (1, true)] {
        start(3, &replicas("recipient"))?.run(|cluster| lend_share(cluster, user, stops_node))?;
    }
    Ok(())
}

#[test]
fn contract_c7_a_late_command_is_set_aside_only_once_there_is_another_copy() -> Result<()> {
    simulate!();
    start(3, "conflict_behaviour = 'share'\nbalance = 'local'")?.run(|cluster| {
        let (_late, _user) = with_waiting_message(cluster)?;
        thread::sleep(Duration::from_secs(15));
        wait_for(&cluster[1], BOT, "role", &["active"])?;
        let mut other = Component::connect(cluster[2].config().spare, BOT)?;
        thread::sleep(Duration::from_secs(1));
        cluster[0]
            .connect("local.test")?
            .send_message(BOT, "later")?;
        other.receive_message("later").map(drop)
    })
}
