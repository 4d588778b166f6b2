//! Undeclared components and the domains of servers (contract U11, U12, P3).

use anyhow::{Context, Result, ensure};
use serde_json::json;
use switchyard_tests::os::Instant;
use switchyard_tests::{
    Cluster, Component, Host, Listener, Node, SECRET, SERVED_HOST, TIMEOUT, eventually,
};

use crate::uplinks::holder;

const BOT: &str = "bot.localhost";
const REFUSAL: &str = "belongs to the XMPP server";
const NO_UPLINK: &str = "Component has no uplink";

fn start(count: usize, more: &str) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(count)?;
    for node in &mut cluster[..] {
        node.edit(|text| text.replace("hold = 2000", "hold = 60000") + more)?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

/// An entry in the last listener's `passwords`.
fn declaration(domain: &str) -> String {
    format!("\n[listen.component.passwords]\n\"{domain}\" = \"{SECRET}\"\n")
}

fn ensure_refused(login: Result<Component>) -> Result<()> {
    let error = format!("{:#}", login.err().context("it was admitted")?);
    ensure!(
        error.contains("conflict") && error.contains(REFUSAL),
        "{error}"
    );
    Ok(())
}

/// A user of `domain` writes to the bot, and gets a reply.
fn talk(host: &Host, bot: &mut Component, domain: &str) -> Result<()> {
    let user = format!("me@{domain}");
    host.send_message(&user, BOT, "question")?;
    bot.receive_message("question")?;
    bot.send_message(&user, "reply")?;
    let received = host.receive()?;
    ensure!(received.body() == "reply", "{received:?}");
    Ok(())
}

fn leave(node: &Node, domain: &str) -> Result<()> {
    node.connect(domain)?.close()?;
    node.wait_until_forgotten(domain, TIMEOUT)
}

#[test]
fn contract_u11_no_node_admits_a_servers_domain_even_after_a_restart() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    let below = format!("chat.{SERVED_HOST}");
    start(2, &host.uplink(BOT))?.run(|cluster| {
        for node in &cluster[..] {
            ensure_refused(node.connect("localhost"))?;
        }
        let holder = holder(cluster)?;
        let mut bot = cluster[1 - holder].connect(BOT)?;
        let learnt = ["conference.localhost", "users.example", &below];
        for domain in learnt {
            talk(&host, &mut bot, domain)?;
        }
        let ensure_all_refused = |node: &Node| {
            let address = node.listener(Listener::KickOld);
            ensure_refused(Component::connect_subdomain(address, "chat"))?;
            learnt
                .iter()
                .try_for_each(|it| ensure_refused(node.connect(it)))
        };
        // A login could race with the holder's marks. This one is committed after them, and before
        // its stanza is routed.
        leave(&cluster[holder], "last.example")?;
        talk(&host, &mut bot, "last.example")?;
        cluster.iter().try_for_each(ensure_all_refused)?;
        drop(bot);

        cluster.iter_mut().for_each(Node::kill);
        cluster.start_all()?;
        cluster.iter().try_for_each(ensure_all_refused)?;
        cluster[0].query(&["components", "release", "users.example"])?;
        cluster[0].connect("users.example").map(drop)
    })
}

#[test]
fn contract_u11_a_new_uplink_takes_its_parent_unless_that_is_declared() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(1, &declaration("gw.example"))?.run(|cluster| {
        let node = &cluster[0];
        let mut captor = node.connect("localhost")?;
        let address = node.listener(Listener::Hidden);
        let mut gateway = Component::connect(address, "gw.example")?;
        node.reload(|text| text + &host.uplink(BOT) + &host.uplink("muc.gw.example"))?;
        ensure!(captor.receive_stream_error("reset")?.contains(REFUSAL));
        ensure_refused(node.connect("localhost"))?;
        host.wait_for(BOT, 2)?;
        node.wait_until_forgotten("localhost", TIMEOUT)?;
        let mut bot = node.connect(BOT)?;
        talk(&host, &mut bot, "localhost")?;
        bot.send_message("gw.example", "declared")?;
        gateway.receive_message("declared")?;
        gateway.close()?;
        Component::connect(address, "gw.example").map(drop)
    })
}

#[test]
fn contract_u11_a_forged_sender_or_an_error_displaces_no_component() -> Result<()> {
    simulate!();
    const HELPER: &str = "helper.localhost";
    let host = Host::start("")?;
    start(2, &(declaration("sms.example") + &host.uplink(BOT)))?.run(|cluster| {
        let holder = holder(cluster)?;
        let (near, far) = (&cluster[holder], &cluster[1 - holder]);
        let mut bot = near.connect(BOT)?;
        // The server's response to a stanza for a component that has not started yet.
        let error = format!("<message type='error' from='{HELPER}' to='{BOT}' id='early'/>");
        host.send(BOT, &error)?;
        ensure!(bot.receive()?.attribute("id") == "early");

        let mut helper = far.connect(HELPER)?;
        near.query(&["components", "--linearizable"])?;
        for domain in [HELPER, "sms.example"] {
            host.send_message(&format!("me@{domain}"), BOT, "forged")?;
            let bounce = host.receive()?;
            ensure!(
                bounce.stanza_error() == Some(("not-allowed", "cancel")),
                "{bounce:?}"
            );
        }
        bot.send_message(HELPER, "still")?;
        helper.receive_message("still")?;
        helper.close()?;
        far.wait_until_forgotten(HELPER, TIMEOUT)?;
        host.send(BOT, &error)?;
        talk(&host, &mut bot, "localhost")?;
        bot.send_message(HELPER, "held")?;
        far.connect(HELPER)?.receive_message("held").map(drop)
    })
}

