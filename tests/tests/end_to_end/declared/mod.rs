//! `[[component]]` (contract L5), and the status of domains.

mod growth;
mod never_joined;
mod own_keys;
mod secrecy;
mod stale;
mod status;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use switchyard_tests::{Cluster, Component, Host, Listener, Node, SECRET, SERVED_HOST};
use switchyard_tests::{TIMEOUT, eventually};

pub(crate) use own_keys::sized;

const IRC: &str = "irc.host.test";
const SMS: &str = "sms.host.test";
const USER: &str = "romeo@host.test";

fn table(domain: &str, password: &str, more: &str) -> String {
    format!("\n[[component]]\ndomain = \"{domain}\"\npassword = {password}\n{more}\n")
}

/// Nodes with the usual listeners, one without a secret on their spare port, and `tables`.
fn start(count: usize, tables: &str) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(count)?;
    for node in &mut cluster[..] {
        node.configure(|config| {
            let (ip, port) = (config.spare.ip(), config.spare.port());
            config.more =
                format!("\n[[listen.component]]\nip_address = \"{ip}\"\nport = {port}\n{tables}");
        })?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

fn log_in(address: SocketAddr, domain: &str, secret: &str) -> Result<Component> {
    Component::open(address, domain, "")?.authenticate(secret)
}

/// Replaces `old` by `new` in the file, and waits until that has been applied.
fn reload(node: &Node, old: &str, new: &str) -> Result<()> {
    let reloads = || node.log().matches("Configuration reloaded").count();
    let before = reloads();
    node.reload(|text| match old {
        "" => text + new,
        _ => text.replace(old, new),
    })?;
    eventually("the reload", TIMEOUT, || {
        ensure!(reloads() > before, "{}", node.log_tail());
        Ok(())
    })
}

#[test]
fn contract_l5_a_declared_name_takes_only_its_own_secret_on_every_listener() -> Result<()> {
    simulate!();
    let served = format!("chat.{SERVED_HOST}");
    let tables = table(IRC, "\"own\"", "") + &table(&served, "\"chat\"", "access = \"none\"");
    start(1, &tables)?.run(|cluster| {
        let node = &cluster[0];
        let (closed, shared) = (node.config().spare, node.listener(Listener::KickOld));
        let mut copies = Vec::new();
        for address in [closed, shared] {
            let mut intruder = Component::open(address, IRC, "")?.send_digest(SECRET)?;
            intruder.receive_stream_error("not-authorized")?;
            copies.push(log_in(address, IRC, "own")?);
        }
        let prefix = Component::connect_subdomain(shared, "chat");
        ensure!(prefix.is_err(), "a prefix took a declared name");

        let mut typo = Component::open(closed, "irk.host.test", "")?.send_digest("own")?;
        let text = typo.receive_stream_error("host-unknown")?;
        ensure!(!text.contains(IRC), "{text}");
        node.wait_for_log(&format!("did you mean {IRC}?"))?;

        // The declaration overrides the listener's kick_old, and its access rule.
        let (mut bot, _chat) = (node.connect("bot.test")?, log_in(shared, &served, "chat")?);
        bot.send_message(IRC, "for the oldest")?;
        while copies[0].receive()?.body() != "for the oldest" {}
        bot.send(&format!("<message id='m' from='bot.test' to='{served}'/>"))?;
        bot.receive_error("m", "not-allowed", "cancel")?;
        let listed = node.query(&["components", "--domain", IRC])?;
        let roles = listed["components"].as_array().into_iter().flatten();
        let mut roles: Vec<_> = roles.filter_map(|it| it["role"].as_str()).collect();
        roles.sort_unstable();
        ensure!(roles == ["active", "standby"], "{listed}");
        Ok(())
    })
}

#[test]
fn contract_l5_no_other_component_sends_from_a_declared_name() -> Result<()> {
    simulate!();
    let tables = table(IRC, "\"own\"", "") + &table(SMS, "\"x\"", "ping_timeout = \"infinity\"");
    start(1, &format!("check_from = false\n{tables}"))?.run(|cluster| {
        let mut bot = cluster[0].connect("bot.test")?;
        let mut sms = log_in(cluster[0].config().spare, SMS, "x")?;
        for from in [IRC, "a@IRC.host.test./b", "&#x69;rc.host.test"] {
            sms.send(&format!("<presence id='p' from='{from}' to='bot.test'/>"))?;
            sms.receive_error("p", "bad-request", "modify")?;
        }
        for from in [USER, SMS] {
            sms.send(&format!(
                "<message from='{from}' to='bot.test'><body>hi</body></message>"
            ))?;
            bot.receive_message("hi")?;
        }
        Ok(())
    })
}

#[test]
fn contract_l5_a_reload_adds_changes_and_removes_one_component_and_no_other() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    let keys = format!(
        "server = \"{}\"\nping_timeout = \"infinity\"",
        host.address()
    );
    let secret = format!("\"{SECRET}\"");
    start(1, &table(IRC, &secret, &keys))?.run(|cluster| {
        let node = &cluster[0];
        let port = node.config().spare;
        let mut irc = log_in(port, IRC, SECRET)?;

        // The server has the older of the two secrets, which the listeners stop sharing with it.
        let mut squatter = node.connect(SMS)?;
        let sms = table(SMS, &format!("[\"new\", {secret}]"), &keys);
        reload(node, "", &sms)?;
        squatter.receive_stream_error("reset")?;
        host.wait_for(SMS, 2)?;
        let mut copy = log_in(port, SMS, "new")?;
        host.send_message(USER, SMS, "hello")?;
        copy.receive_message("hello")?;

        // A rotation keeps the uplink, and the connections whose secret remains.
        let mut outdated = log_in(port, SMS, SECRET)?;
        let rotated = table(SMS, "\"new\"", &keys);
        reload(node, &sms, &rotated)?;
        outdated.receive_stream_error("reset")?;
        host.send_message(USER, SMS, "still there")?;
        copy.receive_message("still there")?;

        let balanced = format!("{rotated}balance = \"sender\"\n");
        reload(node, &rotated, &balanced)?;
        copy.receive_stream_error("reset")?;
        let mut copy = log_in(node.listener(Listener::Disconnect), SMS, "new")?;

        reload(node, &balanced, "")?;
        copy.receive_stream_error("reset")?;
        eventually("its uplink to close", TIMEOUT, || {
            ensure!(host.connections(SMS) == 0, "it is open");
            Ok(())
        })?;
        host.send_message(USER, IRC, "undisturbed")?;
        irc.receive_message("undisturbed")?;
        ensure!(host.accepted() == 2, "{} uplinks", host.accepted());
        Ok(())
    })
}

