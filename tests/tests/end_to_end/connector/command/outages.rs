//! Temporary conditions that must not end a gateway (contract C7, U8).

use std::time::Duration;
use std::{fs, io};

use anyhow::{Result, ensure};
use rustix::process::Signal;
use switchyard_tests::os::{TcpStream, thread};
use switchyard_tests::{Cluster, Component, Host, HostFailure, SECRET, TIMEOUT};

use super::super::fixture::{Connector, replicas, start, wait_for};
use super::{BOT, Copy};
use crate::events::expect;
use crate::uplink_holders::{down_since, now_ms};
use crate::uplinks::holder;

const USER: &str = "romeo@host.test";

fn start_with_uplink(nodes: usize, host: &Host, hold: u32) -> Result<Cluster> {
    let (listener, uplink) = (replicas("standby"), host.uplink(BOT));
    start(
        nodes,
        &format!("{listener}\n{uplink}required = true\nhold = {hold}"),
    )
}

/// The reply needs the uplink, so it comes first.
fn talk(host: &Host, bot: &mut Component, body: &str) -> Result<()> {
    bot.send_message(USER, body)?;
    ensure!(host.receive()?.body() == body);
    host.send_message(USER, BOT, body)?;
    bot.receive_message(body).map(drop)
}

#[test]
fn contract_c7_u8_a_command_outlasts_a_restart_of_all_nodes_before_its_uplink_returns() -> Result<()>
{
    simulate!();
    for nodes in [&[0][..], &[0, 1, 2]] {
        let host = Host::start("")?;
        start_with_uplink(nodes.len(), &host, 60_000)?.run(|cluster| {
            let mut copy = Copy::start(cluster, nodes)?;
            let mut bot = copy.activated()?;
            talk(&host, &mut bot, "before")?;
            host.wait_for_probes()?;
            host.fail(HostFailure::Down);
            cluster.iter().try_for_each(|it| it.signal(Signal::TERM))?;
            for node in &mut cluster[..] {
                ensure!(node.wait_exit()?.success());
            }
            cluster.start_all()?;
            wait_for(&cluster[0], BOT, "role", &["active"])?;
            host.fail(HostFailure::None);
            talk(&host, &mut bot, "after")?;
            copy.has_not_started_again()
        })?;
    }
    Ok(())
}

#[test]
fn contract_u8_a_connector_waits_beyond_the_hold_for_a_server_that_starts_late() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    host.fail(HostFailure::Down);
    start_with_uplink(1, &host, 100)?.run(|cluster| {
        let connector = Connector::to(cluster, &[0])?;
        let address = connector.address();
        thread::scope(|scope| {
            let bot = scope.spawn(|| Component::connect(address, BOT));
            connector.wait_for_log("The uplink to the XMPP server is down")?;
            host.fail(HostFailure::None);
            let bot = bot.join().map_err(|_| anyhow::anyhow!("it panicked"));
            talk(&host, &mut bot??, "at last")
        })
    })
}

#[test]
fn contract_u8_a_login_waits_beyond_state_timeout_for_the_uplink() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    host.fail(HostFailure::Down);
    let keys = format!("state_timeout = 2000\n{}required = true", host.uplink(BOT));
    start(1, &keys)?.run(|cluster| {
        let address = cluster[0].config().spare;
        thread::scope(|scope| {
            let bot = scope.spawn(|| Component::connect(address, BOT));
            // A younger connection shows that `state_timeout` has passed.
            let mut silent = TcpStream::connect(cluster[0].config().spare)?;
            ensure!(io::read_to_string(&mut silent)?.contains("connection-timeout"));
            host.fail(HostFailure::None);
            let bot = bot.join().map_err(|_| anyhow::anyhow!("it panicked"));
            talk(&host, &mut bot??, "at last")
        })
    })
}

#[test]
fn contract_u8_the_servers_first_stanzas_wait_for_a_component_that_the_outage_has_kept_away()
-> Result<()> {
    simulate!();
    let host = Host::start("")?;
    let keys = format!(
        "hold = 3000\n{}required = true\nhold = 500",
        host.uplink(BOT)
    );
    start(1, &keys)?.run(|cluster| {
        let (port, mut other) = (cluster[0].config().spare, cluster[0].connect("other.test")?);
        holder(cluster)?;
        let mut bot = Component::connect(port, BOT)?;
        host.fail(HostFailure::Down);
        host.hang_up()?;
        bot.receive_stream_error("reset")?;
        other.send(&format!(
            "<message from='other.test' to='{BOT}' id='late'/>"
        ))?;
        other.receive_error("late", "remote-server-timeout", "wait")?;
        host.fail(HostFailure::None);
        host.wait_for(BOT, 2)?;
        host.send_message(USER, BOT, "written during the outage")?;
        holder(cluster)?;
        let mut bot = Component::connect(port, BOT)?;
        bot.receive_message("written during the outage").map(drop)
    })
}

