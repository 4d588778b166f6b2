//! A command that does not survive a ping (contract B6).

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use rustix::process::Signal;
use switchyard_tests::client::response;
use switchyard_tests::{Cluster, Component, SECRET};

use super::{BOT, Copy};
use crate::connector::fixture::{start, talk};

const SPARED: &str = "disconnects when it is pinged";

fn start_declared() -> Result<Cluster> {
    let table = format!("[[component]]\ndomain = '{BOT}'\npassword = '{SECRET}'");
    start(1, &table)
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

#[test]
fn contract_b6_a_command_that_exits_on_a_ping_gets_none_after_two_runs() -> Result<()> {
    simulate!();
    start_declared()?.run(|cluster| {
        let (mut copy, mut user) = (Copy::start(cluster, &[0])?, cluster[0].connect("a.test")?);
        for _ in 0..2 {
            copy.next_run(true)?;
            user.send_message(BOT, "hello")?;
            user.receive_within(Duration::from_secs(2))?;
            let mut bot = copy.connector.connect(BOT)?;
            read_until_ping(&mut bot, &mut user)?;
            drop(bot);
            copy.signal_command(Signal::KILL)?;
            // It goes to the next run, or bounces.
            if let Some(bounce) = user.receive_within(Duration::from_secs(8))? {
                ensure!(bounce.stanza_error().is_some());
                continue;
            }
            ensure!(cluster[0].log().contains(SPARED), "the message is lost");
            let mut bot = copy.activated()?;
            bot.receive_message("hello")?;
            return talk_for_a_while(&mut bot, &mut user);
        }
        talk_for_a_while(&mut copy.activated()?, &mut user)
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
