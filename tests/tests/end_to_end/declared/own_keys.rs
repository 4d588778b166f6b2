//! The keys that a `[[component]]` takes from the listener (contract L5).

use anyhow::{Context, Result, ensure};
use switchyard_tests::{
    Component, Host, Listener, SECRET, SERVED_HOST, TIMEOUT, eventually, handshake,
};

use super::{IRC, SMS, USER, reload, start, table};

/// A table with the usual secret and no pings.
fn declare(domain: &str, keys: &str) -> String {
    let keys = format!("ping_timeout = 'infinity'\n{keys}");
    table(domain, &format!("'{SECRET}'"), &keys)
}

/// A stanza of exactly `bytes`, with the id `big`. `kind` is its `type`.
pub(crate) fn sized(kind: &str, from: &str, to: &str, bytes: usize) -> String {
    let name = if kind == "result" { "iq" } else { "message" };
    let start = format!("<{name} type='{kind}' id='big' from='{from}' to='{to}'><x xmlns='urn:x'>");
    let end = format!("</x></{name}>");
    let padding = "x".repeat(bytes - start.len() - end.len());
    start + &padding + &end
}

#[test]
fn contract_l5_x3_a_size_limit_replaces_the_listeners_also_for_pipelined_stanzas() -> Result<()> {
    simulate!();
    let tables = declare(IRC, "max_stanza_size = 30000")
        + &declare(SMS, "max_stanza_size = 2000")
        + &declare("plain.test", "");
    start(2, &format!("max_stanza_size = 3000\n{tables}"))?.run(|cluster| {
        let mut bot = cluster[1].connect("bot.test")?;
        for (domain, limit) in [(IRC, 30_000), (SMS, 2000), ("plain.test", 3000)] {
            let stream = Component::open(cluster[0].config().spare, domain, " resumption='1'")?;
            ensure!(stream.header.attribute("max_stanza_size") == limit.to_string());
            let [fits, exceeds] =
                [limit, limit + 1].map(|size| sized("chat", domain, "bot.test", size));
            // One write has the handshake and both stanzas. The node never reads the second handshake.
            let proof = handshake(stream.header.attribute("id"), SECRET);
            let mut sender = stream
                .preceded_by(&(proof + &fits + &exceeds))?
                .send_digest(SECRET)?;
            ensure!(sender.receive()?.name == "handshake");
            ensure!(bot.receive()?.raw.len() == limit);
            sender.receive_stream_error("policy-violation")?;
        }
        // As on a listener, the limit does not concern what a component receives.
        let mut sms = cluster[0].connect(SMS)?;
        bot.send(&sized("chat", "bot.test", SMS, 50_000))?;
        ensure!(sms.receive()?.raw.len() == 50_000);
        Ok(())
    })
}

#[test]
fn contract_l5_u3_a_size_limit_applies_to_the_server_in_both_directions() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    host.set_max_stanza_size(usize::MAX);
    let keys = format!("server = '{}'\n#limit", host.address());
    start(2, &declare(IRC, &keys))?.run(|cluster| {
        let mut irc = cluster[0].connect(IRC)?;
        irc.send(&sized("result", IRC, USER, 500_001))?;
        ensure!(host.receive()?.stanza_error().context("it has passed")?.0 == "policy-violation");
        irc.close_and_receive_rest()?;

        let mut old = "#limit";
        for (new, outbound, inbound) in [
            ("max_stanza_size = 550000", 540_000, 600_000),
            ("max_stanza_size = 'infinity'", 1_100_000, 1_100_000),
        ] {
            let accepted = host.accepted();
            for node in cluster.iter() {
                reload(node, old, new)?;
            }
            old = new;
            host.wait_for(IRC, accepted + 1)?;
            // One of the nodes holds the uplink, and the other does not.
            for node in cluster.iter() {
                let mut irc = node.connect(IRC)?;
                irc.send(&sized("result", IRC, USER, outbound))?;
                ensure!(host.receive()?.raw.len() == outbound, "{new}");
                host.send(IRC, &sized("chat", USER, IRC, inbound))?;
                ensure!(irc.receive()?.raw.len() == inbound, "{new}");
                irc.close()?;
            }
        }
        Ok(())
    })
}

