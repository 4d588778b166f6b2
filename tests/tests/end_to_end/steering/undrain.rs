//! `cluster undrain`.

use anyhow::{Result, ensure};
use switchyard_tests::os::{TcpListener, TcpStream};
use switchyard_tests::{
    Cluster, Component, Host, Listener, Node, SECRET, TIMEOUT, TestCa, eventually, http,
};

const GATEWAY: &str = "gateway.host.test";

fn change(via: &Node, command: &str, node: &Node) -> Result<String> {
    let output = via.cluster(&[command, node.name()])?;
    ensure!(output.code == 0, "{output:?}");
    Ok(output.stdout)
}

#[test]
fn contract_a3_a_drained_node_comes_back_again_and_again_and_may_lead() -> Result<()> {
    simulate!();
    Cluster::start(3)?.run(|cluster| {
        let (via, node) = (&cluster[0], &cluster[1]);
        let is_drained =
            || anyhow::Ok(via.query(&["cluster", "status"])?["nodes"][1]["drained"] == true);
        ensure!(change(via, "undrain", node)?.contains("already in service"));
        let mut sender = via.connect("a.example")?;
        for _ in 0..3 {
            let mut receiver = node.connect("b.example")?;
            sender.send_message("b.example", "hello")?;
            receiver.receive_message("hello")?;
            change(via, "drain", node)?;
            ensure!(is_drained()?);
            receiver.receive_stream_error("system-shutdown")?;
            drop(receiver);
            change(via, "undrain", node)?;
            ensure!(!is_drained()?);
        }
        eventually("the undrained node to lead", TIMEOUT, || {
            let leader = cluster.leader()?;
            if leader != 1 {
                change(via, "drain", &cluster[2 - leader])?;
                change(via, "undrain", &cluster[leader])?;
                change(via, "drain", &cluster[leader])?;
            }
            ensure!(cluster.leader()? == 1);
            Ok(())
        })?;
        cluster[1].wait_ready()
    })
}

#[test]
fn contract_a3_u1_p2_all_ports_and_uplinks_come_back_as_they_are_configured_by_then() -> Result<()>
{
    simulate!();
    let host = Host::start("")?;
    Cluster::prepare(1)?.run(|cluster| {
        let certificate = TestCa::new(cluster.dir(), "ca")?.issue("own", &[GATEWAY])?;
        let servers = cluster[0].config().spare;
        let s2s = format!(
            "[s2s]\ncertfiles = [{certificate:?}]\noutgoing.tls.verify_mode = \"none\"\n\
             [[listen.s2s]]\nport = {}\nip_address = \"127.0.0.1\"\ntls.cacertfile = \"ca.pem\"\n",
            servers.port()
        );
        cluster[0].configure(|config| config.more = s2s + &host.uplink(GATEWAY))?;
        cluster.start_all()?;
        host.wait_for(GATEWAY, 1)?;
        let node = &cluster[0];
        change(node, "drain", node)?;
        node.reload(|text| text.replacen(SECRET, "new", 1))?;
        node.wait_for_log("Configuration reloaded")?;

        let squatter = eventually("a free port", TIMEOUT, || Ok(TcpListener::bind(servers)?))?;
        let refused = node.cluster(&["undrain", "node1"])?;
        let reason = format!("node1 is still drained: cannot listen on {servers}");
        ensure!(
            refused.code == 1 && refused.stderr.contains(&reason),
            "{refused:?}"
        );
        let components = node.listener(Listener::Disconnect);
        ensure!(TcpStream::connect(components).is_err());
        ensure!(http::get(node.config().http, "/readyz")?.0 == 503);
        drop(squatter);

        eventually("the undrain", TIMEOUT, || change(node, "undrain", node))?;
        TcpStream::connect(servers)?;
        host.wait_for(GATEWAY, 2)?;
        let connect = || Component::open(components, GATEWAY, "")?.authenticate("new");
        let mut gateway = connect()?;
        gateway.send_message("romeo@host.test", "up")?;
        ensure!(host.receive()?.body() == "up");
        // Draining the last node turns `hold` off. The undrain must turn it back on.
        gateway.close()?;
        host.send_message("romeo@host.test", GATEWAY, "down")?;
        connect()?.receive_message("down").map(drop)
    })
}
