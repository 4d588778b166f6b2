//! Pings, acknowledgements and probes while stalled pairs fill the memory budget (contract B6, U7).

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_listener::system::SocketOption;
use switchyard_tests::os::{Instant, TcpStream, mpsc, thread};
use switchyard_tests::simulation::Machine;
use switchyard_tests::{Cluster, Component, Host, HostFailure, Node, TIMEOUT, eventually, http};

use super::fixture::{Connector, add_listener};
use crate::simulated::simulated;

const BUDGET: u64 = 4 << 20;
const BOT: &str = "bot.host.test";
const USER: &str = "romeo@host.test";
/// Both `ping_timeout` and `write_timeout` of the listener on the spare port.
const SILENCE: Duration = Duration::from_secs(3);

fn start(uplink: &str) -> Result<Cluster> {
    let silence = SILENCE.as_millis();
    let keys = format!("ping_timeout = {silence}\nwrite_timeout = {silence}\n{uplink}");
    let mut cluster = Cluster::prepare(1)?;
    add_listener(&mut cluster, &keys)?;
    cluster[0].edit(|text| {
        text.replace("hold = ", "write_timeout = 86400000\nhold = ")
            .replace("[node]", &format!("[node]\nmax_outbox_bytes = {BUDGET}"))
    })?;
    cluster.start_all()?;
    Ok(cluster)
}

fn message(from: &str, to: &str, id: usize, size: usize) -> String {
    let body = "x".repeat(size);
    format!("<message from='{from}' to='{to}' id='{id}'><body>{body}</body></message>")
}

/// Stalls pairs that take the budget and then its loans, until their sockets are dropped.
fn fill_budget(node: &Node) -> Result<Vec<TcpStream>> {
    let mut sockets = Vec::new();
    for pair in 0..80 {
        sockets.extend(stall(node, pair, 60_000, 5)?);
    }
    eventually("the budget to be full", TIMEOUT, || {
        let held = http::metric(node.config().http, "switchyard_outbox_bytes")?;
        ensure!(held >= BUDGET, "{held} bytes are held");
        Ok(())
    })?;
    sockets.extend(stall(node, 80, 900_000, 1)?);
    Ok(sockets)
}

/// Sends `count` stanzas to a receiver that does not read, and waits until the first is routed.
fn stall(node: &Node, pair: usize, size: usize, count: usize) -> Result<[TcpStream; 2]> {
    let [from, to] = ["from", "to"].map(|end| format!("{end}{pair}.test"));
    let receiver = node.connect(&to)?.into_socket();
    receiver.set(SocketOption::ReceiveBuffer(64 * 1024))?;
    let mut sender = node.connect(&from)?;
    sender.send(&message(&from, &to, 0, size).repeat(count))?;
    receiver.set_read_timeout(Some(TIMEOUT))?;
    receiver.peek(&mut [0])?;
    Ok([receiver, sender.into_socket()])
}

/// Replies to pings for `time`, and returns the number of other stanzas.
fn reply_for(bot: &mut Component, time: Duration) -> Result<usize> {
    let (end, mut others) = (Instant::now() + time, 0);
    while Instant::now() < end {
        match bot.receive_within(Duration::from_millis(50))? {
            Some(ping) if ping.name == "iq" => {
                bot.send(&format!(
                    "<iq type='result' id='{}'/>",
                    ping.attribute("id")
                ))?;
            }
            Some(other) => {
                ensure!(other.name == "message", "{other:?}");
                others += 1;
            }
            None => {}
        }
    }
    Ok(others)
}

/// Runs `work` while `bot` replies to pings.
fn while_replying<T: Send>(
    bot: &mut Component,
    work: impl FnOnce() -> Result<T> + Send,
) -> Result<T> {
    thread::scope(|scope| {
        let working = scope.spawn(work);
        while !working.is_finished() {
            reply_for(bot, Duration::from_millis(100))?;
        }
        working.join().ok().context("the thread panicked")?
    })
}

fn wait_for_memory(has_connector: bool) -> Result<()> {
    start("")?.run(|cluster| {
        let (node, connector) = (&cluster[0], Connector::to(cluster, &[0])?);
        let mut users = node.connect("users.test")?;
        let mut bot = match has_connector {
            true => connector.connect(BOT)?,
            false => Component::connect(node.config().spare, BOT)?,
        };
        reply_for(&mut bot, SILENCE / 2)?;
        let stalled = while_replying(&mut bot, || fill_budget(node))?;
        bot.send(&message(BOT, "users.test", 1, 100_000))?;
        // Its acknowledgement waits behind the large stanza too.
        users.send_message(BOT, "meanwhile")?;
        ensure!(reply_for(&mut bot, SILENCE * 3)? == 1);
        let early = users.receive_within(Duration::from_millis(1))?;
        ensure!(early.is_none(), "the stanza did not wait");
        drop(stalled);
        let stanza = while_replying(&mut bot, || users.receive())?;
        ensure!(
            stanza.body().len() == 100_000,
            "{:?}",
            stanza.stanza_error()
        );
        Ok(())
    })
}

