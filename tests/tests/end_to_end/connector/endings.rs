//! Refusals and deliberate disconnects reach the component, and nothing resumes after them.

use std::fs;

use anyhow::{Context, Result, ensure};
use switchyard_tests::{Component, Listener, SECRET, cli};

use super::fixture::{Connector, replicas, start, talk, wait_for};

#[test]
fn a_kicked_disconnected_or_drained_instance_does_not_resume() -> Result<()> {
    simulate!();
    start(1, &replicas("sender"))?.run(|cluster| {
        let node = &cluster[0];
        let kicking = node.listener(Listener::KickOld);
        let connectors = [
            Connector::start([kicking], &[])?,
            Connector::to(cluster, &[0])?,
        ];
        let mut kicked = connectors[0].connect("kicked.test")?;
        let _successor = Component::connect(kicking, "kicked.test")?;
        ensure!(kicked.receive_stream_error("conflict")? == "Replaced by new connection");

        let mut disconnected = connectors[1].connect("a.test")?;
        node.query(&["components", "disconnect", "a.test"])?;
        disconnected.receive_stream_error("policy-violation")?;

        let mut drained = connectors[1].connect("b.test")?;
        let _other = Component::connect(node.config().spare, "b.test")?;
        let rows = wait_for(node, "b.test", "role", &["active", "active"])?;
        let instance = rows[0]["instance"].as_str().context("no instance")?;
        node.query(&["components", "drain", "b.test", "--instance", instance])?;
        drained.receive_stream_error("policy-violation")?;
        ensure!(!connectors.iter().any(|it| it.log().contains("Looking for")));
        Ok(())
    })
}

#[test]
fn a_rotated_secret_works_and_a_revoked_one_keeps_nothing_alive() -> Result<()> {
    simulate!();
    start(1, "disconnect_revoked = true")?.run(|cluster| {
        let own = format!("password = '{SECRET}'");
        let both = format!("password = ['rotated', '{SECRET}']");
        let connector = Connector::to(cluster, &[0])?;
        let mut old = connector.connect("old.test")?;
        connector.refuses("new.test", "rotated", "not-authorized")?;
        fs::write(connector.password_file(), "rotated\n")?;
        connector.refuses("other.test", SECRET, "not-authorized")?;
        // Now the node refuses it.
        connector.refuses("new.test", "rotated", "not-authorized")?;
        connector.wait_for_log("Ended a component's stream domain=new.test")?;

        cluster[0].edit(|text| text.replace(&own, &both))?;
        ensure!(cluster[0].terminate()?.success());
        cluster.start_all()?;
        fs::remove_file(connector.password_file())?;
        let new = Component::open(connector.address(), "new.test", "")?;
        let mut new = new.authenticate("rotated")?;
        connector.wait_for_log("using the previous secret")?;
        wait_for(&cluster[0], "old.test", "node", &["node1"])?;
        talk(&mut old, &mut new, "both are valid")?;

        cluster[0].reload(|text| text.replace(&both, "password = 'rotated'"))?;
        old.receive_stream_error("reset")?;
        cluster[0].edit(|text| text.replace("'rotated'", "'third'"))?;
        ensure!(cluster[0].terminate()?.success());
        cluster.start_all()?;
        new.receive_stream_error("not-authorized")?;
        Ok(())
    })
}

#[test]
fn the_node_decides_about_names_and_stanza_sizes() -> Result<()> {
    simulate!();
    start(1, "domains = ['*.test']\nmax_stanza_size = 2000000")?.run(|cluster| {
        let connector = Connector::to(cluster, &[0])?;
        connector.refuses("a.other", SECRET, "host-unknown")?;
        let (mut a, mut b) = (connector.connect("a.test")?, connector.connect("b.test")?);
        connector.refuses("a.test", SECRET, "conflict")?;
        let start = "<message from='a.test' to='b.test'><body>";
        let text = "x".repeat(1_500_000);
        a.send(&format!("{start}{text}</body></message>"))?;
        b.receive_message(&text)?;
        a.send(&format!("{start}{text}{text}"))?;
        a.receive_stream_error("policy-violation")?;
        b.send("<a></b>")?;
        b.receive_stream_error("not-well-formed")?;
        wait_for(&cluster[0], "b.test", "node", &[])?;
        ensure!(!connector.log().contains("Looking for"));
        Ok(())
    })
}

#[test]
fn contract_a3_bad_options_have_their_exit_codes() -> Result<()> {
    simulate!();
    let running = Connector::start(["127.0.0.1:1"], &[])?;
    let (file, taken) = (running.password_file(), running.address().to_string());
    let file = file.to_str().context("not UTF-8")?;
    let missing = format!("{file}.missing");
    for (password_file, options, code, words) in [
        (file, &[][..], 2, "--node"),
        (file, &["--node", "no-port"], 2, "HOST:PORT"),
        (file, &["--node", &taken], 64, "own --listen address"),
        (&missing, &["--node", "127.0.0.1:1"], 64, "cannot be read"),
        (file, &["--node", "127.0.0.1:1", "--ca", file], 64, "no CA"),
        (file, &["--node", "127.0.0.1:1"], 1, "cannot listen"),
        (file, &["--node", "127.0.0.1:1"], 1, "also Prosody's"),
    ] {
        let common = ["connect", "--listen", &taken, "--password-file"];
        let output = cli::run([&common, &[password_file][..], options].concat())?;
        let is_right = output.code == code && output.stderr.contains(words);
        ensure!(is_right, "{options:?}: {output:?}");
    }
    Ok(())
}
