//! A command that hangs, starts slowly or never reads (contract B6).

use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use switchyard_tests::client::response;
use switchyard_tests::{Cluster, Component, SECRET, os};

use super::{BOT, Copy};
use crate::connector::fixture::start;
use crate::connector::pings::idle_write_and_close;

fn table() -> String {
    format!("[[component]]\ndomain = '{BOT}'\npassword = '{SECRET}'")
}

fn start_declared() -> Result<Cluster> {
    start(1, &table())
}

/// Replies to pings for `time`.
fn work(bot: &mut Component, time: Duration) -> Result<()> {
    let began = os::Instant::now();
    while began.elapsed() < time {
        let stanza = bot.receive_within(Duration::from_millis(100))?;
        if let Some(stanza) = stanza.filter(|it| it.name != "message") {
            ensure!(stanza.child("ping").is_some(), "{stanza:?}");
            bot.send(&response(&stanza, "result", ""))?;
        }
    }
    Ok(())
}

/// A sole command gets its first ping with its first stanza.
fn greet(bot: &mut Component, user: &mut Component) -> Result<()> {
    user.send_message(BOT, "hello")?;
    work(bot, Duration::from_millis(1500))
}

/// The command reads nothing for `seconds`. True if its connector has stopped it by then.
fn is_replaced_within(copy: &Copy, seconds: u64) -> bool {
    os::thread::sleep(Duration::from_secs(seconds));
    copy.connector.log().matches("got SIGTERM").count() == copy.runs
}

#[test]
fn contract_b6_a_command_that_blocks_after_each_start_ends_up_running() -> Result<()> {
    crate::simulated(|| {
        for (seconds, runs) in [(14, 1), (40, 2), (100, 3)] {
            start_declared()?.run(|cluster| {
                let mut copy = Copy::start(cluster, &[0])?;
                let mut user = cluster[0].connect("a.test")?;
                for run in 1..=runs {
                    let mut bot = copy.activated()?;
                    greet(&mut bot, &mut user)?;
                    ensure!(
                        is_replaced_within(&copy, seconds) == (run < runs),
                        "run {run}"
                    );
                    if run == runs {
                        // Once it has outlasted the doubled timeout, a hang takes 30 seconds again.
                        work(&mut bot, Duration::from_secs(25))?;
                        ensure!(!is_replaced_within(&copy, 28) && is_replaced_within(&copy, 6));
                    }
                }
                Ok(())
            })?;
        }
        Ok(())
    })
}

#[test]
fn contract_s11_a_sole_command_that_was_sent_no_stanza_is_sent_nothing() -> Result<()> {
    crate::simulated(|| {
        start_declared()?.run(|cluster| {
            let mut copy = Copy::start(cluster, &[0])?;
            idle_write_and_close(copy.activated()?, cluster)
        })
    })
}

#[test]
fn contract_b6_each_message_for_a_hung_command_with_a_full_socket_bounces_once() -> Result<()> {
    const MESSAGES: usize = 100;
    simulate!();
    // Either an operator kills it, or its connector gives up.
    for is_killed in [true, false] {
        start_declared()?.run(|cluster| {
            let (mut copy, mut user) = (Copy::start(cluster, &[0])?, cluster[0].connect("a.test")?);
            let mut bot = copy.activated()?;
            greet(&mut bot, &mut user)?;
            let body = "x".repeat(8000);
            for id in 0..MESSAGES {
                user.send(&format!(
                    "<message from='a.test' to='{BOT}' id='{id}'><body>{body}</body></message>"
                ))?;
            }
            if is_killed {
                ensure!(user.receive_within(Duration::from_secs(5))?.is_none());
                drop(bot);
                copy.signal_command(Signal::KILL)?;
            }
            let mut bounced = Vec::new();
            while let Some(bounce) = user.receive_within(Duration::from_secs(90))? {
                bounced.push(bounce.attribute("id").parse::<usize>()?);
            }
            bounced.sort_unstable();
            ensure!(bounced == Vec::from_iter(0..MESSAGES), "{bounced:?}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn contract_b6_a_command_that_fails_over_a_recent_ping_loses_no_message() -> Result<()> {
    simulate!();
    // With a delay, the connector has further pings and messages to bounce.
    for exit_delay in [Duration::ZERO, Duration::from_millis(300)] {
        start_declared()?.run(|cluster| {
            let (mut copy, mut user) = (Copy::start(cluster, &[0])?, cluster[0].connect("a.test")?);
            let mut bot = copy.activated()?;
            greet(&mut bot, &mut user)?;
            let messages = |ids: Range<usize>| {
                String::from_iter(
                    ids.map(|id| format!("<message from='a.test' to='{BOT}' id='{id}'/>")),
                )
            };
            user.send(&format!(
                "<presence from='a.test' to='{BOT}' id='presence'/>"
            ))?;
            user.send(&messages(0..40))?;
            while bot.receive()?.attribute("id") != "39" {}
            os::thread::sleep(Duration::from_millis(100));
            drop(bot);
            os::thread::sleep(exit_delay);
            let sent = if exit_delay.is_zero() { 40 } else { 80 };
            user.send(&messages(40..sent))?;
            os::thread::sleep(exit_delay);
            copy.signal_command(Signal::ALARM)?;
            let mut bounced = Vec::new();
            while let Some(bounce) = user.receive_within(Duration::from_secs(5))? {
                bounced.push(bounce.attribute("id").parse::<usize>()?);
            }
            bounced.sort_unstable();
            ensure!(bounced == Vec::from_iter(0..sent), "{bounced:?}");
            Ok(())
        })?;
    }
    Ok(())
}

/// A first run replies to a ping if it `replies`, and then fails. The next, on another node, is
/// silent. Returns whether that one is replaced.
fn is_silent_start_replaced(replies: bool) -> Result<bool> {
    let mut is_replaced = false;
    start(3, &table())?.run(|cluster| {
        let mut copies = [Copy::start(cluster, &[0])?, Copy::start(cluster, &[1])?];
        let mut bot = copies[0].activated()?;
        let ping = bot.receive()?;
        if replies {
            bot.send(&response(&ping, "result", ""))?;
        }
        // The time for which a standby's pings wait in its connector does not count.
        os::thread::sleep(Duration::from_secs(20));
        drop(bot);
        copies[0].signal_command(Signal::ALARM)?;
        let _silent = copies[1].activated()?;
        ensure!(!is_replaced_within(&copies[1], 28));
        is_replaced = is_replaced_within(&copies[1], 8);
        Ok(())
    })?;
    Ok(is_replaced)
}

#[test]
fn contract_b6_a_silent_start_is_hung_only_if_a_connector_reports_an_earlier_reply() -> Result<()> {
    crate::simulated(|| {
        ensure!(is_silent_start_replaced(true)? && !is_silent_start_replaced(false)?);
        Ok(())
    })
}
