//! All views on all nodes give the same verdict on a domain (contract A7, A9).

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Resource, Signal, getrlimit, setrlimit};
use serde_json::Value;
use switchyard_tests::os::thread;
use switchyard_tests::{
    Cluster, Host, HostFailure, Listener, Node, SECRET, TIMEOUT, cli, eventually, http,
};

use super::{BOT, Copy};
use crate::simulated::simulated;

/// Starts nodes of which the first two declare [`BOT`] with `keys`.
fn start(count: usize, keys: &str) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(count)?;
    let table = format!("\n[[component]]\ndomain = '{BOT}'\npassword = '{SECRET}'\n{keys}\n");
    for node in cluster.iter_mut().take(2) {
        node.configure(|config| config.more.clone_from(&table))?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

/// The exit code of `status`, and its row for `domain`.
fn status(node: &Node, domain: &str) -> Result<(i32, Value)> {
    let output = node.switchyard(&["status", "--json"])?;
    let json: Value = serde_json::from_str(&output.stdout)?;
    let mut rows = json["domains"].as_array().into_iter().flatten();
    let row = rows
        .find(|row| row["domain"] == domain)
        .with_context(|| format!("no row: {json}"))?;
    Ok((output.code, row.clone()))
}

/// Checks the views that do not make the node ask the others.
fn check_probes(node: &Node, domain: &str, state: &str) -> Result<()> {
    let (address, is_down) = (node.config().http, matches!(state, "down" | "unknown"));
    let (code, body) = http::get(address, &format!("/readyz/{domain}"))?;
    ensure!(code == if is_down { 503 } else { 200 }, "{body}");
    let text = fs::read_to_string(node.config_file())?;
    let (before, after) = text
        .split_once(&format!("[http]\nlisten = \"{address}\""))
        .context("no [http]")?;
    let without_http = node.config_file().with_extension("api.toml");
    fs::write(&without_http, [before, after].concat())?;
    for file in [node.config_file(), &without_http] {
        let health = cli::run([
            "health",
            "--domain",
            domain,
            "--config",
            &file.to_string_lossy(),
        ])?;
        ensure!(
            health.code == i32::from(is_down) && health.stderr.contains("not ready") == is_down,
            "{health:?}"
        );
    }
    let (_, metrics) = http::get(address, "/metrics")?;
    for (name, value) in [("up", !is_down), ("ok", state == "ok")] {
        let sample = format!(
            "switchyard_domain_{name}{{domain=\"{domain}\"}} {}",
            u8::from(value)
        );
        ensure!(metrics.contains(&sample), "no {sample}");
    }
    Ok(())
}

/// Waits until every view on each of `nodes` shows `state`, for a reason that contains `words`.
fn expect(nodes: &[Node], domain: &str, state: &str, words: &str) -> Result<()> {
    let what = |node: &Node| format!("{domain} to be {state} on {}", node.name());
    for node in nodes {
        eventually(&what(node), 2 * TIMEOUT, || {
            check_probes(node, domain, state)
        })?;
    }
    nodes.iter().try_for_each(|node| {
        eventually(&what(node), TIMEOUT, || {
            let (code, row) = status(node, domain)?;
            ensure!(
                row["state"] == state && row["problems"].to_string().contains(words),
                "{row}"
            );
            ensure!(
                code == i32::from(matches!(state, "down" | "unknown")),
                "status exits with {code}"
            );
            let top = node.switchyard(&["top"])?.stdout;
            let is_row = |line: &str| line.split_whitespace().take(2).eq([domain, state]);
            ensure!(top.lines().any(is_row), "{top}");
            let (_, page) = http::get(node.config().http, "/page.json")?;
            ensure!(
                page.contains(&format!("[\"{domain}\",\"{state}\",")),
                "{page}"
            );
            Ok(())
        })
    })
}

fn start_copy(cluster: &Cluster) -> Result<Copy> {
    Copy::start_with(cluster, [cluster[0].listener(Listener::Disconnect)], "600")
}

#[test]
fn contract_a9_all_views_agree_also_on_a_node_whose_file_lacks_the_domain() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    let keys = format!(
        "server = '{}'\ncopies = 2\nping_timeout = 'infinity'",
        host.address()
    );
    start(3, &keys)?.run(|cluster| {
        expect(cluster, BOT, "down", "no instance is connected")?;
        let mut active = start_copy(cluster)?;
        expect(cluster, BOT, "down", "the command has not connected")?;
        let _first = active.activated()?;
        expect(cluster, BOT, "warning", "only 1 of 2 copies")?;
        let mut standby = start_copy(cluster)?;
        expect(cluster, BOT, "ok", "")?;
        active.signal_command(Signal::KILL)?;
        expect(cluster, BOT, "down", "the command has not connected")?;
        let _second = standby.activated()?;
        expect(cluster, BOT, "ok", "")?;
        cluster[1].kill();
        cluster[2].kill();
        expect(&cluster[..1], BOT, "unknown", "no quorum")
    })
}

