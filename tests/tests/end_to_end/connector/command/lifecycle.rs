//! When a command starts and stops, while all nodes are reachable.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use switchyard_tests::os::thread;
use switchyard_tests::{Component, SECRET, TIMEOUT, eventually};

use super::{BOT, Copy, wait_until_none_runs};
use crate::connector::fixture::{Connector, replicas, start, talk, wait_for};

#[test]
fn contract_c7_only_the_active_copy_runs_and_its_exit_promotes_the_standby() -> Result<()> {
    simulate!();
    start(1, &replicas("standby"))?.run(|cluster| {
        let mut user = cluster[0].connect("user.test")?;
        let (mut first, mut second) = (Copy::start(cluster, &[0])?, Copy::start(cluster, &[0])?);
        first.next_run(true)?;
        user.send_message(BOT, "early")?;
        second.connector.refuses(BOT, SECRET, "conflict")?;
        let mut bot = first.connector.connect(BOT)?;
        bot.receive_message("early")?;
        first.connector.refuses(BOT, SECRET, "conflict")?;
        talk(&mut user, &mut bot, "first")?;
        second.has_not_started_again()?;

        bot.send_message("user.test", "last words")?;
        drop(bot);
        first.signal_command(Signal::KILL)?;
        user.receive_message("last words")?;
        talk(&mut user, &mut second.activated()?, "second")?;
        first.connector.wait_for_log("SIGKILL")?;
        wait_for(&cluster[0], BOT, "role", &["active", "standby"])?;
        first.has_not_started_again()
    })
}

#[test]
fn contract_j4_messages_wait_for_the_replayed_join_while_a_command_starts_slowly() -> Result<()> {
    simulate!();
    const MUC: &str = "http://jabber.org/protocol/muc";
    let (amy, room) = ("amy@user.test/r", format!("room@{BOT}"));
    let join = format!("<presence from='{amy}' to='{room}/amy'><x xmlns='{MUC}'/></presence>");
    let joined = format!(
        "<presence from='{room}/amy' to='{amy}'><x xmlns='{MUC}#user'><status code='110'/></x></presence>"
    );
    let message = |from, body| {
        format!("<message type='groupchat' from='{from}' to='{room}'><body>{body}</body></message>")
    };
    start(1, &(replicas("standby") + "\nrejoin = true"))?.run(|cluster| {
        let mut user = cluster[0].connect("user.test")?;
        let (mut first, mut second) = (Copy::start(cluster, &[0])?, Copy::start(cluster, &[0])?);
        let mut service = first.activated()?;
        user.send(&join)?;
        service.receive()?;
        service.send(&joined)?;
        user.receive()?;
        drop(service);
        first.signal_command(Signal::KILL)?;
        second.next_run(true)?;

        user.send(&message(amy, "held"))?;
        thread::sleep(Duration::from_secs(3));
        user.send(&message("bob@user.test/r", "not an occupant"))?;
        let mut service = second.connector.connect(BOT)?;
        let mut awaited = vec![("presence", ""), ("message", "not an occupant")];
        while !awaited.is_empty() {
            let stanza = service.receive()?;
            let seen = (&*stanza.name, stanza.body());
            ensure!(seen.0 == "iq" || awaited.contains(&seen), "{stanza}");
            awaited.retain(|it| *it != seen);
        }
        service.send(&joined)?;
        service.receive_message("held").map(drop)
    })
}

#[test]
fn a_command_keeps_its_instance_when_it_reconnects() -> Result<()> {
    simulate!();
    start(1, &replicas("standby"))?.run(|cluster| {
        let mut user = cluster[0].connect("user.test")?;
        let (mut copy, standby) = (Copy::start(cluster, &[0])?, Copy::start(cluster, &[0])?);
        copy.activated()?.close()?;
        user.send_message(BOT, "meanwhile")?;
        let mut bot = copy.connector.connect(BOT)?;
        bot.receive_message("meanwhile")?;
        bot.send("<message><bo")?;
        drop(bot);
        let mut bot = copy.connector.connect(BOT)?;
        bot.send("<a></b>")?;
        bot.receive_stream_error("not-well-formed")?;

        let bot = Component::open(
            copy.connector.address(),
            BOT,
            " xml:lang='de' xmlns:x='urn:x'",
        )?;
        let mut bot = bot.authenticate(SECRET)?;
        bot.send(&format!(
            "<message from='{BOT}' to='user.test'><x:y/></message>"
        ))?;
        let stanza = user.receive()?;
        ensure!(stanza.child("y").context("no payload")?.namespace == "urn:x");
        ensure!(stanza.attribute("{http://www.w3.org/XML/1998/namespace}lang") == "de");
        talk(
            &mut user,
            &mut copy.connector.connect("other.test")?,
            "another domain",
        )?;
        copy.has_not_started_again()?;
        standby.has_not_started_again()
    })
}