#[test]
fn contract_l5_h2_a_table_hides_or_shows_its_component_on_any_listener() -> Result<()> {
    simulate!();
    let tables = declare(IRC, "hidden_components = true")
        + &declare(SMS, "hidden_components = false")
        + &declare("plain.test", "");
    start(2, &tables)?.run(|cluster| {
        let hiding = cluster[0].listener(Listener::Hidden);
        let _connected = [
            cluster[0].connect(IRC)?,
            Component::connect(hiding, SMS)?,
            Component::connect(hiding, "plain.test")?,
        ];
        let mut users = cluster[1].connect("users.test")?;
        users.send(&format!(
            "<iq type='get' id='i' from='amy@users.test' to='{SERVED_HOST}'>\
             <query xmlns='http://jabber.org/protocol/disco#items'/></iq>"
        ))?;
        let response = users.receive()?;
        let items = response.child("query").context("no items")?.children.iter();
        let listed: Vec<_> = items.map(|item| item.attribute("jid")).collect();
        ensure!(listed == [SMS, "users.test"], "{listed:?}");
        Ok(())
    })
}

#[test]
fn contract_l5_s8_kick_old_replaces_the_copy_on_any_node() -> Result<()> {
    simulate!();
    start(2, &declare(IRC, "conflict_behaviour = 'kick_old'"))?.run(|cluster| {
        let (mut bot, mut old) = (cluster[0].connect("bot.test")?, cluster[0].connect(IRC)?);
        for node in [0, 1, 0] {
            let mut new = cluster[node].connect(IRC)?;
            old.receive_stream_error("conflict")?;
            bot.send_message(IRC, "hello")?;
            new.receive_message("hello")?;
            old = new;
        }
        Ok(())
    })
}

#[test]
fn contract_l5_s8_disconnect_refuses_a_copy_on_any_node_until_a_reload_allows_it() -> Result<()> {
    simulate!();
    let key = "conflict_behaviour = 'disconnect'";
    start(3, &declare(IRC, key))?.run(|cluster| {
        let _first = cluster[2].connect(IRC)?;
        for node in cluster.iter() {
            let second = Component::open(node.listener(Listener::KickOld), IRC, "")?;
            second
                .send_digest(SECRET)?
                .receive_stream_error("conflict")?;
        }
        // The copy of a dead node does not keep its own next connection out (contract C2).
        cluster[2].kill();
        let mut first = eventually("a quorum", TIMEOUT, || match cluster[0].connect(IRC) {
            Err(error) if !format!("{error:#}").contains("conflict") => Err(error),
            outcome => Ok(outcome),
        })??;
        for node in &cluster[..2] {
            reload(node, key, "")?;
        }
        first.receive_stream_error("reset")?;
        let (mut first, mut second) = (cluster[0].connect(IRC)?, cluster[1].connect(IRC)?);
        second.send_message(IRC, "hello")?;
        first.receive_message("hello").map(drop)
    })
}

#[test]
fn contract_l5_a6_a_key_that_only_one_node_has_is_a_difference() -> Result<()> {
    simulate!();
    start(2, &declare(IRC, ""))?.run(|cluster| {
        reload(&cluster[1], "", "conflict_behaviour = 'share'\n")?;
        let status = cluster[0].cluster(&["status", "--json"])?;
        ensure!(!status.stdout.contains("differs"), "{status:?}");
        let keys = "'kick_old'\nhidden_components = true\nmax_stanza_size = 500000";
        reload(&cluster[1], "'share'", keys)?;
        let status = cluster[0].cluster(&["status", "--json"])?;
        for key in ["conflict_behaviour", "hidden_components", "max_stanza_size"] {
            let wanted = format!("differs in component.{key} ({IRC})");
            ensure!(status.stdout.contains(&wanted), "{status:?}");
        }
        Ok(())
    })
}
