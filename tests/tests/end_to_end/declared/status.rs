//! `switchyard status`, and the same table in `top` and on the page (contract A9).

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;
use switchyard_tests::os::thread;
use switchyard_tests::{
    Cluster, Component, Host, HostFailure, Listener, Node, SECRET, SHORT_LEASE, StalledDisk,
    TIMEOUT, eventually, http, skipped,
};

use super::{IRC, log_in, reload, start, table};

/// Waits until the row of [`IRC`] has `state` and contains `words`, and checks that all views agree.
fn expect(node: &Node, state: &str, words: &[&str]) -> Result<()> {
    eventually(&format!("the state {state}"), TIMEOUT, || {
        let (status, top) = (node.switchyard(&["status"])?, node.switchyard(&["top"])?);
        let row = status.stdout.lines().find(|it| it.starts_with(IRC));
        let row = row.unwrap_or_default().split_whitespace();
        let row = row.collect::<Vec<_>>().join(" ");
        let has_words = words.iter().all(|it| row.contains(it));
        ensure!(
            row.starts_with(&format!("{IRC} {state} ")) && has_words,
            "{status:?}"
        );
        ensure!(
            status.code == i32::from(matches!(state, "down" | "unknown")),
            "{status:?}"
        );

        let json: Value = serde_json::from_str(&node.switchyard(&["status", "--json"])?.stdout)?;
        let mut domains = json["domains"].as_array().into_iter().flatten();
        ensure!(
            domains.any(|it| it["domain"] == IRC && it["state"] == state),
            "{json}"
        );
        let (_, page) = http::get(node.config().http, "/page.json")?;
        ensure!(page.contains(&format!("[\"{IRC}\",\"{state}\",")), "{page}");
        ensure!(
            top.stdout
                .lines()
                .nth(1)
                .is_some_and(|it| it.starts_with("DOMAIN")),
            "{top:?}"
        );
        for view in [&page, &top.stdout] {
            ensure!(state == "ok" || !view.contains("all is well"), "{view}");
        }
        Ok(())
    })
}

#[test]
fn contract_a9_all_views_show_a_gateway_that_is_down_short_of_copies_or_taken_over() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    let keys = format!(
        "server = \"{}\"\ncopies = 2\nping_timeout = \"infinity\"",
        host.address()
    );
    start(2, &table(IRC, &format!("\"{SECRET}\""), &keys))?.run(|cluster| {
        let (one, two) = (&cluster[0], &cluster[1]);
        let _undeclared = two.connect("bot.test")?;
        expect(one, "down", &["- - open - no instance is connected"])?;
        let first = Component::connect_from(31, one.config().spare, IRC)?;
        expect(
            two,
            "warning",
            &["127.0.0.31 - open - only 1 of 2 copies is connected"],
        )?;
        let second = Component::connect_from(32, two.config().spare, IRC)?;
        expect(one, "ok", &["127.0.0.31 127.0.0.32 open - -"])?;
        let listed = one.switchyard(&["status"])?.stdout;
        ensure!(listed.contains("\nbot.test "), "{listed}");
        let (_, metrics) = http::get(one.config().http, "/metrics")?;
        ensure!(metrics.contains(&format!("switchyard_domain_copies{{domain=\"{IRC}\"}} 2")));

        first.close()?;
        expect(one, "warning", &["127.0.0.32 - open", "s ago only 1 of 2"])?;
        host.fail(HostFailure::Down);
        host.hang_up()?;
        expect(
            two,
            "down",
            &[
                "127.0.0.32 - down",
                &format!("to {} is down: ", host.address()),
            ],
        )?;
        second.close()?;
        expect(
            one,
            "down",
            &["the last one ended", "closed by the component"],
        )
    })
}

#[test]
fn contract_a9_a_standby_domain_is_not_served_without_a_quorum() -> Result<()> {
    simulate!();
    let mut cluster = Cluster::prepare_linked(2, SHORT_LEASE)?;
    for node in &mut cluster[..] {
        node.configure(|it| it.more = table(IRC, "\"own\"", "ping_timeout = \"infinity\""))?;
    }
    cluster.start_all()?;
    cluster.run(|cluster| {
        let address = cluster[0].listener(Listener::Disconnect);
        let _irc = eventually("a login", TIMEOUT, || log_in(address, IRC, "own"))?;
        expect(&cluster[0], "ok", &[])?;
        cluster[1].kill();
        expect(&cluster[0], "unknown", &["cannot tell; ask node2"])?;
        eventually("the lease to end", TIMEOUT, || {
            let (code, body) = http::get(cluster[0].config().http, &format!("/readyz/{IRC}"))?;
            ensure!(
                code == 503 && body.contains("no instance takes traffic"),
                "{body}"
            );
            Ok(())
        })
    })
}

