//! Commands under a file that writes neither `balance` nor `required` (contract C7, U6).

use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use switchyard_tests::os::thread;
use switchyard_tests::{Host, HostFailure};

use super::super::fixture::{start, wait_for};
use super::{BOT, Copy};
use crate::safe_defaults::uplinks::{self, join, talk};

#[test]
fn contract_c7_commands_on_different_nodes_run_one_at_a_time_unless_balance_is_written()
-> Result<()> {
    simulate!();
    start(3, "")?.run(|cluster| {
        let mut first = Copy::start(cluster, &[0, 2])?;
        let _bot = first.activated()?;
        let mut second = Copy::start(cluster, &[1, 2])?;
        wait_for(&cluster[2], BOT, "role", &["active", "standby"])?;
        second.has_not_started_again()?;
        first.connector.signal(Signal::TERM)?;
        second.activated().map(drop)
    })?;
    start(3, "balance = 'local'")?.run(|cluster| {
        let mut first = Copy::start(cluster, &[0, 2])?;
        let _bot = first.activated()?;
        Copy::start(cluster, &[1, 2])?.next_run(false)
    })
}

#[test]
fn contract_c7_running_commands_keep_their_policy_when_it_is_no_longer_written() -> Result<()> {
    simulate!();
    start(3, "balance = 'local'")?.run(|cluster| {
        let (mut first, mut second) = (Copy::start(cluster, &[0, 2])?, Copy::start(cluster, &[1])?);
        first.next_run(false)?;
        second.next_run(false)?;
        let _bots = [
            first.connector.connect(BOT)?,
            second.connector.connect(BOT)?,
        ];
        for node in cluster.iter() {
            node.reload(|text| text.replace("balance = 'local'", ""))?;
            node.wait_for_log("Configuration reloaded")?;
        }
        cluster[0].terminate()?;
        wait_for(&cluster[2], BOT, "node", &["node2", "node3"])?;
        wait_for(&cluster[2], BOT, "policy", &["local", "local"])?;
        first.has_not_started_again()
    })
}

#[test]
fn contract_u6_u8_a_command_keeps_running_and_reconnects_after_its_server() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    uplinks::start(3, &host)?.run(|cluster| {
        let mut active = Copy::start(cluster, &[0, 1, 2])?;
        let mut bot = active.activated()?;
        let standby = Copy::start(cluster, &[1, 2, 0])?;
        for (round, outage) in [(2, 60), (3, 1)] {
            join(&host, &mut bot)?;
            host.fail(HostFailure::Down);
            host.hang_up()?;
            thread::sleep(Duration::from_secs(outage));
            host.fail(HostFailure::None);
            host.wait_for(BOT, round)?;
            let error = bot.receive()?;
            ensure!(error.raw.windows(6).any(|it| it == b"<reset"), "{error:?}");
            // Neither is lost while the command changes its connection.
            bot.send_message("romeo@host.test", "last words")?;
            ensure!(host.receive()?.body() == "last words");
            host.send_message("romeo@host.test", BOT, "waits")?;
            bot = active.connector.connect(BOT)?;
            bot.receive_message("waits")?;
            talk(&host, &mut bot, "after")?;
        }
        ensure!(!active.connector.log().contains("got SIGTERM"));
        active.has_not_started_again()?;
        standby.has_not_started_again()
    })
}
