//! Changed certificate, key and CA files take effect without a signal.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use switchyard_tests::tls::{TlsProxy, certificate, presents};
use switchyard_tests::{
    Cluster, Host, Listener, Node, RemoteBehaviour, RemoteServer, SECRET, TIMEOUT, TestCa,
    eventually, http,
};

use crate::node_tls::{cluster_tls, make_certificates};

const OWN: &str = "gw.own.test";

/// Points `link` at `target` atomically, as Kubernetes does with `..data`.
fn swap(link: &Path, target: &str) -> Result<()> {
    let new = link.with_extension("new");
    symlink(target, &new)?;
    Ok(fs::rename(new, link)?)
}

/// Splits a file from [`TestCa`] into `fullchain.pem` and `privkey.pem` in `dir`.
fn split(file: &Path, dir: &Path) -> Result<()> {
    let text = fs::read_to_string(file)?;
    let (chain, key) = text.split_at(text.rfind("-----BEGIN").context("no key")?);
    fs::create_dir_all(dir)?;
    fs::write(dir.join("fullchain.pem"), chain)?;
    Ok(fs::write(dir.join("privkey.pem"), key)?)
}

fn will_present(address: SocketAddr, name: &str, file: &Path) -> Result<()> {
    let expected = certificate(file)?;
    eventually("the renewed certificate", TIMEOUT, || {
        presents(address, name, &expected)
    })
}

fn will_reject(node: &Node, count: usize) -> Result<()> {
    eventually("the count of rejected changes", TIMEOUT, || {
        let (_, page) = http::get(node.config().http, "/metrics")?;
        ensure!(page.contains(&format!(
            "\nswitchyard_certificate_changes_rejected {count}\n"
        )));
        Ok(())
    })
}

