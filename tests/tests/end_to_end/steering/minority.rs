//! What a node without a quorum says about domains (contract A7, A9).

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use switchyard_tests::os::thread;
use switchyard_tests::{Cluster, Cut, Node, SECRET, TIMEOUT, cli, eventually, http};

const BOT: &str = "bot.test";
const ADVICE: &str = "this node has no quorum and cannot tell; ask node2 or node3";

/// Starts three nodes that have `more` in their files.
fn start(more: &str) -> Result<Cluster> {
    let mut cluster = Cluster::prepare_linked(3, "")?;
    for node in &mut cluster[..] {
        node.configure(|config| more.clone_into(&mut config.more))?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

fn status(node: &Node) -> Result<(i32, Value)> {
    let output = node.switchyard(&["status", "--json"])?;
    Ok((output.code, serde_json::from_str(&output.stdout)?))
}

fn wait_for_state(node: &Node, state: &str) -> Result<()> {
    eventually(&format!("the state {state}"), TIMEOUT, || {
        let (code, json) = status(node)?;
        let is_expected = json["domains"][0]["state"] == state;
        ensure!(is_expected && code == i32::from(state != "ok"), "{json}");
        Ok(())
    })
}

fn expect_views_cannot_tell(node: &Node) -> Result<()> {
    let (status, top) = (node.switchyard(&["status"])?, node.switchyard(&["top"])?);
    ensure!(
        status.code == 1 && status.stderr.contains(ADVICE),
        "{status:?}"
    );
    let (_, page) = http::get(node.config().http, "/page.json")?;
    for view in [status.stdout, top.stdout, page.replace("\",\"", " ")] {
        let view = view.split_whitespace().collect::<Vec<_>>().join(" ");
        let claims = ["no instance", "domain down", "all is well"];
        ensure!(
            view.contains(&format!("{BOT} unknown ? ? "))
                && view.contains(ADVICE)
                && !claims.iter().any(|claim| view.contains(claim)),
            "{view}"
        );
    }
    Ok(())
}

fn expect_checks_fail(node: &Node) -> Result<()> {
    let address = node.config().http;
    ensure!(http::get(address, &format!("/readyz/{BOT}"))?.0 == 503);
    let sample = format!("switchyard_domain_up{{domain=\"{BOT}\"}} 0");
    ensure!(http::get(address, "/metrics")?.1.contains(&sample));
    let text = fs::read_to_string(node.config_file())?;
    let (before, after) = text
        .split_once(&format!("[http]\nlisten = \"{address}\""))
        .context("no [http]")?;
    let without_http = node.config_file().with_extension("api.toml");
    fs::write(&without_http, [before, after].concat())?;
    for file in [node.config_file(), &without_http] {
        let file = file.to_string_lossy();
        let health = cli::run(["health", "--domain", BOT, "--config", &file])?;
        ensure!(
            health.code == 1 && health.stderr.contains("no quorum"),
            "{health:?}"
        );
    }
    Ok(())
}

#[test]
fn contract_a9_a_node_in_a_minority_cannot_tell_and_names_the_others() -> Result<()> {
    simulate!();
    let table = format!(
        "\n[[component]]\ndomain = '{BOT}'\npassword = '{SECRET}'\nping_timeout = 'infinity'\n"
    );
    for cut in [Cut::Silent, Cut::Broken] {
        start(&table)?.run(|cluster| {
            let _bot = cluster[1].connect(BOT)?;
            wait_for_state(&cluster[0], "ok")?;
            cluster.links().isolate(0, cut);
            // From the moment of the cut until the node's lease has ended.
            for _ in 0..40 {
                let (_, json) = status(&cluster[0])?;
                ensure!(json["domains"][0]["state"] != "down", "{cut:?}: {json}");
                thread::sleep(Duration::from_millis(300));
            }
            wait_for_state(&cluster[0], "unknown")?;
            wait_for_state(&cluster[2], "ok")?;
            expect_views_cannot_tell(&cluster[0])?;
            expect_checks_fail(&cluster[0])?;
            cluster.links().heal_all();
            wait_for_state(&cluster[0], "ok")
        })?;
    }
    Ok(())
}

#[test]
fn contract_a9_status_fails_in_a_minority_that_knows_no_domain() -> Result<()> {
    simulate!();
    start("")?.run(|cluster| {
        cluster.links().isolate(0, Cut::Silent);
        let _bot = eventually("a login", TIMEOUT, || cluster[1].connect(BOT))?;
        eventually("status to fail", TIMEOUT, || {
            let status = cluster[0].switchyard(&["status"])?;
            ensure!(
                status.code == 1
                    && status.stderr.contains(ADVICE)
                    && !status.stdout.contains("no domain is"),
                "{status:?}"
            );
            Ok(())
        })
    })
}
