//! A standby that could not take over shows in its log, its `/readyz` and the cluster (contract C8).

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use switchyard_tests::{Node, TIMEOUT, TestCa, eventually, http};

use super::{BOT, Copy};
use crate::connector::fixture::{Connector, replicas, start, wait_for};

/// Waits until the cluster lists one unfit connector with each of `reasons`, and no other.
fn wait_for_unfit(node: &Node, reasons: &[&str]) -> Result<()> {
    eventually(&format!("unfit connectors {reasons:?}"), TIMEOUT, || {
        let listed = node.query(&["components", "--domain", BOT])?;
        let rows = listed["connections"].as_array().context("no rows")?;
        let unfit = rows.iter().filter(|it| it["state"] == "unfit");
        let found: Vec<_> = unfit.filter_map(|it| it["why"].as_str()).collect();
        let is_same = found.iter().zip(reasons).all(|(why, it)| why.contains(it));
        ensure!(found.len() == reasons.len() && is_same, "{found:?}");
        let (_, page) = http::get(node.config().http, "/metrics")?;
        let sample = format!("switchyard_connectors_unfit{{domain=\"{BOT}\"}} 1\n");
        ensure!(page.contains(&sample) != reasons.is_empty(), "the metric");
        Ok(())
    })
}

fn wait_for_status(node: &Node, state: &str, words: &str) -> Result<()> {
    eventually(&format!("the state {state}"), TIMEOUT, || {
        let row = &node.query(&["status"])?["domains"][0];
        ensure!(
            row["state"] == state && row["problems"].to_string().contains(words),
            "{row}"
        );
        Ok(())
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_c8_a_standby_stands_by_only_while_its_command_can_start() -> Result<()> {
    start(2, &replicas("standby"))?.run(|cluster| {
        let mut active = Copy::start(cluster, &[0])?;
        active
            .connector
            .wait_unready("the command has not connected")?;
        wait_for_status(&cluster[1], "down", "the command has not connected")?;
        let _bot = active.activated()?;
        active.connector.wait_ready()?;
        wait_for_status(&cluster[1], "ok", "")?;
        let script = cluster.dir().join("gateway").display().to_string();
        let nodes = [0, 1].map(|it| cluster[it].config().spare);
        let standby = Connector::start(nodes, &["--domain", BOT, "--", &script])?;
        standby.wait_for_log("Cannot start the command")?;
        standby.wait_unready("gateway: No such file")?;
        wait_for_unfit(&cluster[0], &["gateway: No such file"])?;
        wait_for_status(&cluster[1], "warning", "could not take over: cannot start")?;
        ensure!(!standby.log().contains("Instance registered"));

        fs::write(&script, "#!/bin/sh\nexec sleep 600\n")?;
        for _ in 0..2 {
            fs::set_permissions(&script, Permissions::from_mode(0o644))?;
            wait_for_unfit(&cluster[0], &["not executable"])?;
            wait_for(&cluster[0], BOT, "role", &["active"])?;
            fs::set_permissions(&script, Permissions::from_mode(0o755))?;
            standby.wait_ready()?;
            wait_for_unfit(&cluster[0], &[])?;
        }
        standby.wait_for_metric(r#"role{role="standby"} 1"#)?;
        standby.wait_for_metric("command_running 0")?;

        active.signal_command(Signal::KILL)?;
        standby.wait_for_metric(r#"role{role="active"} 1"#)?;
        standby.wait_for_metric("command_starts_total 1")?;
        active
            .connector
            .wait_for_metric("command_failures_total 1")?;
        active.connector.wait_ready()?;
        ensure!(!active.connector.log().contains("two copies"));
        guide_lists_the_metrics_in(&standby.get("/metrics")?.1)
    })
}

fn guide_lists_the_metrics_in(page: &str) -> Result<()> {
    const PREFIX: &str = "switchyard_connector_";
    let guide = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/guides/connect.md");
    let guide = fs::read_to_string(guide)?;
    let names = |text: &str| {
        let words = text.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
        let names = words.filter(|it| it.starts_with(PREFIX));
        names
            .map(str::to_owned)
            .collect::<std::collections::BTreeSet<_>>()
    };
    ensure!(names(&guide) == names(page), "{:?}", names(page));
    Ok(())
}

#[test]
fn contract_c8_a_standby_whose_last_run_never_connected_is_unfit() -> Result<()> {
    start(1, &replicas("standby"))?.run(|cluster| {
        let node = cluster[0].config().spare;
        let failing = Connector::start([node], &["--domain", BOT, "--", "false"])?;
        failing.wait_for_log("The command has exited")?;
        let mut active = Copy::start(cluster, &[0])?;
        let _bot = active.activated()?;
        failing.wait_for_metric(r#"role{role="standby"} 1"#)?;
        failing.wait_unready("ended before it connected (exit status: 1)")?;
        wait_for_unfit(&cluster[0], &["exit status: 1"])
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_c8_a_registered_standby_reports_a_stale_ca_or_secret() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let certfile = TestCa::new(dir.path(), "ca")?.issue("node", &["localhost"])?;
    TestCa::new(dir.path(), "other")?;
    let [ca, other, used] = ["ca.pem", "other.pem", "used.pem"].map(|it| dir.path().join(it));
    fs::copy(&ca, &used)?;
    let tls =
        format!("\ntls = {{mode = 'starttls', verify_mode = 'none', certfile = {certfile:?}}}");
    start(1, &(replicas("standby") + &tls))?.run(|cluster| {
        let mut active = Copy::start(cluster, &[0])?;
        let _bot = active.activated()?;
        let node = format!("localhost:{}", cluster[0].config().spare.port());
        let path = used.to_str().context("not UTF-8")?;
        let standby = Connector::start([node], &["--ca", path, "--domain", BOT, "--", "true"])?;
        standby.wait_ready()?;

        fs::copy(&other, &used)?;
        standby.wait_unready("not from a CA in --ca")?;
        wait_for_unfit(&cluster[0], &["not from a CA in --ca"])?;
        fs::copy(&ca, &used)?;
        let secret = fs::read(standby.password_file())?;
        fs::write(standby.password_file(), "stale")?;
        wait_for_unfit(&cluster[0], &["the secret in --password-file"])?;
        fs::write(standby.password_file(), secret)?;
        wait_for_unfit(&cluster[0], &[])?;
        ensure!(standby.log().matches("Instance registered").count() == 1);
        standby.wait_ready()
    })
}

#[test]
fn contract_c8_settings_that_let_two_copies_run_or_keep_a_standby_out_are_named() -> Result<()> {
    simulate!();
    for (keys, warning) in [
        ("", "is no standby"),
        ("conflict_scope = 'cluster'", "is no standby"),
        (
            "conflict_behaviour = 'share'\nbalance = 'local'",
            "two copies",
        ),
    ] {
        start(1, keys)?.run(|cluster| {
            let _first = Copy::start(cluster, &[0])?;
            let second = Copy::start(cluster, &[0])?;
            second.connector.wait_for_log(warning)?;
            second.connector.wait_for_log("[[component]]")
        })?;
    }
    Ok(())
}
