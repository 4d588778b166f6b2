//! A command that does not survive a ping (contract B6).

use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use rustix::process::Signal;
use switchyard_tests::client::response;
use switchyard_tests::{Cluster, Component, SECRET, os};

use super::{BOT, Copy};
use crate::connector::fixture::{start, talk};

const SPARED: &str = "disconnects when it is pinged";

fn table() -> String {
    format!("[[component]]\ndomain = '{BOT}'\npassword = '{SECRET}'")
}

fn start_declared() -> Result<Cluster> {
    start(1, &table())
}

/// Takes messages from `user`, a second apart, until a ping comes. The last message is under way.
fn read_until_ping(bot: &mut Component, user: &mut Component) -> Result<()> {
    for _ in 0..10 {
        let stanza = bot.receive()?;
        if stanza.child("ping").is_some() {
            return Ok(());
        }
        ensure!(stanza.body() == "hello", "{stanza:?}");
        bot.send_message(user.domain(), "reply")?;
        user.receive_message("reply")?;
        user.receive_within(Duration::from_secs(1))?;
        user.send_message(BOT, "hello")?;
    }
    bail!("no ping")
}

fn talk_for_a_while(bot: &mut Component, user: &mut Component) -> Result<()> {
    for _ in 0..3 {
        talk(bot, user, "spared")?;
        ensure!(bot.receive_within(Duration::from_secs(5))?.is_none());
    }
    Ok(())
}

