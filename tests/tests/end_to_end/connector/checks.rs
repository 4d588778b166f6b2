//! What a connector without a command finds out before any component connects (contract C8).

use std::fs;
use std::io::{self, Write};
use std::net::TcpListener;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use switchyard_tests::{Cluster, Host, SECRET, TIMEOUT, cli};

use super::fixture::{Connector, start, talk};

#[test]
fn contract_c8_readiness_follows_the_secret_and_the_node() -> Result<()> {
    simulate!();
    start(1, "hold = 30000\ndomains = ['a.test', 'b.test']")?.run(|cluster| {
        let node = cluster[0].config().spare;
        let connector = Connector::start([node], &["--log-format", "json"])?;
        connector.wait_ready()?;
        ensure!(connector.get("/healthz")? == (200, "ok\n".to_owned()));
        ensure!(!cluster[0].log().contains("connector-check"));

        fs::write(connector.password_file(), format!("{SECRET} \n"))?;
        connector.wait_unready("has whitespace at an end")?;
        connector.wait_for_log(r#""event":"connector_check_failed""#)?;
        fs::write(connector.password_file(), SECRET)?;
        connector.wait_ready()?;

        let (mut a, mut b) = (connector.connect("a.test")?, connector.connect("b.test")?);
        cluster[0].terminate()?;
        connector.wait_unready("looking for another node")?;
        connector.wait_for_metric(r#"sessions{state="resuming"} 2"#)?;
        cluster.start_all()?;
        talk(&mut a, &mut b, "resumed")?;
        connector.wait_for_metric(r#"sessions{state="connected"} 2"#)?;
        connector.wait_for_metric(&format!(r#"node_up{{node="{node}"}} 1"#))?;
        ensure!(!connector.get("/metrics")?.1.contains("resumptions_total 0"));
        for line in connector.log().lines() {
            let line: Value = serde_json::from_str(line)?;
            ensure!(line["event"].is_string(), "{line}");
        }
        Ok(())
    })
}

#[test]
fn contract_c8_another_server_is_named_and_gets_no_handshake_for_a_command() -> Result<()> {
    const WORDS: &str = "this is not a Switchyard node";
    let host = Host::start("")?;
    let plain = Connector::start([host.address()], &[])?;
    plain.wait_for_log(WORDS)?;
    plain.wait_unready(WORDS)?;
    let supervising = Connector::start([host.address()], &["--domain", "a.test", "--", "true"])?;
    // Once from its check, and once from its search for a node.
    supervising.wait_for_log("The check of a node has failed")?;
    supervising.wait_for_log("Node is unavailable")?;
    ensure!(host.connections("a.test") == 0 && !supervising.log().contains("registered"));
    let _a = plain.connect("a.test")?;
    plain.wait_for_log(&format!("plain proxy: {WORDS}"))
}

#[test]
fn contract_c8_an_old_node_is_refused_with_the_upgrade_step() -> Result<()> {
    const WORDS: &str = "older than 0.4.0: upgrade the nodes to 0.4.0 or later";
    // The attributes of releases 0.1.0, 0.2.0 and 0.3.0.
    for attributes in [
        "",
        " resumption='1'",
        " resumption='1' revision='1' causes='1' checks='1'",
    ] {
        let node = TcpListener::bind("127.0.0.1:0")?;
        let address = node.local_addr()?;
        let connector = Connector::start([address], &["--domain", "a.test", "--", "true"])?;
        // Neither the first attempt nor the next one gets a handshake.
        for _ in 0..2 {
            let (mut socket, _) = node.accept()?;
            let header = format!(
                "<?xml version='1.0'?><stream:stream xmlns='jabber:component:accept' \
                 xmlns:stream='http://etherx.jabber.org/streams' from='a.test'{attributes} id='{}'>",
                "0".repeat(32)
            );
            socket.write_all(header.as_bytes())?;
            socket.set_read_timeout(Some(TIMEOUT))?;
            let sent = io::read_to_string(socket)?;
            ensure!(
                sent.contains(" release='") && !sent.contains("<handshake"),
                "{sent}"
            );
        }
        connector.wait_for_log(WORDS)?;
    }
    Ok(())
}

#[test]
fn contract_c8_the_secret_of_a_declared_component_passes() -> Result<()> {
    simulate!();
    let mut cluster = Cluster::prepare(1)?;
    let node = cluster[0].config().spare;
    cluster[0].configure(|config| {
        config.more = format!(
            "[[listen.component]]\nip_address = '{}'\nport = {}\n\
             [[component]]\ndomain = 'a.test'\npassword = '{SECRET}'\n",
            node.ip(),
            node.port()
        );
    })?;
    cluster.start_all()?;
    cluster.run(|_| {
        Connector::start([node], &[])?.wait_ready()?;
        let misspelt = Connector::start([node], &["--domain", "b.test", "--", "true"])?;
        misspelt.wait_unready("host-unknown")
    })
}

#[test]
fn a_wrong_port_is_explained() -> Result<()> {
    simulate!();
    let without_port = cli::run(["connect", "--password-file", "secret", "--node", "node1"])?;
    ensure!(without_port.stderr.contains("such as node1:8888"));
    let dir = tempfile::tempdir()?;
    let [secret, ca] = ["secret", "ca.pem"].map(|it| dir.path().join(it));
    let [secret, ca] = [&secret, &ca].map(|it| it.to_str().context("not UTF-8"));
    let (secret, ca) = (secret?, ca?);
    fs::write(secret, cli::run(["cluster", "secret"])?.stdout)?;
    fs::write(
        ca,
        cli::run(["cluster", "ca", "--secret-file", secret])?.stdout,
    )?;
    start(1, "")?.run(|cluster| {
        let keys = format!("[cluster]\nsecret_file = {secret:?}");
        cluster[0].edit(|text| text.replace("[cluster]", &keys))?;
        cluster[0].terminate()?;
        cluster.start_all()?;
        for options in [&["--ca", ca][..], &[]] {
            Connector::start([cluster[0].config().peers], options)?.wait_unready("peer port")?;
        }
        Ok(())
    })
}
