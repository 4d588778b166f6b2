//! A component's host dies, or the component only stops reading.

use std::io::Read;
use std::sync::Arc;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use switchyard_listener::tls::provider;
use switchyard_tests::{Cluster, Component, Listener, Node, SECRET, TIMEOUT, TestCa, client, tls};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, StreamOwned};

use super::relay::{DeadHost, Relay, drop_packets};
use super::{
    LOST, RECEIVER, SENDER, SILENCE, receive_bounces, receive_nothing, send_lost, start,
    wait_until_written,
};

const NO_TIMEOUT: &str = "write_timeout = 600000";
/// More messages than a receive buffer holds, and fewer than an outbox does.
const BURST: usize = 600;

/// Connects a receiver that gets one message and then dies, and sends it [`LOST`].
fn write_to_dead_host(node: &Node, sender: &mut Component) -> Result<DeadHost> {
    let relay = Relay::to(node.listener(Listener::KickOld))?;
    let mut receiver = Component::connect(relay.address, RECEIVER)?;
    sender.send_message(RECEIVER, "acknowledged")?;
    receiver.receive_message("acknowledged")?;
    let host = relay.power_off()?;
    send_lost(sender, RECEIVER)?;
    Ok(host)
}

fn send_burst(sender: &mut Component) -> Result<()> {
    let body = "x".repeat(1000);
    let message = |id| {
        format!("<message from='{SENDER}' to='{RECEIVER}' id='{id}'><body>{body}</body></message>")
    };
    sender.send(&(0..BURST).map(message).collect::<String>())
}

