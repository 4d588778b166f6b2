//! The third of three nodes misses the reloads (contract L6).

use anyhow::{Result, ensure};
use switchyard_tests::{
    Cluster, Component, Listener, Node, SECRET, SERVED_HOST, TIMEOUT, eventually,
};

use super::{IRC, SMS, log_in, reload, start, table};

pub(super) const KEYS: &str = "ping_timeout = 'infinity'\nhold = 60000";

fn reload_most(cluster: &Cluster, old: &str, new: &str) -> Result<()> {
    cluster[..2]
        .iter()
        .try_for_each(|node| reload(node, old, new))
}

pub(super) fn refuses(node: &Node, name: &str, attributes: &str, secret: &str) -> Result<()> {
    let opened = Component::open(node.listener(Listener::KickOld), name, attributes)?;
    opened
        .send_digest(secret)?
        .receive_stream_error("not-authorized")
        .map(drop)
}

/// Logs in as soon as the table has lost an instance with another policy.
pub(super) fn succeed(node: &Node, domain: &str, secret: &str) -> Result<Component> {
    eventually("a login", TIMEOUT, || {
        log_in(node.listener(Listener::Disconnect), domain, secret)
    })
}

#[test]
fn contract_l6_a_name_that_most_nodes_declare_is_reserved_on_all() -> Result<()> {
    simulate!();
    start(3, &format!("password = '{SECRET}'\ncheck_from = false\n"))?.run(|cluster| {
        let (mut squatter, mut moving) = (cluster[2].connect(IRC)?, cluster[2].connect(SMS)?);
        let mut user = log_in(cluster[2].config().spare, "user.test", SECRET)?;
        let tables = table(IRC, "'own'", KEYS)
            + &table(SMS, &format!("'{SECRET}'"), KEYS)
            + &table(&format!("chat.{SERVED_HOST}"), "'own'", KEYS);
        reload(&cluster[0], "", &tables)?;
        user.send_message(IRC, "one node reserves nothing")?;
        squatter.receive_message("one node reserves nothing")?;
        reload(&cluster[1], "", &tables)?;
        squatter.receive_stream_error("reset")?;
        refuses(&cluster[2], IRC, "", SECRET)?;
        refuses(&cluster[2], "chat", " is_subdomain='true'", SECRET)?;
        user.send(&format!("<presence id='p' from='a@{IRC}' to='{SMS}'/>"))?;
        user.receive_error("p", "bad-request", "modify")?;
        user.send_message(SMS, "it has the declared secret")?;
        moving.receive_message("it has the declared secret")?;
        let chat = format!("chat.{SERVED_HOST}");
        user.send_message(&chat, "held")?;
        succeed(&cluster[0], &chat, "own")?.receive_message("held")?;
        let mut owner = succeed(&cluster[0], IRC, "own")?;
        user.send_message(IRC, "for the owner")?;
        owner.receive_message("for the owner")?;
        cluster[0].wait_for_log(&format!("node3 lacks {chat}, {IRC}, {SMS}."))?;

        // It learns of a name that was declared in its absence, from one node, before any login.
        cluster[2].kill();
        reload_most(cluster, "", &table("late.test", "'own'", KEYS))?;
        for node in &cluster[..2] {
            succeed(node, "late.test", "own")?.close()?;
        }
        cluster[1].kill();
        cluster[2].start()?;
        let is_admitted = eventually("a decision", TIMEOUT, || {
            match cluster[2].connect("late.test") {
                Err(error) if !format!("{error:#}").contains("not-authorized") => Err(error),
                outcome => Ok(outcome.is_ok()),
            }
        })?;
        ensure!(!is_admitted, "the restarted node gave the name away");
        Ok(())
    })
}

#[test]
fn contract_l6_a_stale_node_follows_a_rotation_a_new_policy_and_a_removal() -> Result<()> {
    simulate!();
    let both = table(IRC, "['new', 'old']", KEYS);
    start(3, &both)?.run(|cluster| {
        let stale = &cluster[2];
        let (mut old, mut new) = (succeed(stale, IRC, "old")?, succeed(stale, IRC, "new")?);
        let rotated = table(IRC, "'new'", KEYS);
        reload_most(cluster, &both, &rotated)?;
        old.receive_stream_error("reset")?;
        refuses(stale, IRC, "", "old")?;
        let mut user = stale.connect("user.test")?;
        user.send_message(IRC, "rotated")?;
        new.receive_message("rotated")?;

        let balanced = format!("{rotated}balance = 'sender'\n");
        reload_most(cluster, &rotated, &balanced)?;
        new.receive_stream_error("reset")?;
        let mut new = succeed(stale, IRC, "new")?;
        succeed(&cluster[0], IRC, "new")?.close()?;
        reload(stale, &both, &balanced)?;
        user.send_message(IRC, "caught up")?;
        new.receive_message("caught up")?;

        reload_most(cluster, &balanced, "")?;
        new.receive_stream_error("reset")?;
        refuses(stale, IRC, "", "new")?;
        let mut successor = succeed(&cluster[0], IRC, SECRET)?;
        user.send_message(IRC, "free again")?;
        successor.receive_message("free again").map(drop)
    })
}
