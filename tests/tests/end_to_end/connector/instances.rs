//! A resumed instance keeps its role, its share, its iq responses and its grants.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use switchyard_tests::{Component, Host, TIMEOUT, eventually};

use super::fixture::{Connector, replicas, start, talk, wait_for};
use crate::uplinks::holder;

const BOT: &str = "bot.host.test";
const USERS: usize = 40;

/// Sends one message per user, and returns the users whose message reaches the first instance.
fn share_of_first(
    sender: &mut Component,
    instances: &mut [Component; 2],
) -> Result<BTreeSet<String>> {
    for user in 0..USERS {
        sender.send(&format!("<message from='{user}@user.test' to='{BOT}'/>"))?;
    }
    let mut shares = [BTreeSet::new(), BTreeSet::new()];
    eventually("all messages", TIMEOUT, || {
        for (instance, share) in instances.iter_mut().zip(&mut shares) {
            while let Some(stanza) = instance.receive_within(Duration::from_millis(1))? {
                share.insert(stanza.attribute("from").to_owned());
            }
        }
        ensure!(shares[0].len() + shares[1].len() == USERS, "{shares:?}");
        Ok(())
    })?;
    Ok(std::mem::take(&mut shares[0]))
}

#[test]
fn the_role_the_share_and_iq_responses_survive_a_restart_and_a_kill() -> Result<()> {
    simulate!();
    for policy in ["standby", "sender"] {
        start(3, &replicas(policy))?.run(|cluster| {
            let connector = Connector::to(cluster, &[0, 1])?;
            let first = connector.connect_to_first(BOT)?;
            let mut instances = [first, Component::connect(cluster[2].config().spare, BOT)?];
            let mut user = cluster[2].connect("user.test")?;
            wait_for(&cluster[0], BOT, "node", &["node1", "node3"])?;
            let before = share_of_first(&mut user, &mut instances)?;
            ensure!(!before.is_empty() && (before.len() == USERS) == (policy == "standby"));
            for victim in [0, 1] {
                let request = "<ping xmlns='urn:xmpp:ping'/>";
                instances[0].send(&format!(
                    "<iq type='get' id='1' from='{BOT}' to='user.test'>{request}</iq>"
                ))?;
                let id = user.receive()?.attribute("id").to_owned();
                // The restart takes long enough for the node to acknowledge the request.
                match victim {
                    0 => ensure!(cluster[0].terminate()?.success()),
                    _ => cluster.start_all().map(|()| cluster[1].kill())?,
                }
                wait_for(
                    &cluster[2],
                    BOT,
                    "node",
                    &[["node2", "node1"][victim], "node3"],
                )?;
                user.send(&format!(
                    "<iq type='result' id='{id}' from='user.test' to='{BOT}'/>"
                ))?;
                let response = instances[0].receive()?;
                let found = ["type", "id"].map(|it| response.attribute(it));
                ensure!(found == ["result", "1"], "{response:?}");
                ensure!(share_of_first(&mut user, &mut instances)? == before);
            }
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn a_component_whose_role_has_gone_is_disconnected() -> Result<()> {
    simulate!();
    let keys = "conflict_behaviour = 'share'\nbalance = 'standby'\nhold = 500";
    start(3, keys)?.run(|cluster| {
        let connector = Connector::to(cluster, &[0, 1, 2])?;
        let mut active = connector.connect_to_first(BOT)?;
        let mut standby = Component::connect(cluster[2].config().spare, BOT)?;
        let mut user = cluster[2].connect("user.test")?;
        connector.signal(Signal::STOP)?;
        ensure!(cluster[0].terminate()?.success());
        eventually("the standby to take over", TIMEOUT, || {
            user.send_message(BOT, "anyone")?;
            ensure!(
                standby
                    .receive_within(Duration::from_millis(200))?
                    .is_some()
            );
            Ok(())
        })?;
        connector.signal(Signal::CONT)?;
        active.receive_stream_error("conflict")?;
        Ok(())
    })
}

#[test]
fn the_standby_takes_over_without_a_hold_when_the_component_or_connector_ends() -> Result<()> {
    simulate!();
    let keys = "conflict_behaviour = 'share'\nbalance = 'standby'\nhold = 600000";
    start(1, keys)?.run(|cluster| {
        let mut connector = Connector::to(cluster, &[0])?;
        let mut user = cluster[0].connect("user.test")?;
        let (mut dying, mut second) = (connector.connect(BOT)?, connector.connect(BOT)?);
        let mut third = Component::connect(cluster[0].config().spare, BOT)?;
        dying.send_message("user.test", "last words")?;
        dying.send("<message><bo")?;
        drop(dying);
        user.receive_message("last words")?;
        wait_for(&cluster[0], BOT, "role", &["active", "standby"])?;
        talk(&mut user, &mut second, "second")?;
        connector.signal(Signal::HUP)?;
        talk(&mut user, &mut second, "after SIGHUP")?;
        connector.signal(Signal::TERM)?;
        second.receive_stream_error("system-shutdown")?;
        drop(second);
        ensure!(connector.wait_exit()?.success());
        talk(&mut user, &mut third, "third")
    })
}

#[test]
fn grants_and_initial_presence_arrive_once_while_component_and_uplink_move() -> Result<()> {
    simulate!();
    let host = Host::start(&format!(
        "<message from='host.test' to='{BOT}'><privilege xmlns='urn:xmpp:privilege:2'>\
         <perm access='presence' type='roster'/></privilege></message>\
         <presence from='romeo@host.test/a' to='{BOT}'/>"
    ))?;
    start(3, &format!("hold = 30000\n{}", host.uplink(BOT)))?.run(|cluster| {
        let first = holder(cluster)?;
        let connector = Connector::to(cluster, &[first, (first + 1) % 3])?;
        let mut bot = connector.connect_to_first(BOT)?;
        ensure!(bot.receive()?.child("privilege").is_some());
        ensure!(bot.receive()?.name == "presence");
        ensure!(cluster[first].terminate()?.success());
        ensure!(holder(cluster)? != first);
        host.send_message("romeo@host.test", BOT, "next")?;
        bot.receive_message("next").map(drop)
    })
}