#[test]
fn contract_a9_a_frozen_component_and_a_silent_server_are_down_on_every_node() -> Result<()> {
    simulate!();
    const GATEWAY: &str = "gateway.host.test";
    let host = Host::start("")?;
    let keys = format!("ping_timeout = 60000\n{}", host.uplink(GATEWAY));
    start(2, &keys)?.run(|cluster| {
        let (mut bot, mut gateway) = (cluster[0].connect(BOT)?, cluster[1].connect(GATEWAY)?);
        let mut deaf = cluster[0].connect("deaf.test")?;
        gateway.send_message(BOT, "hello")?;
        let ping = bot.receive()?;
        bot.send(&format!(
            "<iq type='result' id='{}'/>",
            ping.attribute("id")
        ))?;
        host.wait_for_probes()?;
        expect(cluster, GATEWAY, "ok", "")?;
        host.fail(HostFailure::Discarding);
        // The node sends no pings to this component.
        eventually("a warning about requests", 2 * TIMEOUT, || {
            gateway.send_message(BOT, "again")?;
            gateway.send(&format!(
                "<iq type='get' id='q' from='{GATEWAY}' to='deaf.test'><q xmlns='q'/></iq>"
            ))?;
            deaf.receive()?;
            let (_, row) = status(&cluster[1], "deaf.test")?;
            ensure!(row["state"] == "warning", "{row}");
            Ok(())
        })?;
        expect(cluster, GATEWAY, "down", "the server stopped responding")?;
        expect(cluster, BOT, "down", "does not respond to pings")
    })
}

#[test]
fn contract_a9_the_verdict_does_not_age_while_status_waits_for_a_frozen_member() -> Result<()> {
    simulated(|| {
        start(3, "")?.run(|cluster| {
            cluster[2].pause()?;
            let node = &cluster[0];
            node.wait_for_log("Node declared dead")?;
            thread::scope(|scope| {
                let query = scope.spawn(|| status(node, BOT));
                thread::sleep(Duration::from_millis(300));
                let _bot = node.connect(BOT)?;
                let (_, row) = query.join().ok().context("the query panicked")??;
                ensure!(row["state"] == "ok", "{row}");
                Ok(())
            })?;
            cluster[2].resume()
        })
    })
}

#[test]
fn contract_a9_a_rolling_restart_is_ok_and_a_crash_loop_is_not() -> Result<()> {
    simulate!();
    start(1, "ping_timeout = 'infinity'")?.run(|cluster| {
        let node = &cluster[0];
        let mut copies = vec![node.connect(BOT)?, node.connect(BOT)?, node.connect(BOT)?];
        for _ in 0..6 {
            copies.remove(0).close()?;
            copies.push(node.connect(BOT)?);
        }
        let (_, row) = status(node, BOT)?;
        ensure!(!row.to_string().contains("ended within"), "{row}");
        for _ in 0..3 {
            copies.remove(0);
            copies.push(node.connect(BOT)?);
        }
        eventually("a crash loop", TIMEOUT, || {
            let (_, row) = status(node, BOT)?;
            ensure!(
                row.to_string().contains("3 instances ended within"),
                "{row}"
            );
            Ok(())
        })
    })
}

#[test]
fn contract_a9_a_missing_component_is_called_down_in_every_part_of_a_screen() -> Result<()> {
    simulate!();
    start(1, "hold = 1000")?.run(|cluster| {
        let (node, mut user) = (&cluster[0], cluster[0].connect("user.test")?);
        user.send(&format!("<message id='m' from='user.test' to='{BOT}'/>"))?;
        user.receive_error("m", "remote-server-timeout", "wait")?;
        let top = node.switchyard(&["top"])?.stdout;
        let rows = top.lines().filter(|line| line.starts_with(BOT));
        ensure!(
            rows.filter(|row| row.contains(" down ")).count() == 2,
            "{top}"
        );
        for view in [top, http::get(node.config().http, "/page.json")?.1] {
            ensure!(!view.contains("absent") && !view.contains("away"), "{view}");
        }
        Ok(())
    })
}

#[test]
#[ignore = "takes a minute, and needs 11,000 open files"]
fn contract_a9_status_lists_every_instance_above_the_limit_of_the_connection_list() -> Result<()> {
    const THREADS: usize = 50;
    const EACH: usize = 201;
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit)?;
    Cluster::start(1)?.run(|cluster| {
        let node = &cluster[0];
        let connect = |first: usize| -> Result<Vec<_>> {
            let names = (0..EACH).map(|second| format!("c{first}-{second}.test"));
            names
                .map(|name| Ok(node.connect(&name)?.into_socket()))
                .collect()
        };
        let _sockets = thread::scope(|scope| -> Result<Vec<_>> {
            let threads: Vec<_> = (0..THREADS)
                .map(|first| scope.spawn(move || connect(first)))
                .collect();
            threads
                .into_iter()
                .map(|thread| thread.join().ok().context("a thread panicked")?)
                .collect()
        })?;
        let status = node.query(&["status"])?;
        let rows = status["domains"].as_array().into_iter().flatten();
        let listed = rows
            .filter(|row| row["active"][0]["machine"] == "127.0.0.1")
            .count();
        ensure!(listed == THREADS * EACH, "{listed} instances");
        Ok(())
    })
}