#[test]
fn contract_p3_a_departed_name_yields_to_the_server_with_its_waiting_stanzas() -> Result<()> {
    simulate!();
    const USERS: &str = "users.example";
    let host = Host::start("")?;
    start(2, &host.uplink(BOT))?.run(|cluster| {
        let holder = holder(cluster)?;
        let (near, far) = (&cluster[holder], &cluster[1 - holder]);
        let mut bot = far.connect(BOT)?;
        leave(far, USERS)?;
        near.query(&["components", "--linearizable"])?;
        bot.send_message(&format!("me@{USERS}"), "waited")?;
        eventually("the stanza to wait", TIMEOUT, || {
            ensure!(far.query(&["components"])?["waiting"][0]["domain"] == USERS);
            Ok(())
        })?;
        host.send_message(&format!("me@{USERS}"), BOT, "hello")?;
        bot.receive_message("hello")?;
        ensure!(host.receive()?.body() == "waited");
        talk(&host, &mut bot, USERS)?;
        ensure_refused(far.connect(USERS))
    })
}

#[test]
fn contract_p3_an_operator_or_a_reload_releases_an_away_domain() -> Result<()> {
    simulate!();
    let declared = declaration("sms.example");
    start(2, &declared)?.run(|cluster| {
        let (node, other) = (&cluster[0], &cluster[1]);
        let mut sender = other.connect("sender.example")?;
        let address = node.listener(Listener::Hidden);
        for (domain, words) in [
            ("sender.example", "is connected"),
            ("sms.example", "the configuration names"),
            ("typo.example", "nothing to release"),
        ] {
            let refused = node.switchyard(&["components", "release", domain])?;
            ensure!(
                refused.code == 1 && refused.stderr.contains(words),
                "{refused:?}"
            );
        }

        // Each departure makes it away again.
        for _ in 0..2 {
            leave(node, "old.example")?;
            sender.send_message("old.example", "waits")?;
            let released = node.query(&["components", "release", "old.example"])?;
            ensure!(released == json!({"released": ["old.example"]}));
            sender.receive_error("waits", "remote-server-not-found", "cancel")?;
        }
        Component::connect_subdomain(address, "chat")?.close()?;
        let released = eventually("the prefix to leave", TIMEOUT, || {
            node.query(&["components", "release", "chat"])
        })?;
        ensure!(released["released"][0] == format!("chat.{SERVED_HOST}"));

        // The reload also ends its connection, which must not make it away again.
        let mut gateway = Component::connect(address, "sms.example")?;
        for node in [other, node] {
            let closed = "hidden_components = true\ndisconnect_revoked = true\n";
            node.reload(|text| {
                let (rest, _) = text.rsplit_once("password = ").unwrap_or_default();
                format!("{rest}password = \"another\"\n{closed}")
            })?;
        }
        gateway.receive_stream_error("reset")?;
        sender.send_message("sms.example", "removed")?;
        sender
            .receive_error("removed", "remote-server-not-found", "cancel")
            .map(drop)
    })
}

#[test]
fn contract_u12_a_component_without_an_uplink_is_reported_at_a_limited_rate() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(1, &host.uplink(BOT))?.run(|cluster| {
        let node = &cluster[0];
        let began = Instant::now();
        for domain in [BOT, "bott.localhost", "bott.localhost", "last.localhost"] {
            leave(node, domain)?;
        }
        let warnings = |domain: &str| {
            let (log, field) = (node.log(), format!("domain={domain}"));
            let lines = log.lines();
            lines
                .filter(|it| it.contains(NO_UPLINK) && it.contains(&field))
                .count() as u64
        };
        eventually("the last warning", TIMEOUT, || {
            ensure!(warnings("last.localhost") == 1);
            Ok(())
        })?;
        let limit = 1 + began.elapsed().as_secs() / 10;
        ensure!(warnings(BOT) == 0 && (1..=limit).contains(&warnings("bott.localhost")));
        Ok(())
    })
}

#[test]
fn contract_a5_the_domains_of_users_are_not_listed_as_components() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(1, &host.uplink(BOT))?.run(|cluster| {
        holder(cluster)?;
        let node = &cluster[0];
        let (mut bot, long) = (node.connect(BOT)?, "x".repeat(500_000));
        for domain in ["localhost", "remote.example"] {
            bot.send(&format!(
                "<message from='{BOT}' to='me@{domain}' id='1'><body>{long}</body></message>"
            ))?;
            bot.receive_error("1", "policy-violation", "modify")?;
        }
        let mut helper = node.connect("helper.example")?;
        helper.send_message("typo.example", "2")?;
        helper.receive_error("2", "remote-server-not-found", "cancel")?;
        let domain_rows = |arguments: &[&str]| {
            let listed = node.query(arguments)?;
            let rows = listed["connections"].as_array().context("no rows")?.iter();
            let domains = rows.filter(|it| it["kind"] == "domain");
            anyhow::Ok(domains.map(|it| it["name"].clone()).collect::<Vec<_>>())
        };
        ensure!(domain_rows(&["components"])? == ["typo.example"]);
        ensure!(domain_rows(&["top"])? == ["typo.example"]);
        ensure!(domain_rows(&["components", "--domain", "localhost"])? == ["localhost"]);
        Ok(())
    })
}
