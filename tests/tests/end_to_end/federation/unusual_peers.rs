//! Remote servers that are slow or have unusual certificates, and what `s2s test` says about them.

use std::fs;
use std::io::{Write, copy, sink};
use std::net::SocketAddr;

use anyhow::{Result, ensure};
use switchyard_tests::os::{TcpListener, thread};
use switchyard_tests::tls::TlsProxy;
use switchyard_tests::{Cluster, Node, RemoteBehaviour, RemoteServer, TestCa};

use super::fixture::{OWN, with};

const VERSION_1: &str = concat!(
    include_str!("../../../../crates/listener/testdata/tls/gateway-v1.pem"),
    include_str!("../../../../crates/listener/testdata/tls/gateway-pkcs8.key"),
);

/// Starts a node that reaches `far.test` by direct TLS at `address`.
fn start(cluster: &mut Cluster, address: SocketAddr, tls: &str) -> Result<()> {
    let port = address.port();
    let far =
        format!("{{host = \"far.test\", ip_address = \"127.0.0.1\", port = {port}, tls = true}}");
    cluster[0].configure(|config| {
        config.more = format!("[s2s.outgoing]\naddress = [{far}]\n[s2s.outgoing.tls]\n{tls}\n")
    })?;
    cluster.start_all()
}

fn s2s_test(node: &Node, code: i32, words: &str) -> Result<String> {
    let output = node.switchyard(&["s2s", "test", "far.test", "--from", OWN])?;
    ensure!(
        output.code == code && output.stdout.contains(words),
        "{output:?}"
    );
    Ok(output.stdout)
}

#[test]
fn contract_f8_the_dialback_verdict_may_take_longer_than_other_replies() -> Result<()> {
    simulate!();
    let slow = RemoteServer::start("far.test", RemoteBehaviour::SlowToVerify)?;
    with(&[&slow], |cluster, own| {
        own.send_message("a@far.test", "hello")?;
        s2s_test(&cluster[0], 0, "dialback")?;
        ensure!(slow.receive()?.body() == "hello");
        Ok(())
    })
}

#[test]
fn a_version_1_certificate_is_named_when_verified_and_accepted_otherwise() -> Result<()> {
    Cluster::prepare(1)?.run(|cluster| {
        let far = RemoteServer::start("far.test", RemoteBehaviour::Normal)?;
        let file = cluster.dir().join("far.pem");
        fs::write(&file, VERSION_1)?;
        let proxy = TlsProxy::start(&file, far.address())?;
        TestCa::new(cluster.dir(), "ca")?;
        start(cluster, proxy.address, "cacertfile = \"ca.pem\"")?;
        let mut own = cluster[0].connect(OWN)?;
        s2s_test(&cluster[0], 1, "X.509 version 1")?;
        cluster[0].reload(|text| text + "verify_mode = \"none\"\n")?;
        cluster[0].wait_for_log("Configuration reloaded")?;
        own.send_message("a@far.test", "hello")?;
        ensure!(far.receive()?.body() == "hello");
        Ok(())
    })
}

#[test]
fn a_handshake_failure_names_p521_as_a_cause() -> Result<()> {
    simulate!();
    // The fatal `handshake_failure` alert, which is all that a server with a P-521 key sends.
    const ALERT: [u8; 7] = [21, 3, 3, 0, 2, 2, 40];
    let far = TcpListener::bind("127.0.0.1:0")?;
    let address = far.local_addr()?;
    thread::spawn(move || {
        let (mut socket, _) = far.accept()?;
        socket.write_all(&ALERT)?;
        copy(&mut socket, &mut sink())
    });
    Cluster::prepare(1)?.run(|cluster| {
        start(cluster, address, "verify_mode = \"none\"")?;
        let _own = cluster[0].connect(OWN)?;
        s2s_test(&cluster[0], 1, "P-521").map(drop)
    })
}

#[test]
fn an_empty_trust_store_is_reported_as_a_local_problem() -> Result<()> {
    Cluster::prepare(1)?.run(|cluster| {
        let far = RemoteServer::start("far.test", RemoteBehaviour::Normal)?;
        let certificate = TestCa::new(cluster.dir(), "ca")?.issue("far", &["far.test"])?;
        let proxy = TlsProxy::start(&certificate, far.address())?;
        let store = cluster.dir().join("store.pem");
        fs::write(&store, "")?;
        let variable = format!("SSL_CERT_FILE={}", store.display());
        cluster[0].run_by(
            ["env", "-u", "SSL_CERT_DIR", &variable]
                .map(str::to_owned)
                .into(),
        );
        start(cluster, proxy.address, "")?;
        let _own = cluster[0].connect(OWN)?;
        let report = s2s_test(&cluster[0], 1, "trust store of this node is empty")?;
        ensure!(
            report.contains("ca-certificates") && !report.contains("operator"),
            "{report}"
        );
        Ok(())
    })
}