#[test]
fn contract_b6_replies_behind_a_stanza_that_waits_for_memory_are_not_missing() -> Result<()> {
    simulate!();
    wait_for_memory(false)
}

#[test]
fn contract_b6_a_connector_whose_stanza_waits_for_memory_keeps_its_connection() -> Result<()> {
    simulate!();
    wait_for_memory(true)
}

/// Expects one bounce for each id below `count`, in any order.
fn expect_bounces(sender: &mut Component, count: usize) -> Result<()> {
    let mut open: BTreeSet<_> = (0..count).map(|it| it.to_string()).collect();
    while !open.is_empty() {
        let bounce = sender.receive();
        let bounce = bounce.with_context(|| format!("{} stanzas have vanished", open.len()))?;
        ensure!(bounce.stanza_error() == Some(("remote-server-timeout", "wait")));
        ensure!(open.remove(bounce.attribute("id")), "{bounce:?}");
    }
    Ok(())
}

#[test]
fn contract_b6_the_stanzas_of_a_hung_instance_bounce_while_the_budget_is_full() -> Result<()> {
    simulate!();
    start("")?.run(|cluster| {
        let node = &cluster[0];
        let mut users = node.connect("users.test")?;
        let mut bot = Component::connect(node.config().spare, BOT)?;
        reply_for(&mut bot, SILENCE / 2)?;
        let _stalled = while_replying(&mut bot, || fill_budget(node))?;
        users.send(&message("users.test", BOT, 0, 40_000))?;
        expect_bounces(&mut users, 1)
    })
}

#[test]
fn contract_u7_unconfirmed_stanzas_bounce_while_the_budget_is_full() -> Result<()> {
    simulate!();
    const COUNT: usize = 100;
    let host = Host::start("")?;
    start(&host.uplink(BOT))?.run(|cluster| {
        let mut bot = cluster[0].connect(BOT)?;
        host.wait_for(BOT, 1)?;
        host.wait_for_probes()?;
        let _stalled = fill_budget(&cluster[0])?;
        host.fail(HostFailure::Discarding);
        for id in 0..COUNT {
            bot.send(&message(BOT, USER, id, 2000))?;
        }
        // The writer has taken them all or has paused, and TCP has acknowledged what it wrote.
        ensure!(bot.receive_within(SILENCE)?.is_none());
        host.fail(HostFailure::Down);
        host.hang_up()?;
        expect_bounces(&mut bot, COUNT)
    })
}

#[test]
fn contract_u7_probes_behind_a_stanza_that_waits_for_memory_are_not_missing() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host.uplink(BOT))?.run(|cluster| {
        let mut bot = cluster[0].connect(BOT)?;
        host.wait_for(BOT, 1)?;
        host.wait_for_probes()?;
        let stalled = fill_budget(&cluster[0])?;
        host.send(BOT, &message(USER, BOT, 0, 100_000))?;
        // Longer than a silent server gets.
        let early = bot.receive_within(Duration::from_secs(32))?;
        ensure!(early.is_none(), "the stanza did not wait");
        ensure!(!cluster[0].log().contains("stopped responding"));
        drop(stalled);
        ensure!(bot.receive()?.body().len() == 100_000);
        host.wait_for(BOT, 1)
    })
}

/// Their last TCP windows stay open, so only the budget stops the writers.
#[test]
fn contract_g3_receivers_on_a_dead_host_stay_within_the_memory_bound() -> Result<()> {
    const RECEIVERS: u64 = 100;
    const STANZA: usize = 4000;
    simulated(|| {
        start("")?.run(|cluster| {
            let (node, machine) = (&cluster[0], Machine::named("receivers"));
            let names = || (0..RECEIVERS).map(|number| format!("to{number}.test"));
            let (address, (connected, until_connected)) =
                (node.config().components[0], mpsc::channel());
            let _process = machine.spawn("receivers", move || {
                let all: Result<Vec<_>> = names()
                    .map(|name| Component::connect(address, &name))
                    .collect();
                let _sent = connected.send(all.is_ok());
                thread::sleep(TIMEOUT);
                0
            });
            ensure!(until_connected.recv_timeout(TIMEOUT)?);
            machine.power_off();
            let mut sender = node.connect("from.test")?;
            for id in 0..30 {
                for to in names() {
                    sender.send(&message("from.test", &to, id, STANZA))?;
                }
            }
            sender.send_message("from.test", "last")?;
            while sender.receive()?.attribute("id") != "last" {}
            let held = http::metric(node.config().http, "switchyard_outbox_bytes")?;
            let bound = BUDGET + RECEIVERS * (17 * 1024 + STANZA as u64);
            ensure!((BUDGET / 4..bound).contains(&held), "{held} bytes are held");
            Ok(())
        })
    })
}