#[test]
fn contract_d1_a_timeout_bounces_to_a_sender_on_another_node() -> Result<()> {
    start(2, "write_timeout = 2000")?.run(|cluster| {
        let mut sender = cluster[1].connect(SENDER)?;
        let _host = write_to_dead_host(&cluster[0], &mut sender)?;
        receive_bounces(&mut sender)?;
        receive_nothing(&mut sender)
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_d1_s11_a_sole_instance_stays_connected_until_a_reset_bounces() -> Result<()> {
    start(1, NO_TIMEOUT)?.run(|cluster| {
        let mut sender = cluster[0].connect(SENDER)?;
        let host = write_to_dead_host(&cluster[0], &mut sender)?;
        ensure!(sender.receive_within(SILENCE)?.is_none());
        host.reset()?;
        receive_bounces(&mut sender)
    })
}

#[test]
fn contract_d1_a_kick_bounces_and_resends_nothing() -> Result<()> {
    start(1, NO_TIMEOUT)?.run(|cluster| {
        let node = &cluster[0];
        let mut sender = node.connect(SENDER)?;
        let _host = write_to_dead_host(node, &mut sender)?;
        wait_until_written(node, "component", 1 + LOST.len())?;
        let mut successor = Component::connect(node.listener(Listener::KickOld), RECEIVER)?;
        receive_bounces(&mut sender)?;
        receive_nothing(&mut successor)
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_d1_a_stopping_node_bounces_before_it_exits() -> Result<()> {
    for count in [1, 3] {
        start(count, NO_TIMEOUT)?.run(|cluster| {
            let mut sender = cluster[count - 1].connect(SENDER)?;
            let _host = write_to_dead_host(&cluster[0], &mut sender)?;
            wait_until_written(&cluster[0], "component", 1 + LOST.len())?;
            cluster[0].signal(Signal::TERM)?;
            receive_bounces(&mut sender)?;
            cluster[0].wait_exit().map(drop)
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_s11_traffic_leaves_a_silent_instance() -> Result<()> {
    start(2, NO_TIMEOUT)?.run(|cluster| {
        let mut other = cluster[1].connect(RECEIVER)?;
        let mut sender = cluster[0].connect(SENDER)?;
        let _host = write_to_dead_host(&cluster[0], &mut sender)?;
        cluster[0].wait_for_log("its host stopped acknowledging")?;
        sender.send_message(RECEIVER, "new")?;
        other.receive_message("new")?;
        receive_bounces(&mut sender)
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_s11_a_stopped_reader_is_not_dead_until_its_host_is() -> Result<()> {
    start(2, NO_TIMEOUT)?.run(|cluster| {
        let _other = cluster[1].connect(RECEIVER)?;
        let mut sender = cluster[0].connect(SENDER)?;
        let mut stopped = cluster[0].connect(RECEIVER)?;
        send_burst(&mut sender)?;
        // Long enough for window probes to be further apart than the silence timeout.
        ensure!(sender.receive_within(2 * SILENCE)?.is_none());
        for id in 0..BURST {
            ensure!(stopped.receive()?.attribute("id") == id.to_string());
        }
        send_burst(&mut sender)?;
        let socket = stopped.into_socket();
        drop_packets(&socket)?;
        sender.send_message(RECEIVER, "last")?;
        cluster[0].wait_for_log("its host stopped acknowledging")
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_p2_a_component_that_reads_the_rest_late_causes_no_bounce() -> Result<()> {
    let mut cluster = Cluster::prepare(1)?;
    cluster[0].edit(|text| text.replace("hold = 2000", &format!("{NO_TIMEOUT}\nhold = 600000")))?;
    cluster.start_all()?;
    cluster.run(|cluster| {
        let mut sender = cluster[0].connect(SENDER)?;
        let mut receiver = cluster[0].connect(RECEIVER)?;
        send_burst(&mut sender)?;
        receive_nothing(&mut sender)?;
        receiver.send("</stream:stream>")?;
        cluster[0].wait_for_log("Component disconnected")?;
        ensure!(sender.receive_within(SILENCE)?.is_none());
        let received = std::iter::from_fn(|| receiver.receive().ok()).count();
        let mut successor = cluster[0].connect(RECEIVER)?;
        for id in received..BURST {
            ensure!(successor.receive()?.attribute("id") == id.to_string());
        }
        receive_nothing(&mut sender)
    })
}

/// Disconnects a receiver with a full buffer. Exactly the stanzas that it cannot read must bounce.
fn check_split(node: &Node, mut receiver: impl Read) -> Result<()> {
    let mut sender = node.connect(SENDER)?;
    send_burst(&mut sender)?;
    receive_nothing(&mut sender)?;
    node.query(&["components", "disconnect", RECEIVER])?;
    let mut bounced = Vec::new();
    loop {
        let bounce = sender.receive()?;
        bounced.push(bounce.attribute("id").parse::<usize>()?);
        if String::from_utf8_lossy(&bounce.raw).contains("acknowledged") {
            break;
        }
    }
    let mut bytes = Vec::new();
    let _reset = receiver.read_to_end(&mut bytes);
    let received = String::from_utf8(bytes)?.matches("</message>").count();
    while received + bounced.len() < BURST {
        bounced.push(sender.receive()?.attribute("id").parse()?);
    }
    bounced.sort_unstable();
    ensure!(
        bounced.iter().copied().eq(received..BURST),
        "{received} received, bounced {bounced:?}"
    );
    receive_nothing(&mut sender)
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_d1_each_stanza_for_a_full_socket_arrives_or_bounces() -> Result<()> {
    start(1, NO_TIMEOUT)?
        .run(|cluster| check_split(&cluster[0], cluster[0].connect(RECEIVER)?.into_socket()))
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_d1_each_stanza_for_a_full_tls_socket_arrives_or_bounces() -> Result<()> {
    Cluster::prepare(1)?.run(|cluster| {
        let file = TestCa::new(cluster.dir(), "ca")?.issue("own", &["router.example"])?;
        let address = cluster[0].config().spare;
        let listener = format!(
            "[[listen.component]]\nport = {}\nip_address = \"127.0.0.1\"\npassword = \"{SECRET}\"\nhold = 100\n\
             [listen.component.tls]\nmode = \"tls\"\nverify_mode = \"none\"\ncertfile = {file:?}\n",
            address.port()
        );
        cluster[0].edit(|text| text + &listener)?;
        cluster.start_all()?;
        let mut roots = RootCertStore::empty();
        roots.add(tls::certificate(&cluster.dir().join("ca.pem"))?)?;
        let config = ClientConfig::builder_with_provider(Arc::clone(provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let (socket, session) = tokio::runtime::Runtime::new()?.block_on(async {
            let socket = tokio::net::TcpStream::connect(address).await?;
            let connector = TlsConnector::from(Arc::new(config));
            let mut stream = connector.connect("router.example".try_into()?, socket).await?;
            client::log_in(tokio::io::split(&mut stream), RECEIVER, SECRET).await?;
            let (socket, session) = stream.into_inner();
            anyhow::Ok((socket.into_std()?, session))
        })?;
        socket.set_nonblocking(false)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        check_split(&cluster[0], StreamOwned::new(session, socket))
    })
}
