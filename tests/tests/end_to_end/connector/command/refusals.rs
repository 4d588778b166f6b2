//! One node's refusal is not final, with or without a command (contract C9).

use anyhow::{Result, ensure};
use rustix::process::Signal;
use switchyard_tests::os::TcpListener;
use switchyard_tests::{Cluster, Component, Listener, SECRET, TestCa};

use super::{BOT, Copy};
use crate::connector::fixture::{Connector, add_listener, replicas, start, talk, wait_for};

#[test]
fn contract_c9_a_gateway_passes_a_stale_node_also_while_its_only_other_restarts() -> Result<()> {
    simulate!();
    let mut cluster = Cluster::prepare(3)?;
    add_listener(
        &mut cluster,
        &(replicas("standby") + "\ndomains = ['*.test']"),
    )?;
    let stale = "domains = ['a.test']\npasswords = {'a.test' = 'old'}";
    cluster[0].edit(|text| text.replace("domains = ['*.test']", stale))?;
    cluster.start_all()?;
    cluster.run(|cluster| {
        let silent = TcpListener::bind("127.0.0.1:0")?;
        let [stale, good] = [0, 1].map(|node| cluster[node].config().spare);
        let plain = Connector::start([stale, silent.local_addr()?, good], &[])?;
        let mut copy = Copy::start(cluster, &[0, 1])?;
        let (mut user, mut bot) = (plain.connect("a.test")?, copy.activated()?);
        talk(&mut user, &mut bot, "connected")?;
        let is_down = format!(r#"node_up{{node="{stale}"}} 0"#);
        copy.connector.wait_for_metric(&is_down)?;
        copy.connector.wait_ready()?;
        ensure!(cluster[1].terminate()?.success());
        cluster.start_all()?;
        talk(&mut user, &mut bot, "resumed")?;
        ensure!(!copy.connector.log().contains("got SIGTERM\n"));

        copy.connector.refuses("a.other", SECRET, "host-unknown")?;
        plain.refuses("a.other", SECRET, "host-unknown")?;

        copy.connector.signal(Signal::KILL)?;
        wait_for(&cluster[1], BOT, "role", &[])?;
        Copy::start(cluster, &[0, 1])?.next_run(true)
    })
}

#[test]
fn contract_c9_a_command_passes_a_wrong_certificate_and_nodes_without_a_quorum() -> Result<()> {
    simulate!();
    let dir = tempfile::tempdir()?;
    let authority = TestCa::new(dir.path(), "ca")?;
    let (valid, wrong) = (
        authority.issue("valid", &["localhost"])?,
        authority.issue("wrong", &["other"])?,
    );
    let keys = format!("tls = {{mode = 'starttls', verify_mode = 'none', certfile = {valid:?}}}");
    // Three of seven nodes never have a quorum.
    let mut sick = Cluster::prepare(7)?;
    add_listener(&mut sick, &keys)?;
    sick[0].edit(|text| text.replace(&format!("{valid:?}"), &format!("{wrong:?}")))?;
    sick[1].edit(|text| text + "\n[registry]\non_no_quorum = 'accept_local'\n")?;
    for node in &mut sick[..3] {
        node.start()?;
        node.wait_for_log("Listening")?;
    }
    start(1, &keys)?.run(|cluster| {
        let nodes = sick[..3].iter().chain(cluster.iter());
        let nodes = nodes.map(|node| format!("localhost:{}", node.config().spare.port()));
        let ca = dir.path().join("ca.pem").display().to_string();
        let options = ["--ca", &ca, "--domain", BOT, "--", "sleep", "600"];
        let connector = Connector::start(nodes, &options)?;
        connector.wait_for_log("Command started")?;
        let mut bot = connector.connect(BOT)?;
        talk(&mut bot, &mut cluster[0].connect("a.test")?, "hello")?;
        connector.wait_for_log("The check of a node has failed")?;
        connector.wait_ready()
    })
}

#[test]
fn contract_c9_a_second_copy_goes_only_to_a_node_that_takes_several() -> Result<()> {
    simulate!();
    start(2, "conflict_behaviour = 'share'")?.run(|cluster| {
        let [first, second] = [0, 1].map(|node| cluster[node].listener(Listener::Disconnect));
        let _original = Component::connect(first, "a.test")?;
        // Only the first node can respond, so that a busy machine cannot change the order.
        let connector = Connector::start([first, second], &[])?;
        cluster[1].pause()?;
        let mut copy = Component::open(connector.address(), "a.test", "")?.send_digest(SECRET)?;
        connector.wait_for_log("already connected")?;
        cluster[1].resume()?;
        copy.receive_stream_error("conflict")?;
        let connector = Connector::start([first, cluster[1].config().spare], &[])?;
        connector.connect("a.test").map(drop)
    })
}