/// Runs commands that fail on a ping, while `user` sends 40 messages. Returns the number of failures.
fn run_brittle(
    copies: &mut [Copy],
    user: &mut Component,
    [close_ms, exit_ms]: [u64; 2],
) -> Result<usize> {
    const STEP: Duration = Duration::from_millis(50);
    let (mut bot, mut failures) = (None::<(usize, Component)>, 0);
    let mut replies = Vec::new();
    for step in 0..1200 {
        if step % 15 == 0 && step < 600 {
            user.send_message(BOT, &(step / 15).to_string())?;
        }
        if let Some(stanza) = user.receive_within(STEP)? {
            ensure!(stanza.stanza_error().is_none(), "{stanza:?}");
            replies.push(stanza.body().parse::<usize>()?);
        }
        let started = copies.iter().position(|copy| copy.pids().len() > copy.runs);
        if let Some(index) = started.filter(|_| step % 10 == 9) {
            bot = Some((index, copies[index].activated()?));
        }
        while let Some((index, running)) = &mut bot
            && let Some(stanza) = running.receive_within(STEP / 10)?
        {
            if stanza.child("ping").is_none() {
                running.send_message(user.domain(), stanza.body())?;
                continue;
            }
            let copy = &copies[*index];
            os::thread::sleep(Duration::from_millis(close_ms));
            (bot, failures) = (None, failures + 1);
            os::thread::sleep(Duration::from_millis(exit_ms));
            copy.signal_command(Signal::ALARM)?;
        }
    }
    ensure!(replies == Vec::from_iter(0..40), "{replies:?}");
    Ok(failures)
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_b6_a_command_that_exits_on_a_ping_costs_no_message() -> Result<()> {
    simulate!();
    let setups: [&[usize]; 3] = [&[0], &[0, 0], &[0, 1]];
    for (nodes, delays) in setups
        .into_iter()
        .flat_map(|it| [(it, [0, 0]), (it, [600, 1500])])
    {
        start(3, &table())?.run(|cluster| {
            let copies = nodes.iter().map(|node| Copy::start(cluster, &[*node]));
            let mut copies = copies.collect::<Result<Vec<_>>>()?;
            let mut user = cluster[2].connect("a.test")?;
            let failures = run_brittle(&mut copies, &mut user, delays)?;
            ensure!((2..=2 * nodes.len()).contains(&failures), "{failures}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn contract_b6_a_command_that_fails_at_each_start_gets_one_more_before_its_standby() -> Result<()> {
    simulate!();
    start_declared()?.run(|cluster| {
        let (mut first, mut standby) = (Copy::start(cluster, &[0])?, Copy::start(cluster, &[0])?);
        let mut user = cluster[0].connect("a.test")?;
        ensure!(user.receive_within(Duration::from_secs(2))?.is_none());
        for _ in 0..2 {
            let bot = first.activated()?;
            ensure!(user.receive_within(Duration::from_millis(50))?.is_none());
            drop(bot);
            first.signal_command(Signal::ALARM)?;
        }
        standby.next_run(true)?;
        first.has_not_started_again()
    })
}

#[test]
fn contract_b6_a_command_that_reconnects_after_a_ping_gets_none_after_two() -> Result<()> {
    simulate!();
    start_declared()?.run(|cluster| {
        let (mut copy, mut user) = (Copy::start(cluster, &[0])?, cluster[0].connect("a.test")?);
        let mut bot = copy.activated()?;
        user.send_message(BOT, "hello")?;
        for _ in 0..2 {
            read_until_ping(&mut bot, &mut user)?;
            bot.close()?;
            bot = copy.connector.connect(BOT)?;
        }
        bot.receive_message("hello")?;
        cluster[0].wait_for_log(SPARED)?;
        talk_for_a_while(&mut bot, &mut user)?;
        copy.has_not_started_again()
    })
}

#[test]
fn contract_b6_a_command_that_crashed_at_its_start_is_still_replaced_when_it_hangs() -> Result<()> {
    simulate!();
    start_declared()?.run(|cluster| {
        let (mut copy, mut user) = (Copy::start(cluster, &[0])?, cluster[0].connect("a.test")?);
        for _ in 0..3 {
            copy.next_run(true)?;
            user.send_message(BOT, "hello")?;
            let bot = copy.connector.connect(BOT)?;
            user.receive_within(Duration::from_millis(100))?;
            drop(bot);
            copy.signal_command(Signal::KILL)?;
        }
        let mut bot = copy.activated()?;
        let ping = loop {
            let stanza = bot.receive()?;
            if stanza.child("ping").is_some() {
                break stanza;
            }
        };
        bot.send(&response(&ping, "result", ""))?;
        copy.next_run(true)?;
        ensure!(!cluster[0].log().contains(SPARED));
        Ok(())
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
            let ping = bot.receive()?;
            bot.send(&response(&ping, "result", ""))?;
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
            let ping = bot.receive()?;
            bot.send(&response(&ping, "result", ""))?;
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

/// A first run replies to its first ping after `delay`, and then fails. All later ones stay silent.
/// Returns how often each of two copies has run.
fn runs_after_a_first_reply(delay: Duration) -> Result<[usize; 2]> {
    let mut runs = [0; 2];
    start(3, &table())?.run(|cluster| {
        let mut copies = [Copy::start(cluster, &[0])?, Copy::start(cluster, &[1])?];
        let mut bot = copies[0].activated()?;
        let ping = bot.receive()?;
        os::thread::sleep(delay);
        bot.send(&response(&ping, "result", ""))?;
        os::thread::sleep(Duration::from_secs(1));
        drop(bot);
        copies[0].signal_command(Signal::ALARM)?;
        let mut silent = Vec::new();
        for _ in 0..90 {
            os::thread::sleep(Duration::from_secs(1));
            for copy in copies
                .iter_mut()
                .filter(|copy| copy.pids().len() > copy.runs)
            {
                silent.push(copy.activated()?);
            }
        }
        runs = copies.map(|copy| copy.runs);
        Ok(())
    })?;
    Ok(runs)
}

#[test]
fn contract_b6_a_standby_whose_last_run_replied_replaces_a_silent_start_once() -> Result<()> {
    crate::simulated(|| {
        let runs = runs_after_a_first_reply(Duration::from_secs(1))?;
        ensure!(runs == [2, 1], "{runs:?}");
        Ok(())
    })
}

#[test]
fn contract_b6_a_program_that_is_known_to_load_slowly_is_not_replaced() -> Result<()> {
    crate::simulated(|| {
        let runs = runs_after_a_first_reply(Duration::from_secs(6))?;
        ensure!(runs == [1, 1], "{runs:?}");
        Ok(())
    })
}
