//! Uplinks and s2s without XEP-0198, as receivers and as senders.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use switchyard_tests::tls::TlsProxy;
use switchyard_tests::{Cluster, Element, Host, RemoteBehaviour, RemoteServer, TestCa};

use super::relay::{Relay, drop_packets};
use super::{
    LOST, RECEIVER, SENDER, receive_bounces, receive_nothing, send_lost, wait_until_written,
};

const USER: &str = "user@far.test";

fn s2s(server: SocketAddr, is_tls: bool) -> String {
    format!(
        "[s2s.outgoing.tls]\nmode = \"starttls\"\nverify_mode = \"none\"\n\
         [[s2s.outgoing.address]]\nhost = \"far.test\"\nip_address = \"127.0.0.1\"\nport = {}\ntls = {is_tls}\n",
        server.port()
    )
}

/// Lets `server` receive one message and die. `sections` configures the route to an address.
fn check_dead_server(
    kind: &str,
    server: SocketAddr,
    is_tls: bool,
    sections: impl Fn(SocketAddr) -> String,
    receive: impl Fn() -> Result<Element>,
) -> Result<()> {
    Cluster::prepare(1)?.run(|cluster| {
        let file = TestCa::new(cluster.dir(), "ca")?.issue("far", &["127.0.0.1", "far.test"])?;
        let proxy = TlsProxy::start(&file, server)?;
        let relay = Relay::to(if is_tls { proxy.address } else { server })?;
        cluster[0].edit(|text| text + &sections(relay.address))?;
        cluster.start_all()?;
        if kind == "uplink" {
            crate::uplinks::holder(cluster)?;
        }
        let mut sender = cluster[0].connect(SENDER)?;
        sender.send_message(USER, "acknowledged")?;
        ensure!(receive()?.body() == "acknowledged");
        let host = relay.power_off()?;
        send_lost(&mut sender, USER)?;
        wait_until_written(&cluster[0], kind, 1 + LOST.len())?;
        host.reset()?;
        receive_bounces(&mut sender)?;
        receive_nothing(&mut sender)
    })
}

#[test]
fn contract_f8_a_dead_server_without_stream_management_causes_bounces() -> Result<()> {
    [false, true].into_iter().try_for_each(|is_tls| {
        let far = RemoteServer::start("far.test", RemoteBehaviour::Normal)?;
        check_dead_server(
            "s2s-out",
            far.address(),
            is_tls,
            |it| s2s(it, is_tls),
            || far.receive(),
        )
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_d1_a_dead_uplink_server_causes_bounces() -> Result<()> {
    ["", "[uplink.tls]\ncacertfile = \"ca.pem\"\n"]
        .into_iter()
        .try_for_each(|tls| {
            let host = Host::start("")?;
            let uplink = host.uplink(SENDER);
            let server = uplink.split('"').nth(1).context("no server")?;
            let sections = |relay: SocketAddr| uplink.replace(server, &relay.to_string()) + tls;
            check_dead_server("uplink", server.parse()?, !tls.is_empty(), sections, || {
                let received = host.receive()?;
                host.wait_for_probes()?;
                Ok(received)
            })
        })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_d1_users_behind_an_uplink_and_s2s_get_the_bounce() -> Result<()> {
    const FEDERATED: &str = "federated.example";
    let (host, far) = (
        Host::start("")?,
        RemoteServer::start("far.test", RemoteBehaviour::Normal)?,
    );
    Cluster::prepare(2)?.run(|cluster| {
        for node in cluster.iter() {
            let sections = format!(
                "{}{}[[listen.s2s]]\nport = {}\nip_address = \"127.0.0.1\"\n\
                 [listen.s2s.tls]\nmode = \"starttls\"\nverify_mode = \"none\"\ncertfile = \"own.pem\"\n",
                host.uplink(RECEIVER),
                s2s(far.address(), false),
                node.config().spare.port()
            );
            node.edit(|text| text.replace("hold = ", "write_timeout = 2000\nhold = ") + &sections)?;
        }
        TestCa::new(cluster.dir(), "ca")?.issue("own", &[FEDERATED])?;
        cluster.start_all()?;
        crate::uplinks::holder(cluster)?;
        // One of the nodes is where the stanza enters the cluster.
        for node in cluster.iter() {
            let sockets = [node.connect(RECEIVER)?.into_socket(), node.connect(FEDERATED)?.into_socket()];
            sockets.iter().try_for_each(drop_packets)?;
            host.send_message("user@host.test", RECEIVER, "lost")?;
            let mut stream = far.connect(cluster[0].config().spare, FEDERATED)?;
            stream.prove()?;
            stream.send(&format!("<message from='{USER}' to='{FEDERATED}' id='lost'/>"))?;
            for bounce in [host.receive()?, far.receive()?] {
                ensure!(bounce.stanza_error() == Some(("remote-server-timeout", "wait")), "{bounce:?}");
            }
        }
        Ok(())
    })
}