#[test]
fn contract_c3_a_command_resumes_with_the_file_or_with_the_last_secret_that_worked() -> Result<()> {
    simulate!();
    start(1, &replicas("standby"))?.run(|cluster| {
        let mut copy = Copy::start(cluster, &[0])?;
        let mut bot = copy.activated()?;
        fs::write(copy.connector.password_file(), "rotated\n")?;
        let own = format!("password = '{SECRET}'");
        // First the node still has the old secret.
        for secret in [&own, "password = 'rotated'"] {
            cluster[0].edit(|text| text.replace(&own, secret))?;
            ensure!(cluster[0].terminate()?.success());
            cluster.start_all()?;
            bot.send_message(BOT, "still here")?;
            bot.receive_message("still here")?;
        }
        copy.has_not_started_again()
    })
}

#[test]
fn contract_s12_nodes_that_stop_together_deliver_or_bounce_what_the_server_has_sent() -> Result<()>
{
    simulate!();
    for count in [3, 5] {
        let host = Host::start("")?;
        start_with_uplink(count, &host, 60_000)?.run(|cluster| {
            holder(cluster)?;
            let mut bot = Component::connect(cluster[0].config().spare, BOT)?;
            talk(&host, &mut bot, "before")?;
            bot.close()?;
            cluster[1].wait_until_forgotten(BOT, TIMEOUT)?;
            host.send_message(USER, BOT, "waits")?;
            host.wait_for_probes()?;
            cluster.iter().try_for_each(|it| it.signal(Signal::TERM))?;
            let bounce = host.receive()?;
            ensure!(bounce.attribute("type") == "error", "{bounce:?}");
            for node in &mut cluster[..] {
                ensure!(node.wait_exit()?.success());
            }
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn contract_u7_u8_a_command_runs_and_its_stanzas_wait_while_a_silent_connection_is_kept()
-> Result<()> {
    simulate!();
    const HOLD: u32 = 1000;
    let host = Host::start("")?;
    start_with_uplink(3, &host, HOLD)?.run(|cluster| {
        let holder = holder(cluster)?;
        let others = [1, 2].map(|step| (holder + step) % 3);
        let mut copy = Copy::start(cluster, &others)?;
        let mut bot = copy.activated()?;
        talk(&host, &mut bot, "before")?;
        host.wait_for_probes()?;
        host.fail(HostFailure::Frozen);
        let (frozen_at, mut sent) = (now_ms()?, 0);
        let mut send_more = |bot: &mut Component| {
            sent += 20;
            (sent - 20..sent)
                .try_for_each(|number: u32| bot.send_message(USER, &number.to_string()))
        };
        send_more(&mut bot)?;
        expect(&cluster[holder], "uplink_down", &["stopped responding"])?;
        ensure!(down_since(&cluster[holder])? < frozen_at + 10_000);
        // The connector moves at least once, and ends on a node that has never seen the uplink open.
        for node in others {
            send_more(&mut bot)?;
            let early = bot.receive_within(Duration::from_millis(HOLD.into()) * 2)?;
            ensure!(early.is_none(), "{early:?}");
            cluster[node].terminate()?;
            cluster[node].start()?;
            cluster[node].wait_ready()?;
        }
        send_more(&mut bot)?;
        let status = cluster[others[0]].switchyard(&["status"])?;
        ensure!(
            status.code == 1 && status.stdout.contains("down"),
            "{status:?}"
        );
        host.fail(HostFailure::None);
        for number in 0..sent {
            let message = host.receive()?;
            ensure!(
                message.body() == number.to_string(),
                "{number}: {message:?}"
            );
        }
        talk(&host, &mut bot, "after")?;
        host.wait_for(BOT, 1)?;
        expect(&cluster[holder], "uplink_up", &["open", "open"])?;
        copy.has_not_started_again()
    })
}