#[test]
fn contract_c7_sigterm_drains_and_the_standby_waits_for_the_exit() -> Result<()> {
    simulate!();
    start(1, &replicas("standby"))?.run(|cluster| {
        let mut user = cluster[0].connect("user.test")?;
        let (mut old, mut new) = (Copy::start(cluster, &[0])?, Copy::start(cluster, &[0])?);
        let mut bot = old.activated()?;
        let request = "<ping xmlns='urn:xmpp:ping'/>";
        bot.send(&format!(
            "<iq type='get' id='1' from='{BOT}' to='user.test'>{request}</iq>"
        ))?;
        let id = user.receive()?.attribute("id").to_owned();
        old.connector.signal(Signal::TERM)?;
        wait_for(&cluster[0], BOT, "role", &["draining", "active"])?;
        user.send_message(BOT, "during the drain")?;
        user.send(&format!(
            "<iq type='result' id='{id}' from='user.test' to='{BOT}'/>"
        ))?;
        ensure!(bot.receive()?.attribute("id") == "1");

        old.connector.wait_for_log("got SIGTERM\n")?;
        bot.send_message("user.test", "shutdown notice")?;
        let mut bot = new.activated()?;
        bot.receive_message("during the drain")?;
        talk(&mut user, &mut bot, "new")?;
        ensure!(old.connector.wait_exit()?.success());
        Ok(())
    })
}

#[test]
fn a_suspended_command_is_killed_and_restarted_when_its_instance_ends() -> Result<()> {
    simulate!();
    start(1, &replicas("standby"))?.run(|cluster| {
        let mut user = cluster[0].connect("user.test")?;
        let mut copy = Copy::start(cluster, &[0])?;
        let _bot = copy.activated()?;
        copy.signal_command(Signal::STOP)?;
        cluster[0].query(&["components", "disconnect", BOT])?;
        talk(&mut user, &mut copy.activated()?, "again")
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn a_command_that_cannot_start_or_never_connects_gives_up_the_role() -> Result<()> {
    start(1, &replicas("standby"))?.run(|cluster| {
        let (node, mut user) = (cluster[0].config().spare, cluster[0].connect("user.test")?);
        let missing = Connector::start([node], &["--domain", BOT, "--", "./missing"])?;
        missing.wait_for_log("Cannot start the command")?;
        missing.wait_for_log("./missing: No such file")?;
        let failing = Connector::start([node], &["--domain", BOT, "--", "false"])?;
        failing.wait_for_log("delay_ms=1000")?;
        let mut silent = Copy::start_with(cluster, [node], "8")?;
        silent.next_run(true)?;
        user.send(&format!(
            "<message id='waits' from='user.test' to='{BOT}'/>"
        ))?;
        let mut good = Copy::start(cluster, &[0])?;
        silent
            .connector
            .wait_for_log("has not connected within --timeout")?;
        user.receive_error("waits", "remote-server-timeout", "wait")?;
        talk(&mut user, &mut good.activated()?, "good")
    })
}

#[test]
fn every_copy_runs_under_the_other_policies() -> Result<()> {
    simulate!();
    for policy in ["local", "sender", "recipient"] {
        start(1, &replicas(policy))?.run(|cluster| {
            let mut copies = [Copy::start(cluster, &[0])?, Copy::start(cluster, &[0])?];
            for copy in &mut copies {
                copy.next_run(false)?;
            }
            drop(copies);
            wait_until_none_runs(cluster)
        })?;
    }
    Ok(())
}

#[test]
fn without_share_the_second_copy_waits_for_the_name() -> Result<()> {
    simulate!();
    for keys in ["", "balance = 'standby'"] {
        start(1, keys)?.run(|cluster| {
            let mut user = cluster[0].connect("user.test")?;
            let (mut first, mut second) =
                (Copy::start(cluster, &[0])?, Copy::start(cluster, &[0])?);
            talk(&mut user, &mut first.activated()?, "first")?;
            second.connector.wait_for_log("conflict")?;
            second.has_not_started_again()?;
            first.connector.signal(Signal::TERM)?;
            second.next_run(!keys.is_empty())?;
            let mut bot = eventually("a connection", TIMEOUT, || second.connector.connect(BOT))?;
            talk(&mut user, &mut bot, "second")
        })?;
    }
    Ok(())
}