#[test]
fn contract_l5_a6_nodes_compare_their_components() -> Result<()> {
    simulate!();
    start(2, &table(IRC, "\"own\"", "copies = 2"))?.run(|cluster| {
        let changed = table(IRC, "\"hunter2\"", "copies = 3") + &table(SMS, "\"x\"", "");
        reload(&cluster[1], &table(IRC, "\"own\"", "copies = 2"), &changed)?;
        let status = cluster[0].cluster(&["status", "--json"])?;
        for key in [
            "component:",
            "component.copies (irc",
            "component.password (irc",
        ] {
            let wanted = format!("configuration differs in {key}");
            ensure!(status.stdout.contains(&wanted), "{status:?}");
        }
        ensure!(status.code == 1 && !status.stdout.contains("hunter2"));
        Ok(())
    })
}

#[test]
fn contract_b6_no_response_to_a_ping_returns_to_its_component() -> Result<()> {
    simulate!();
    start(1, &table(IRC, "\"own\"", "ping_timeout = 4000"))?.run(|cluster| {
        // Without a served host, pings come from the component's own domain.
        reload(&cluster[0], &format!("[\"{SERVED_HOST}\"]"), "[]")?;
        cluster[0].terminate()?;
        cluster.start_all()?;
        let mut bot = log_in(cluster[0].config().spare, IRC, "own")?;
        let ping = bot.receive()?;
        let sender = ping.attribute("from");
        ensure!(sender.ends_with(IRC), "{ping:?}");
        bot.send(&format!(
            "<iq type='get' id='mine' from='{IRC}' to='{sender}'><ping xmlns='urn:xmpp:ping'/></iq>\
             <iq type='result' from='{IRC}' to='{sender}'/>\
             <message type='chat' from='{IRC}' to='{sender}'><body>What?</body></message>"
        ))?;
        bot.send_message(IRC, "to itself")?;
        bot.receive_message("to itself").map(drop)
    })
}

#[test]
fn contract_b6_a_sole_copy_gets_no_pings_and_may_be_silent_for_any_time() -> Result<()> {
    crate::simulated(|| {
        start(1, &table(IRC, "\"own\"", ""))?.run(|cluster| {
            let mut user = cluster[0].connect("users.test")?;
            let mut bot = log_in(cluster[0].config().spare, IRC, "own")?;
            for _ in 0..3 {
                (0..20).try_for_each(|_| user.send_message(IRC, "hello"))?;
                ensure!(user.receive_within(Duration::from_secs(70))?.is_none());
                (0..20).try_for_each(|_| bot.receive_message("hello").map(drop))?;
            }
            Ok(())
        })
    })
}
