//! A command under the `conflict_behaviour` and `max_stanza_size` of its table (contract L5).

use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use switchyard_tests::{Cluster, SECRET, TIMEOUT, eventually};

use super::{BOT, Copy};
use crate::connector::fixture::{start, talk, wait_for};
use crate::declared::sized;

/// Three nodes whose listener has a limit of 20,000 bytes, and whose table has `keys`.
fn start_declared(keys: &str) -> Result<Cluster> {
    let table =
        format!("domain = '{BOT}'\npassword = '{SECRET}'\nping_timeout = 'infinity'\n{keys}");
    start(
        3,
        &format!("max_stanza_size = 20000\n[[component]]\n{table}"),
    )
}

#[test]
fn contract_l5_x3_a_connector_applies_the_size_limit_of_the_table() -> Result<()> {
    simulate!();
    for limit in [10_000, 50_000] {
        start_declared(&format!("max_stanza_size = {limit}"))?.run(|cluster| {
            let mut copy = Copy::start(cluster, &[0])?;
            let (mut bot, mut user) = (copy.activated()?, cluster[1].connect("a.test")?);
            bot.send(&sized("chat", BOT, "a.test", limit))?;
            ensure!(user.receive()?.raw.len() == limit);
            bot.send(&sized("chat", BOT, "a.test", limit + 1))?;
            bot.receive_stream_error("policy-violation").map(drop)
        })?;
    }
    Ok(())
}

#[test]
fn contract_l5_c3_the_only_copy_moves_between_nodes() -> Result<()> {
    simulate!();
    for behaviour in ["disconnect", "kick_old"] {
        start_declared(&format!("conflict_behaviour = '{behaviour}'"))?.run(|cluster| {
            let mut copy = Copy::start(cluster, &[0, 1])?;
            let (mut bot, mut user) = (copy.activated()?, cluster[2].connect("a.test")?);
            ensure!(cluster[0].terminate()?.success());
            cluster.start_all()?;
            talk(&mut bot, &mut user, "moved")?;
            cluster[1].kill();
            wait_for(&cluster[2], BOT, "node", &["node1"])?;
            // The last message may bounce although it has arrived (contract C5).
            for component in [&mut bot, &mut user] {
                component.receive_within(Duration::from_secs(15))?;
            }
            talk(&mut bot, &mut user, "resumed")?;
            copy.has_not_started_again()
        })?;
    }
    Ok(())
}

#[test]
fn contract_l5_c7_a_refused_connector_runs_its_command_once_the_name_is_free() -> Result<()> {
    simulate!();
    start_declared("conflict_behaviour = 'disconnect'")?.run(|cluster| {
        let mut first = Copy::start(cluster, &[0])?;
        let _bot = first.activated()?;
        let mut second = Copy::start(cluster, &[1])?;
        second.connector.wait_unready("already connected")?;
        second.has_not_started_again()?;
        first.connector.signal(Signal::TERM)?;
        second.next_run(true)
    })
}

#[test]
fn contract_l5_c7_connectors_that_replace_each_other_never_run_two_commands() -> Result<()> {
    simulate!();
    start_declared("conflict_behaviour = 'kick_old'")?.run(|cluster| {
        let mut first = Copy::start(cluster, &[0])?;
        let _bot = first.activated()?;
        let second = Copy::start(cluster, &[1])?;
        cluster[0].wait_for_log("Connections kick each other")?;
        eventually("several turns", 2 * TIMEOUT, || {
            ensure!(first.pids().len() > 2 && second.pids().len() > 2);
            Ok(())
        })?;
        for copy in [first, second] {
            ensure!(!copy.connector.log().contains("two copies run\n"));
        }
        Ok(())
    })
}