fn s2s_port(node: &Node) -> String {
    let port = node.config().spare.port();
    format!(
        "[[listen.s2s]]\nport = {port}\nip_address = \"127.0.0.1\"\n[listen.s2s.tls]\nmode = \"tls\"\n"
    )
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_a4_every_port_renews_and_other_edits_wait_for_the_signal() -> Result<()> {
    Cluster::prepare(1)?.run(|cluster| {
        let dir = cluster.dir().to_owned();
        for version in ["1", "2"] {
            make_certificates(&dir.join(version), &["node1"])?;
        }
        swap(&dir.join("data"), "1")?;
        fs::write(dir.join("secret"), SECRET)?;
        let pair = "certfile = \"data/node1.pem\"\nkeyfile = \"data/node1.key\"\n";
        let (s2s, peers) = (s2s_port(&cluster[0]), cluster_tls(&dir.join("data"), "node1"));
        cluster[0].edit(|text| {
            let text = text.replacen(&format!("password = \"{SECRET}\""), "password_file = \"secret\"", 1);
            format!("{text}[listen.component.tls]\n{pair}verify_mode = \"none\"\n[api.tls]\n{pair}{s2s}{pair}{peers}")
        })?;
        cluster.start_all()?;
        let node = &cluster[0];
        let mut before = node.connect("before.example")?;

        fs::write(dir.join("secret"), "another secret")?;
        node.edit(|text| text + "[unfinished")?;
        swap(&dir.join("data"), "2")?;
        let config = node.config();
        for port in [node.listener(Listener::Hidden), config.api, config.spare, config.peers] {
            will_present(port, "node1", &dir.join("2/node1.pem"))?;
        }
        node.connect("after.example")?.send_message("before.example", "hello")?;
        before.receive_message("hello")?;

        node.reload(|text| text.replace("[unfinished", ""))?;
        node.wait_for_log("Configuration reloaded")?;
        ensure!(node.connect("late.example").is_err(), "the old secret still works");
        Ok(())
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_a4_a_half_written_pair_keeps_the_old_one_and_delays_no_other() -> Result<()> {
    Cluster::prepare(1)?.run(|cluster| {
        let dir = cluster.dir().to_owned();
        let ca = TestCa::new(&dir, "ca")?;
        let (old, new) = (ca.issue("old", &["a.test"])?, ca.issue("new", &["a.test"])?);
        split(&old, &dir.join("archive/1"))?;
        split(&new, &dir.join("archive/2"))?;
        fs::create_dir_all(dir.join("live/a"))?;
        let link = |name: &str, version: u8| {
            swap(
                &dir.join("live/a").join(name),
                &format!("../../archive/{version}/{name}"),
            )
        };
        link("fullchain.pem", 1)?;
        link("privkey.pem", 1)?;
        split(
            &ca.issue_until("expired", &["b.test"], 2021)?,
            &dir.join("live/b"),
        )?;
        let s2s = s2s_port(&cluster[0]);
        cluster[0].edit(|text| text + &s2s + "[s2s]\ncertfiles = [\"live/*/*.pem\"]\n")?;
        cluster.start_all()?;
        let (node, port) = (&cluster[0], cluster[0].config().spare);
        ensure!(node.cluster(&["status"])?.stdout.contains("has expired"));

        link("fullchain.pem", 2)?;
        let successor = ca.issue("successor", &["b.test"])?;
        split(&successor, &dir.join("live/b-0001"))?;
        will_reject(node, 1)?;
        will_present(port, "b.test", &successor)?;
        presents(port, "a.test", &certificate(&old)?)?;
        node.wait_for_log("Changed TLS files cannot be loaded")?;

        link("privkey.pem", 2)?;
        will_reject(node, 0)?;
        will_present(port, "a.test", &new)?;
        // The expired certificate has a successor, so it raises neither a problem nor an alert.
        let status = node.cluster(&["status"])?;
        ensure!(!status.stdout.contains("has expired"), "{status:?}");
        let (_, page) = http::get(node.config().http, "/metrics")?;
        ensure!(page.contains("live/b-0001/") && !page.contains("live/b/"));
        Ok(())
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_a4_outgoing_connections_use_renewed_files_and_uplinks_stay_open() -> Result<()> {
    Cluster::prepare(1)?.run(|cluster| {
        let dir = cluster.dir().to_owned();
        let (ca, other_ca) = (TestCa::new(&dir, "ca")?, TestCa::new(&dir, "other")?);
        let (host, far) = (Host::start("")?, RemoteServer::start("far.test", RemoteBehaviour::Normal)?);
        let uplink = host.uplink("up.own.test");
        let plain = uplink.split('"').nth(1).context("no server")?;
        let host_tls = TlsProxy::start(&ca.issue("host", &["127.0.0.1"])?, plain.parse()?)?;
        let far_tls = TlsProxy::start(&other_ca.issue("far", &["far.test"])?, far.address())?;
        let old = certificate(&ca.issue("own", &[OWN])?)?;
        let uplink = uplink.replace(plain, &host_tls.address.to_string());
        let (files, port) = ("certfile = \"own.pem\"\ncacertfile = \"ca.pem\"\n", far_tls.address.port());
        cluster[0].edit(|text| format!(
            "{text}{uplink}[uplink.tls]\n{files}[s2s.outgoing.tls]\n{files}[[s2s.outgoing.address]]\n\
             host = \"far.test\"\nip_address = \"127.0.0.1\"\nport = {port}\ntls = true\n"
        ))?;
        cluster.start_all()?;
        let node = &cluster[0];
        let _own = node.connect(OWN)?;
        host.wait_for("up.own.test", 1)?;
        let test = || node.switchyard(&["s2s", "test", "far.test", "--from", OWN]);
        ensure!(test()?.code == 1, "the CA is not trusted yet");

        let new = certificate(&ca.issue("own", &[OWN])?)?;
        fs::write(dir.join("ca.pem"), [fs::read(dir.join("ca.pem"))?, fs::read(dir.join("other.pem"))?].concat())?;
        eventually("both sections to be reloaded", TIMEOUT, || {
            ensure!(node.log().matches("TLS files reloaded").count() >= 2 && test()?.code == 0);
            Ok(())
        })?;
        ensure!(far_tls.clients().last() == Some(&new));
        node.reload(|text| text)?;
        node.wait_for_log("nothing has changed")?;
        node.connect("up.own.test")?.send_message("user@host.test", "hello")?;
        ensure!(host.receive()?.body() == "hello");
        ensure!(host_tls.clients() == [old.clone()], "the uplink has reconnected");

        host.hang_up()?;
        host.wait_for("up.own.test", 2)?;
        ensure!(host_tls.clients() == [old, new]);
        Ok(())
    })
}