#[test]
fn contract_a9_more_instances_than_a_written_copies_are_a_warning() -> Result<()> {
    simulate!();
    start(1, &table(IRC, "\"own\"", ""))?.run(|cluster| {
        let (node, port) = (&cluster[0], cluster[0].config().spare);
        let (forgotten, _new) = (log_in(port, IRC, "own")?, log_in(port, IRC, "own")?);
        expect(node, "ok", &["127.0.0.1 127.0.0.1"])?;
        reload(node, "", "copies = 1")?;
        expect(
            node,
            "warning",
            &["2 instances are connected, more than copies = 1"],
        )?;
        drop(forgotten);
        expect(node, "ok", &[])
    })
}

#[test]
fn contract_a9_a_copy_that_ignores_a_join_and_has_never_written_is_a_warning() -> Result<()> {
    simulate!();
    start(1, &table(IRC, "\"own\"", ""))?.run(|cluster| {
        let node = &cluster[0];
        let mut irc = log_in(node.config().spare, IRC, "own")?;
        let mut users = node.connect("users.test")?;
        let chat = |users: &mut Component| {
            (0..20).try_for_each(|_| {
                thread::sleep(Duration::from_secs(1));
                users.send_message(IRC, "hello")
            })
        };
        // A message needs no response.
        chat(&mut users)?;
        expect(node, "ok", &[])?;
        users.send(&format!(
            "<presence from='amy@users.test/a' to='room@{IRC}/amy'><x xmlns='http://jabber.org/protocol/muc'/></presence>"
        ))?;
        chat(&mut users)?;
        expect(node, "warning", &["does not respond to requests"])?;
        irc.send_message("amy@users.test/a", "connecting")?;
        expect(node, "ok", &[])
    })
}

#[test]
fn contract_b6_a9_copies_that_stop_replying_are_reported_and_then_ended() -> Result<()> {
    crate::simulated(|| {
        start(2, &table(IRC, "\"own\"", ""))?.run(|cluster| {
            let connect = |node: usize| log_in(cluster[node].config().spare, IRC, "own");
            let mut copies = [connect(0)?, connect(1)?];
            let pings = [copies[0].receive()?, copies[1].receive()?];
            for (copy, ping) in copies.iter_mut().zip(pings) {
                copy.send(&format!(
                    "<iq type='result' id='{}'/>",
                    ping.attribute("id")
                ))?;
            }
            thread::sleep(Duration::from_secs(20));
            let both = "127.0.0.1 does not respond to pings; 127.0.0.1 does not respond";
            expect(&cluster[0], "warning", &[both])?;
            thread::sleep(Duration::from_secs(15));
            ensure!(
                cluster
                    .iter()
                    .any(|node| node.log().contains("did not reply to pings"))
            );
            Ok(())
        })
    })
}

#[test]
fn contract_a9_a_login_that_waits_for_a_stalled_disk_is_no_instance() -> Result<()> {
    simulate!();
    start(1, &table(IRC, "\"own\"", ""))?.run(|cluster| {
        let node = &cluster[0];
        let disk = match StalledDisk::of(node) {
            Ok(disk) => disk,
            Err(error) => return skipped("stalled disks", &error),
        };
        let _irc = Component::open(node.config().spare, IRC, "")?.send_digest("own")?;
        thread::sleep(Duration::from_millis(500));
        let status = node.switchyard(&["status"])?;
        ensure!(
            status.code == 1 && status.stdout.contains("no instance"),
            "{status:?}"
        );
        drop(disk);
        expect(node, "ok", &[])
    })
}

#[test]
fn contract_a9_an_ended_instance_keeps_its_symptom_while_its_row_stays() -> Result<()> {
    crate::simulated(|| {
        start(3, &table(IRC, "\"own\"", "ping_timeout = 20000"))?.run(|cluster| {
            let mut irc = log_in(cluster[0].config().spare, IRC, "own")?;
            let mut users = cluster[1].connect("users.test")?;
            users.send_message(IRC, "first")?;
            let ping = irc.receive()?;
            irc.send(&format!(
                "<iq type='result' id='{}'/>",
                ping.attribute("id")
            ))?;
            thread::sleep(Duration::from_secs(2));
            users.send_message(IRC, "second")?;
            expect(&cluster[1], "warning", &["does not respond to pings"])?;
            let _disks = (cluster.iter().map(StalledDisk::of)).collect::<Result<Vec<_>>>()?;
            drop(irc);
            thread::sleep(Duration::from_secs(7));
            expect(&cluster[1], "warning", &["does not respond to pings"])
        })
    })
}
